//! Tests etcd's Go client, including its locks, elections and recipes. The program in `go/` must
//! print the same output against etcd and Conclave.

use std::{
    process::{Command, Stdio},
    time::Duration,
};

use conclave_harness::{Cluster, Directory, Process};
use conclave_testkit::{Etcd, in_repository};

use crate::{
    etcdctl::Variables,
    reference::{installed, serving},
};

/// Built by `.ci/tools`.
pub const PROGRAM: &str = "target/tools/etcd-3.7/go-client";

/// The program detects hangs itself. It makes several hundred writes in sequence, each with a sync.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);

pub fn is_installed() -> bool {
    let is_installed = in_repository(PROGRAM).exists();
    if !is_installed {
        conclave_testkit::skip("the Go client (.ci/tools builds it)");
    }
    is_installed
}

async fn printed(endpoints: &[String]) -> String {
    for endpoint in endpoints {
        serving(endpoint).await;
    }
    printed_with(endpoints, &Variables::new()).await
}

/// Runs the program against available servers, with credentials in `variables`.
pub async fn printed_with(endpoints: &[String], variables: &Variables) -> String {
    let directory = Directory::new("go-client");
    let mut command = Command::new(in_repository(PROGRAM));
    command
        .arg(endpoints.join(","))
        .envs(variables.iter().cloned())
        .stdin(Stdio::null());
    let ended = Process::start(directory.path(), &mut command)
        .ended_within(RUN_TIMEOUT)
        .await;
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(ended.stdout.ends_with("\ndone\n"), "{ended:?}");
    ended.stdout
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn the_go_client_sees_no_difference_between_etcd_and_conclave() {
    if !installed() || !is_installed() {
        return;
    }
    for size in [1, 3] {
        let reference = Etcd::start("go-reference", size);
        let cluster = Cluster::start("go", size);
        let theirs = printed(reference.endpoints()).await;
        let ours = printed(&cluster.endpoints()).await;
        assert_eq!(theirs, ours);
    }
}
