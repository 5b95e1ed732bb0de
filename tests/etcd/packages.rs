//! Tests Python and JavaScript packages written for etcd, with one script each. The scripts run on
//! Conclave, and on etcd to confirm that they expect only etcd's behavior.

use std::{
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use conclave_harness::{Cluster, Directory, Process};
use conclave_testkit::{Etcd, in_repository};

use crate::{
    etcdctl::Variables,
    reference::{installed, serving},
};

/// A script makes hundreds of calls, while the other tests share the CPUs.
const RUN_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Package {
    /// The interpreter: a program of the system, or one that `.ci/tools` has put into `target/`.
    runs: &'static str,
    /// Interpreter arguments that succeed if the package can be imported.
    import: [&'static str; 2],
    script: &'static str,
    /// Where to get the package.
    source: &'static str,
}

pub const ETCD3: Package = Package {
    runs: "/usr/bin/python3",
    import: ["-c", "import etcd3"],
    script: "tests/etcd/python_etcd3.py",
    source: "Debian: python3-etcd3",
};

/// Only Patroni's etcd layer is tested, so PostgreSQL is not needed.
pub const PATRONI: Package = Package {
    runs: "target/tools/patroni/bin/python3",
    import: ["-c", "import patroni.dcs.etcd3"],
    script: "tests/etcd/python_patroni.py",
    source: "a venv in target/tools/patroni, with patroni[etcd3]",
};

pub const GRPCIO: Package = Package {
    runs: "target/tools/grpcio/bin/python3",
    import: ["-c", "import grpc"],
    script: "tests/etcd/python_grpcio.py",
    source: "a venv in target/tools/grpcio, with grpcio",
};

pub const NODE: Package = Package {
    runs: "node",
    import: ["-e", "require('etcd3')"],
    script: "tests/etcd/node_etcd3.js",
    source: "npm: etcd3, in target/tools/node",
};

impl Package {
    fn command(&self) -> Command {
        let mut command = if self.runs.starts_with("target/") {
            Command::new(in_repository(self.runs))
        } else {
            Command::new(self.runs)
        };
        let node = in_repository("target/tools/node/node_modules");
        command.env("NODE_PATH", node).stdin(Stdio::null());
        command
    }

    pub fn is_installed(&self) -> bool {
        let imported = self.command().args(self.import).output();
        let is_installed = imported.is_ok_and(|output| output.status.success());
        if !is_installed {
            conclave_testkit::skip(self.source);
        }
        is_installed
    }

    async fn run(&self, directory: &Path, endpoints: &[String]) {
        for endpoint in endpoints {
            serving(endpoint).await;
        }
        self.run_with(directory, endpoints, &Variables::new()).await;
    }

    /// Runs the script against available servers, with credentials in `variables`.
    pub async fn run_with(&self, directory: &Path, endpoints: &[String], variables: &Variables) {
        let mut command = self.command();
        command
            .envs(variables.iter().cloned())
            .arg(in_repository(self.script))
            .arg(endpoints.join(","))
            .arg(directory.join("saved"));
        let ended = Process::start(directory, &mut command)
            .ended_within(RUN_TIMEOUT)
            .await;
        assert_eq!(
            (ended.code, ended.stdout.as_str()),
            (0, "done\n"),
            "{ended:?}"
        );
    }

    async fn passes_on_etcd(&self, size: usize) {
        if !installed() || !self.is_installed() {
            return;
        }
        let reference = Etcd::start("package-reference", size);
        let directory = Directory::new("package-reference-client");
        self.run(directory.path(), reference.endpoints()).await;
    }

    async fn passes_on_conclave(&self, size: usize) {
        if !self.is_installed() {
            return;
        }
        let cluster = Cluster::start("package", size);
        self.run(cluster.directory(), &cluster.endpoints()).await;
    }
}

#[tokio::test]
async fn python_etcd3_works_with_etcd() {
    ETCD3.passes_on_etcd(1).await;
}

#[tokio::test]
async fn python_etcd3_works_with_conclave() {
    ETCD3.passes_on_conclave(1).await;
}

#[tokio::test]
async fn patroni_works_with_etcd() {
    PATRONI.passes_on_etcd(3).await;
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn patroni_works_with_conclave() {
    PATRONI.passes_on_conclave(3).await;
}

#[tokio::test]
async fn grpcio_works_with_etcd() {
    GRPCIO.passes_on_etcd(2).await;
}

#[tokio::test]
async fn grpcio_works_with_conclave() {
    GRPCIO.passes_on_conclave(2).await;
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn node_etcd3_works_with_etcd() {
    NODE.passes_on_etcd(3).await;
}

#[tokio::test]
#[ignore = ".ci/run etcd"]
async fn node_etcd3_works_with_conclave() {
    NODE.passes_on_conclave(3).await;
}
