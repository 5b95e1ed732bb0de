//! What the tests of several crates share. Functions panic where a test cannot continue.

mod admission;
mod child;
mod etcd;
pub mod machines;
mod proxy;
mod server;
pub mod shim;
mod wait;

use std::{
    env,
    io::{self, Write as _},
    net::TcpListener,
    ops::Deref,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
    thread,
};

pub use child::{Child, clean_command, running, runs};
pub use etcd::Etcd;
pub use proxy::{Link, Proxy};
pub use server::{ServerFlags, http_get, ready};
use tempfile::TempDir;
pub use wait::{TIMEOUT, becomes_true, eventually, soon, within};

/// The election timeout of servers in tests, so that a busy machine changes no leader and times out
/// no request. A leader that exits or is killed is still replaced at once; one that hangs is not.
pub const ELECTION_TIMEOUT_MS: u64 = 1_500;

/// The setting `CONCLAVE_IO_THREADS` for the member with this index, counted from 0.
///
/// A server starts I/O threads by itself only on three or more cores, so tests ask for them, except on
/// every third member. The same variable in the test's environment chooses one mode for all. Releases
/// would reject the flag, but only warn of the variable.
pub fn io_threads(member: usize) -> String {
    let mixed = if member % 3 == 2 { "0" } else { "2" };
    env::var("CONCLAVE_IO_THREADS").unwrap_or_else(|_| mixed.to_owned())
}

/// A temporary directory. It is removed when dropped, unless the test has failed.
#[derive(Debug)]
pub struct Scratch(TempDir);

impl Scratch {
    /// Creates a directory with `name` in its name. Every test with a server needs one, so a test's
    /// first also waits until the machine has CPU time for it.
    pub fn new(name: &str) -> Self {
        admission::admit();
        Self(TempDir::with_prefix(format!("conclave-{name}-")).expect("a temporary directory"))
    }
}

impl Deref for Scratch {
    type Target = Path;

    fn deref(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.0.disable_cleanup(thread::panicking());
    }
}

/// Reports that the current test is skipped for lack of `what`. Fails instead if `CI` is set.
pub fn skip(what: &str) {
    assert!(env::var_os("CI").is_none(), "CI needs {what}");
    let test = thread::current();
    // Unlike `eprintln!`, this is not captured by the test harness.
    let line = format!(
        "SKIPPED {}: needs {what}\n",
        test.name().unwrap_or("a test")
    );
    io::stderr().write_all(line.as_bytes()).ok();
}

/// The absolute form of a path that is relative to the root of the repository.
pub fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(path)
}

/// Calls [`skip`] and returns `None` if this product of `.ci/tools` is missing.
pub fn require(path: &Path) -> Option<()> {
    if !path.exists() {
        skip(&format!("{} (.ci/tools)", path.display()));
        return None;
    }
    Some(())
}

/// Whether a program is on the `PATH`.
pub fn has_program(name: &str) -> bool {
    env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|it| it.join(name).is_file())
}

/// Whether a program is missing. If so, calls [`skip`].
pub fn lacks(name: &str) -> bool {
    let lacks = !has_program(name);
    if lacks {
        skip(name);
    }
    lacks
}

/// Unused ports below the ephemeral range. A process gets each of them once.
pub fn free_ports(count: usize) -> Vec<u16> {
    const FIRST: u32 = 10_000;
    const COUNT: u32 = 20_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Concurrent test processes start far apart, also if their ids are close.
    let start = std::process::id() % COUNT * 7_639;
    let next =
        || u16::try_from(FIRST + (start + NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT).ok();
    std::iter::from_fn(next)
        .filter(|port| is_free(*port))
        .take(count)
        .collect()
}

/// Whether a port of the loopback interface can be bound.
pub fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}
