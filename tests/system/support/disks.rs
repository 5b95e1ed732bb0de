//! Disks whose syncs hang or fail, and disks that are small.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use conclave_harness::{Cluster, Directory};
use conclave_testkit::in_repository;

/// A cluster whose servers each preload the shim, which a control file activates.
pub struct Shimmed {
    pub cluster: Cluster,
}

impl Shimmed {
    /// Starts three servers. Returns `None` if there is no C compiler.
    pub fn start(name: &str, mode: &'static str) -> Option<Shimmed> {
        Self::start_on(name, (mode, ""), 3, &[])
    }

    /// Starts `size` servers. The fault affects only the paths that contain `part`.
    pub fn start_on(
        name: &str,
        (mode, part): (&'static str, &'static str),
        size: usize,
        flags: &'static [&'static str],
    ) -> Option<Shimmed> {
        let directory = Directory::new(name);
        let path = directory.path().to_owned();
        let shim = compile(&path)?;
        let environment = move |node: usize, command: &mut Command| {
            command
                .env("LD_PRELOAD", &shim)
                .env("SYNC_CONTROL", control(&path, node))
                .env("SYNC_MODE", mode)
                .env("SYNC_PATH", part)
                .args(flags);
        };
        let cluster = Cluster::start_in(directory, size, Box::new(environment));
        Some(Shimmed { cluster })
    }

    pub fn disturb(&self, node: usize) {
        fs::write(control(self.cluster.directory(), node), "").unwrap();
    }

    /// Waits until a server exits with an error that contains `says`.
    pub async fn ended(&mut self, node: usize, says: &str) {
        assert_eq!(self.cluster.ended(node).await, 1);
        let log = self.cluster.log(node);
        let last = log.lines().last().unwrap();
        assert!(last.starts_with("conclave: "), "{last}");
        assert!(last.contains(says), "{last}");
    }

    pub fn restore(&self, node: usize) {
        fs::remove_file(control(self.cluster.directory(), node)).unwrap();
    }
}

pub fn control(directory: &Path, node: usize) -> PathBuf {
    directory.join(format!("n{node}.disturbed"))
}

fn compile(directory: &Path) -> Option<PathBuf> {
    let source = in_repository("tests/system/support/hold_sync.c");
    let shim = directory.join("hold_sync.so");
    let compiler = Command::new("cc")
        .args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"])
        .arg(&shim)
        .arg(source)
        .status();
    match compiler {
        Ok(status) => {
            assert!(status.success(), "the shim does not compile");
            Some(shim)
        }
        Err(error) => {
            conclave_testkit::skip(&format!("a C compiler: {error}"));
            None
        }
    }
}

/// A program that mounts a small disk, and then runs the server.
pub fn on_small_disk() -> PathBuf {
    in_repository("tests/system/support/on_small_disk")
}
