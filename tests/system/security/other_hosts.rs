//! Tests what another machine gets from a server whose operator has not trusted the network.

use std::{cell::RefCell, fs};

use conclave_harness::{Directory, Process, binary, conclave};
use conclave_testkit::{
    eventually, free_ports,
    machines::{Network, Server},
    ready,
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
async fn the_variables_of_bitnami_keep_their_meaning() {
    let directory = Directory::new("bitnami");
    let ports = free_ports(2);
    let serve = |data_dir: &str, variable: &str, value: &str| {
        let mut command = conclave();
        command
            .args(["serve", "--bcrypt-cost=4"])
            .current_dir(directory.path())
            .env("ETCD_DATA_DIR", data_dir)
            .env("ETCD_ADVERTISE_CLIENT_URLS", "http://etcd:2379")
            .env(
                "ETCD_LISTEN_CLIENT_URLS",
                format!("http://0.0.0.0:{}", ports[0]),
            )
            .env(
                "ETCD_LISTEN_PEER_URLS",
                format!("http://localhost:{}", ports[1]),
            )
            .env(variable, value);
        Process::start(directory.path(), &mut command)
    };
    let run = async |line: &str| {
        let line = format!("{line} --endpoints=127.0.0.1:{}", ports[0]);
        directory.run(&line).await
    };

    let refused = serve("open", "ALLOW_NONE_AUTHENTICATION", "no")
        .ended()
        .await;
    assert!(refused.code == 64 && refused.stderr.contains("has no users"));
    let open = serve("open", "ETCD_VERSION", "3");
    ready(ports[0]).await;
    assert!(run("status").await.stderr.contains("any host that reaches"));
    drop(open);

    fs::write(directory.path().join("password"), "secret\n").unwrap();
    for (variable, value) in [
        ("ETCD_ROOT_PASSWORD", "secret"),
        ("ETCD_ROOT_PASSWORD_FILE", "password"),
    ] {
        let _server = serve(variable, variable, value);
        ready(ports[0]).await;
        assert_ne!(run("kv put k v").await.code, 0, "{variable}");
        assert_eq!(run(&format!("kv put k v {ROOT}")).await.code, 0);
    }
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
