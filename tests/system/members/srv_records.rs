//! Tests SRV discovery against a real DNS server.

use std::process::Command;

use conclave_harness::{Directory, Process};
use conclave_testkit::{eventually, free_ports, lacks, ready};

/// Starts a DNS server with one record per service and port.
async fn dns(
    directory: &Directory,
    port: u16,
    records: impl IntoIterator<Item = (&str, u16)>,
) -> Process {
    let mut dns = Command::new("dnsmasq");
    dns.args([
        "--no-daemon",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--local=/#/",
    ])
    .args(["--bind-interfaces", "--listen-address=127.0.0.1"])
    .arg(format!("--port={port}"));
    for (service, port) in records {
        dns.arg(format!(
            "--srv-host=_etcd-{service}._tcp.cluster.test,localhost,{port}"
        ));
    }
    let dns = Process::start(directory.path(), &mut dns);
    eventually("the DNS", || async {
        dns.stderr().contains("started").then_some(())
    })
    .await;
    dns
}

#[tokio::test]
async fn a_gateway_with_a_ca_uses_only_verified_servers() {
    if lacks("dnsmasq") {
        return;
    }
    let directory = Directory::new("srv-ca");
    let [port, tls, plain, peer] = free_ports(4).try_into().unwrap();
    let _dns = dns(&directory, port, [("client-ssl", tls), ("client", plain)]).await;
    for ca in ["own", "other"] {
        directory
            .run(&format!("certs {ca} --hosts localhost"))
            .await;
    }
    let _server = directory.begin(&format!(
        "serve --listen-client-urls https://127.0.0.1:{tls},http://127.0.0.1:{tls} \
         --listen-peer-urls http://127.0.0.1:{peer} \
         --cert-file own/server.pem --key-file own/server-key.pem"
    ));
    ready(tls).await;
    for (flags, expected) in [
        ("own/ca.pem", &*format!(" to localhost:{tls}\n")),
        ("other/ca.pem", "none of the discovered servers"),
        ("other/ca.pem --insecure-discovery=true", ", localhost:"),
    ] {
        let gateway = directory.begin(&format!(
            "gateway start --listen-addr 127.0.0.1:0 --discovery-srv cluster.test \
             --discovery-dns 127.0.0.1:{port} --trusted-ca-file {flags}"
        ));
        eventually(expected, || async {
            gateway.stderr().contains(expected).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn servers_and_a_gateway_find_the_members_in_the_dns() {
    if lacks("dnsmasq") {
        return;
    }
    let directory = Directory::new("srv");
    let (clients, peers, own) = (free_ports(4), free_ports(4), free_ports(2));
    let records = (0..3).flat_map(|n| [("server-x", peers[n]), ("client-x", clients[n])]);
    let dns = dns(&directory, own[0], records).await;
    let srv = format!(
        "--discovery-srv cluster.test --discovery-dns 127.0.0.1:{}",
        own[0]
    );
    let serve = |n: usize, name: &str| {
        directory.begin(&format!(
            "serve --name n{n} {srv} --discovery-srv-name {name} \
             --listen-client-urls http://127.0.0.1:{} --listen-peer-urls http://127.0.0.1:{}",
            clients[n], peers[n]
        ))
    };
    for (n, name, reason) in [(3, "x", "not this member at"), (0, "y", "no SRV records")] {
        let ended = serve(n, name).ended().await;
        assert!(ended.error_message().contains(reason), "{ended:?}");
    }
    let mut servers: Vec<_> = (0..3).map(|n| serve(n, "x")).collect();
    let line = format!(
        "gateway start {srv} --discovery-srv-name x --listen-addr 127.0.0.1:{}",
        own[1]
    );
    let _gateway = directory.begin(&line);
    for port in clients[..3].iter().chain(&own[1..]) {
        ready(*port).await;
    }
    let listed = directory
        .run(&format!(
            "member list -o json --endpoints 127.0.0.1:{}",
            own[1]
        ))
        .await;
    assert_eq!(listed.json()["members"].as_array().unwrap().len(), 3);
    // A restart does not need DNS.
    drop((dns, servers.pop()));
    servers.push(serve(2, "x"));
    ready(clients[2]).await;
}
