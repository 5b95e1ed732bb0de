//! Tests that access restrictions are enforced, or else the server does not start.

use std::{fs, process::Command, time::Duration};

use conclave_harness::{Cluster, Directory};
use conclave_testkit::{eventually, free_ports, http_get, lacks, ready};
use serde_json::Value;

const PUT: &str = r#"/v3/kv/put -d {"key":"aw=="}"#;

/// Returns the status code and the full response. `line` is a URL followed by curl arguments.
fn curl(directory: &Directory, line: &str) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args(["-si", "-m", "20", "--noproxy", "*"])
        .args(line.split_whitespace());
    let output = curl.current_dir(directory.path()).output().unwrap();
    let response = String::from_utf8_lossy(&output.stdout).into_owned();
    let code = response
        .split(' ')
        .nth(1)
        .map_or(0, |it| it.parse().unwrap());
    (code, response)
}

fn request(cluster: &Cluster, line: &str) -> (u16, String) {
    curl(
        cluster.own_directory(),
        &format!("{}{line}", cluster.endpoints()[0]),
    )
}

async fn start(flags: &'static [&'static str]) -> Cluster {
    let cluster = Cluster::start_with("restrictions", 1, flags);
    ready(cluster.ports(0).0).await;
    cluster
}

async fn enable_auth(cluster: &Cluster) {
    let users = cluster.client().users();
    users.add("root", Some("pw")).await.unwrap();
    users.grant("root", "root").await.unwrap();
    users.enable().await.unwrap();
}

#[tokio::test]
async fn only_listed_origins_and_the_own_one_are_served() {
    if lacks("curl") {
        return;
    }
    let cluster = start(&["--cors", "https://UI.example:443/,page.example"]).await;
    for foreign in [
        "http://page.example -H Content-Type:text/plain",
        "http://page.example -X OPTIONS",
        "http://page.example --http2-prior-knowledge",
        "http://page.example -H Content-Type:application/grpc",
        "http://page.example -H Host:page.example -H Sec-Fetch-Site:same-origin",
        "null",
        "http://127.0.0.1:1",
        "http://ui.example",
        "https://ui.example.page.example",
    ] {
        let (code, response) = request(&cluster, &format!("{PUT} -H Origin:{foreign}"));
        assert_eq!(code, 403, "{foreign}");
        assert!(!response.contains("access-control"), "{response}");
    }
    assert!(
        !request(&cluster, &PUT.replace("put", "range"))
            .1
            .contains("kvs")
    );
    for own in ["", "-H Origin:http://[::1]:7 -H Host:[::1]:7"] {
        assert_eq!(request(&cluster, &format!("{PUT} {own}")).0, 200, "{own}");
    }
    for method in ["OPTIONS", "POST"] {
        let line = format!("{PUT} -X {method} -H Origin:https://ui.example");
        let (code, response) = request(&cluster, &line);
        assert_eq!(code, 200);
        assert!(response.contains("access-control-allow-origin: https://ui.example"));
    }
}

#[tokio::test]
async fn the_host_whitelist_covers_http_but_not_grpc() {
    if lacks("curl") {
        return;
    }
    let cluster = Cluster::start_with("hosts", 1, &["--host-whitelist", "db.example,::1"]);
    cluster.leader().await;
    for (host, code) in [
        ("DB.example:2379", 200),
        ("[::1]:2379", 200),
        ("", 421),
        ("page.example", 421),
        ("page.example --http2-prior-knowledge", 421),
        ("page.example -H Content-Type:application/grpc", 421),
    ] {
        assert_eq!(
            request(&cluster, &format!("{PUT} -H Host:{host}")).0,
            code,
            "{host}"
        );
    }
    assert_eq!(cluster.run(["status", "--check"]).await.code, 0);
}

#[tokio::test]
async fn without_the_gateway_http_addresses_give_no_access_to_data() {
    if lacks("curl") {
        return;
    }
    let mut cluster = start(&["--enable-grpc-gateway", "--cors=*"]).await;
    assert_eq!(
        request(&cluster, &format!("{PUT} -H Origin:http://a.example")).0,
        200
    );
    cluster.kill(0);
    let port = free_ports(1)[0];
    let url = format!("http://127.0.0.1:{port}");
    cluster.spawn_with(
        0,
        &["--enable-grpc-gateway=0", "--listen-client-http-urls", &url],
    );
    ready(port).await;
    for version in ["v3", "v3beta"] {
        assert_eq!(request(&cluster, &PUT.replace("v3", version)).0, 404);
    }
    assert_eq!(cluster.run(["kv", "put", "a", "b"]).await.code, 0);
    assert_eq!(
        cluster
            .run(["kv", "put", "a", "b", "--endpoints", &url])
            .await
            .code,
        1
    );
}

#[tokio::test]
async fn certificates_need_an_allowed_name_and_are_not_covered_by_any_origin() {
    if lacks("curl") {
        return;
    }
    let directory = Directory::new("allowed-cn");
    for name in ["a", "b"] {
        let made = directory
            .run(&format!("certs . --hosts 127.0.0.1 --client {name}"))
            .await;
        assert_eq!(made.code, 0, "{made:?}");
    }
    let ports = free_ports(2);
    let url = format!("https://127.0.0.1:{}", ports[0]);
    let config = format!(
        "listen-client-urls: {url}\nlisten-peer-urls: http://127.0.0.1:{}\n\
         cors: '*'\nhost-whitelist: db.example\n\
         client-transport-security: {{cert-file: server.pem, key-file: server-key.pem, \
         trusted-ca-file: ca.pem, allowed-cn: [a]}}",
        ports[1]
    );
    fs::write(directory.path().join("config"), config).unwrap();
    let _server = directory.begin("-o json serve --config-file config");
    let put = |name: &str, more: &str| {
        let files = format!("--cacert ca.pem --cert {name}.pem --key {name}-key.pem");
        curl(&directory, &format!("{url}{PUT} {files} {more}")).0
    };
    eventually("a put", || async { (put("a", "") == 200).then_some(()) }).await;
    assert_eq!(put("b", ""), 0);
    assert_eq!(put("a", "-H Origin:https://page.example"), 403);
    assert_eq!(put("a", &format!("-H Origin:{url}")), 200);
}

#[tokio::test]
async fn settings_that_cannot_be_honoured_stop_the_start() {
    let directory = Directory::new("unenforced");
    fs::create_dir_all(directory.path().join("1.0.conclave/checkpoints")).unwrap();
    fs::write(directory.path().join("config"), "name: 01").unwrap();
    let urls = "--listen-client-urls http://127.0.0.1:0 --listen-peer-urls http://127.0.0.1:0";
    for (flag, reason) in [
        (
            "--feature-gates LeaseCheckpoint=true,Other=true",
            "gates are known",
        ),
        ("--enable-grpc-gateway=no", "true or false"),
        ("--config-file config", "rename that to 01.conclave"),
    ] {
        let ended = directory.run(&format!("serve {urls} {flag}")).await;
        assert_eq!(ended.code, 64, "{ended:?}");
        assert!(ended.error_message().contains(reason), "{ended:?}");
    }
}

#[tokio::test]
async fn an_unused_token_expires_and_the_client_logs_in_again() {
    if lacks("curl") {
        return;
    }
    let mut cluster = start(&["--auth-token-ttl=600", "--bcrypt-cost=4"]).await;
    enable_auth(&cluster).await;
    let client = conclave_client::Client::builder(cluster.endpoints());
    let client = client.user("root", "pw").connect().unwrap();
    client.locks().await.unwrap();
    let login = r#"/v3/auth/authenticate -d {"name":"root","password":"pw"}"#;
    let (_, response) = request(&cluster, login);
    let body: Value = serde_json::from_str(response.lines().last().unwrap()).unwrap();
    let put = format!("{PUT} -H Authorization:{}", body["token"].as_str().unwrap());
    assert_eq!(request(&cluster, &put).0, 200);
    cluster.kill(0);
    cluster.spawn_with(0, &["--auth-token-ttl=1"]);
    ready(cluster.ports(0).0).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    client.locks().await.unwrap();
    assert_eq!(request(&cluster, &put).0, 401);
}

#[tokio::test]
async fn metrics_hide_queue_names_once_there_are_users() {
    let mut cluster = start(&["--bcrypt-cost=4"]).await;
    let port = cluster.ports(0).0;
    let metrics = || http_get(port, "/metrics").unwrap();
    for queue in ["payroll", "mail"] {
        assert_eq!(cluster.run(["queue", "put", queue, "x"]).await.code, 0);
    }
    assert!(metrics().contains("payroll"));
    enable_auth(&cluster).await;
    assert!(!metrics().contains("payroll"));
    assert!(metrics().contains("conclave_queue_jobs{queue=\"\",status=\"ready\"} 2\n"));
    for (setting, shows) in [("always", true), ("never", false)] {
        cluster.kill(0);
        cluster.spawn_with(0, &["--metrics-queue-names", setting]);
        ready(port).await;
        assert_eq!(metrics().contains("payroll"), shows);
    }
}
