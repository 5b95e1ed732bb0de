//! Builds commands for the `conclave` binary that nothing in the test's environment affects.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    sync::{LazyLock, Once},
};

use conclave_testkit::{Scratch, clean_command, io_threads};
use tokio::signal::unix::{SignalKind, signal};

use crate::{Ended, Process};

/// The binary that Cargo has built for the running test.
pub fn binary() -> &'static Path {
    // Cargo before 1.94 tells the path only to the compiler, and only for the test's own crate.
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| {
        env::var_os("CARGO_BIN_EXE_conclave").map_or_else(beside_deps, PathBuf::from)
    });
    &BINARY
}

/// A test's executable is in `deps`, and the binary is beside that directory.
fn beside_deps() -> PathBuf {
    let test = env::current_exe().expect("the test's executable");
    let deps = test.parent().expect("a directory");
    deps.with_file_name("conclave")
}

/// Returns a command for [`binary`].
pub fn conclave() -> Command {
    conclave_at(binary())
}

/// Like [`conclave`], for another version of the binary or a program that calls it by name.
pub fn conclave_at(program: &Path) -> Command {
    unignore_signals();
    let own = binary().parent().expect("a directory");
    let path = env::var_os("PATH").unwrap_or_default();
    let path = [own.to_owned()].into_iter().chain(env::split_paths(&path));
    let mut command = clean_command(program);
    command
        .env("PATH", env::join_paths(path).expect("a valid PATH"))
        .env("CONCLAVE_IO_THREADS", io_threads(0));
    command
}

/// A temporary directory that is removed on drop, unless the test failed.
#[derive(Debug)]
pub struct Directory(Scratch);

impl Directory {
    /// See [`Scratch::new`].
    pub fn new(name: &str) -> Self {
        Self(Scratch::new(name))
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Starts the binary in this directory, with the arguments in `line`.
    pub fn begin(&self, line: &str) -> Process {
        Process::start(
            &self.0,
            conclave()
                .current_dir(self.path())
                .args(line.split_whitespace()),
        )
    }

    /// Like `begin`, but waits for the exit.
    pub async fn run(&self, line: &str) -> Ended {
        self.begin(line).ended().await
    }
}

/// Installs handlers for signals that this process inherited as ignored, as under `nohup` or in a
/// background job. Child processes would otherwise ignore them too, and tests send them.
fn unignore_signals() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| std::thread::spawn(catch_ignored).join().unwrap());
}

fn catch_ignored() {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = u64::from_str_radix(ignored.unwrap().trim(), 16).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let _within = runtime.enter();
    for kind in [
        SignalKind::hangup(),
        SignalKind::interrupt(),
        SignalKind::quit(),
    ] {
        if ignored >> (kind.as_raw_value() - 1) & 1 == 1 {
            drop(signal(kind).unwrap());
        }
    }
}
