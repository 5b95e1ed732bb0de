//! The reference: etcd as Debian packages it, or a newer one.

use std::process::{Command, Stdio};

use conclave_proto::etcd::etcdserverpb::{RangeRequest, kv_client::KvClient};
use tonic::transport::{Channel, Endpoint};

use crate::support::eventually;

/// For which the known differences hold.
const VERSIONS: [&str; 3] = ["3.4.", "3.5.", "3.7."];

/// Whether the reference is installed; says so if it is not.
pub fn installed() -> bool {
    version().is_some()
}

/// Which of the versions is installed; says so if it is none.
pub fn version() -> Option<&'static str> {
    let [server, client] = [("etcd", "--version"), ("etcdctl", "version")].map(|(program, ask)| {
        let reported = Command::new(program)
            .env("ETCDCTL_API", "3")
            .arg(ask)
            .stdin(Stdio::null())
            .output();
        reported.map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
    });
    let known = VERSIONS.into_iter().find(|version| {
        let is_it = |reported: &String| reported.contains(&format!("ersion: {version}"));
        server.as_ref().is_ok_and(is_it) && client.as_ref().is_ok_and(is_it)
    });
    if known.is_none() {
        conclave_testkit::skip(
            "etcd and etcdctl, both 3.4, 3.5 or 3.7 (Debian: etcd-server, etcd-client)",
        );
    }
    known
}

/// A connection to a server that answers reads.
pub async fn serving(endpoint: &str) -> Channel {
    let channel = Endpoint::from_shared(format!("http://{endpoint}"))
        .unwrap()
        .tcp_nodelay(true)
        .connect_lazy();
    serves(&channel).await;
    channel
}

/// Waits until a server answers reads.
pub async fn serves(channel: &Channel) {
    eventually("a server that serves", || async {
        let range = RangeRequest {
            key: "a".into(),
            ..RangeRequest::default()
        };
        KvClient::new(channel.clone()).range(range).await.ok()
    })
    .await;
}
