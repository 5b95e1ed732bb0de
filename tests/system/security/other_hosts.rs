//! Tests what another machine gets from a server whose operator has not trusted the network.

use std::cell::RefCell;

use conclave_harness::{Directory, binary};
use conclave_testkit::{
    eventually,
    machines::{Network, Server},
};

const ROOT: &str = "--user=root --password=secret";

async fn refusal(server: &mut Server) -> String {
    server.start();
    let server = RefCell::new(server);
    let ended = async || {
        let mut server = server.borrow_mut();
        (!server.is_running()).then(|| server.log())
    };
    eventually("the exit", ended).await
}

#[tokio::test]
async fn a_cluster_is_founded_only_protected_and_shuts_other_hosts_out_while_it_has_no_users() {
    let directory = Directory::new("other-hosts");
    let Some(network) = Network::or_skip(directory.path()) else {
        return;
    };
    let mut server = Server::install_all(&network, binary(), &["a"]).remove(0);
    let other = Server::install(&network, binary(), "other", &[]);
    let endpoint = format!("--endpoints={}:2379", server.machine.address);
    let from_afar = |line: &str| {
        let line = format!("{endpoint} {line}");
        other.cli(&Vec::from_iter(line.split(' ')))
    };

    server.settings.remove("TRUSTED_NETWORK");
    assert!(refusal(&mut server).await.contains("TRUSTED_NETWORK=peers"));
    server.settings.insert("TRUSTED_NETWORK", "peers".into());
    assert!(refusal(&mut server).await.contains("TRUSTED_NETWORK=all"));

    for (name, value) in [
        ("CREATE_ROOT", "true"),
        ("USER", "root"),
        ("PASSWORD", "secret"),
        ("BCRYPT_COST", "4"),
    ] {
        server.settings.insert(name, value.into());
    }
    server.start();
    let api = server.api();
    eventually("a cluster", async || api.is_ready().then_some(())).await;
    assert!(from_afar("kv put k v").is_err());
    from_afar(&format!("kv put k v {ROOT}")).unwrap();

    let disable = format!("auth disable {ROOT}");
    server.cli(&Vec::from_iter(disable.split(' '))).unwrap();
    // No refusal keeps it down.
    server.kill();
    server.start();
    eventually("the restart", async || api.is_ready().then_some(())).await;
    server.cli(&["kv", "get", "k"]).unwrap();
    for line in [
        "kv get k",
        "lock deploy -- true",
        "snapshot save -",
        "auth enable --create-root --user=root --password=guess",
    ] {
        let error = from_afar(line).unwrap_err();
        assert!(error.contains("has no users"), "{line}: {error}");
    }
    from_afar("status --check").unwrap();

    from_afar(&format!("auth enable --create-root {ROOT}")).unwrap();
    from_afar(&format!("kv get k {ROOT}")).unwrap();
}
