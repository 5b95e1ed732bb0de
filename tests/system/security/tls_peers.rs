//! Tests which certificates the peer port accepts, and the move from one CA for both ports to two.

use std::{cell::RefCell, fs, io, process::Command, rc::Rc};

use conclave_harness::{
    Cluster, Directory, binary,
    certificates::{certs, with_arguments},
    conclave,
};
use conclave_testkit::eventually;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpSocket, TcpStream},
};

use crate::support::{load::Load, members::replace};

const SERVER: &str = "--peer-cert-file server.pem --peer-key-file server-key.pem";
const MEMBER: &str = "--peer-cert-file peer/member.pem --peer-key-file peer/member-key.pem";
const CLIENT: &str = "--peer-client-cert-file client.pem --peer-client-key-file client-key.pem";
const SKIP: &str = "--peer-skip-client-san-verification";

/// Three members whose peer connections appear to come from 127.0.0.2, which no certificate names.
struct BehindNat {
    cluster: Cluster,
    flags: Rc<RefCell<String>>,
}

impl BehindNat {
    fn start(flags: String) -> Self {
        let directory = Directory::new("tls-nat");
        let files = directory.path().join("certs");
        let mut make = conclave();
        make.arg("certs").arg(&files).args(["--hosts", "127.0.0.1"]);
        assert!(make.output().unwrap().status.success());
        let flags = Rc::new(RefCell::new(flags));
        let shared = Rc::clone(&flags);
        let environment = move |_, command: &mut Command| {
            let mut is_peer_url = false;
            *command = with_arguments(command, |arg| {
                if std::mem::replace(&mut is_peer_url, arg == "--listen-peer-urls") {
                    arg.replace("http://127.0.0.1", "https://127.0.0.3")
                } else {
                    arg.to_owned()
                }
            });
            command
                .current_dir(&files)
                .args(shared.borrow().split_whitespace());
        };
        let cluster = Cluster::start_in(directory, 3, Box::new(environment));
        for node in 0..3 {
            tokio::spawn(translate(cluster.ports(node).1));
        }
        Self { cluster, flags }
    }

    /// Does a rolling restart with these flags.
    async fn roll(&mut self, flags: String, load: &Load) {
        self.flags.replace(flags);
        for node in 0..3 {
            replace(&mut self.cluster, node, binary()).await;
            load.wait_for_progress(10).await;
        }
    }

    async fn logs(&self, text: &str) {
        eventually(text, || async {
            self.cluster.log(0).contains(text).then_some(())
        })
        .await;
    }
}

async fn translate(port: u16) {
    let forward = async move |mut inbound: TcpStream| -> io::Result<_> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, 2], 0).into())?;
        let mut outbound = socket.connect(([127, 0, 0, 3], port).into()).await?;
        inbound.set_nodelay(true)?;
        outbound.set_nodelay(true)?;
        copy_bidirectional(&mut inbound, &mut outbound).await
    };
    let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
    while let Ok((inbound, _)) = listener.accept().await {
        tokio::spawn(async move { forward(inbound).await });
    }
}

fn flags(others: &[&str], ca_file: &str) -> String {
    format!("{} --peer-trusted-ca-file {ca_file}", others.join(" "))
}

/// Follows docs/operating/tls.md.
#[tokio::test]
#[ignore = ".ci/run failovers"]
async fn a_cluster_with_one_ca_behind_nat_moves_to_a_peer_ca() {
    let mut nat = BehindNat::start(flags(&[SERVER], "ca.pem"));
    nat.cluster.leader().await;
    let load = Load::start(&nat.cluster);
    nat.logs("--peer-cert-allowed-cn server").await;
    nat.logs(SKIP).await;

    // What `conclave certs` wrote while it had only one CA.
    fs::remove_dir_all(nat.cluster.directory().join("certs/peer")).unwrap();
    let files = certs(nat.cluster.directory(), &["--hosts", "127.0.0.1"]).await;
    let both = ["ca.pem", "peer/ca.pem"].map(|name| fs::read(files.join(name)).unwrap());
    fs::write(files.join("both.pem"), both.concat()).unwrap();
    nat.roll(flags(&[SERVER, SKIP], "both.pem"), &load).await;
    nat.roll(flags(&[MEMBER, SKIP], "both.pem"), &load).await;
    let before = nat.cluster.log(0).len();
    nat.roll(flags(&[MEMBER, SKIP], "peer/ca.pem"), &load).await;
    assert!(!nat.cluster.log(0)[before..].contains("--peer-"));
    load.stop_and_check(&nat.cluster).await;
}

#[tokio::test]
async fn a_client_certificate_does_not_open_the_peer_port() {
    for (own, ca_file, reason) in [
        (MEMBER, "peer/ca.pem", "not signed by a trusted CA"),
        (SERVER, "ca.pem", "issued to the client `client`"),
    ] {
        let mut nat = BehindNat::start(flags(&[own, SKIP], ca_file));
        nat.cluster.leader().await;
        nat.cluster.stop(2).await;
        nat.flags.replace(flags(&[own, SKIP, CLIENT], ca_file));
        nat.cluster.spawn(2);
        nat.logs(reason).await;
    }
}

#[tokio::test]
async fn members_that_all_dial_with_a_client_certificate_are_warned() {
    let nat = BehindNat::start(flags(&[SERVER, CLIENT], "ca.pem"));
    nat.cluster.leader().await;
    nat.logs("the peer CA also signs client certificates").await;
}

#[tokio::test]
async fn a_member_certificate_is_rejected_from_another_address() {
    let nat = BehindNat::start(flags(&[MEMBER], "peer/ca.pem"));
    nat.logs("refused the connection of a peer").await;
    nat.logs("it connects from 127.0.0.2").await;
    assert!(!nat.cluster.log(0).contains("connected to a peer"));
}
