//! Runs the built binary for the tests in `tests/`, which use it as a user would: through the CLI,
//! the Rust client, signals and restarts.
//!
//! ```text
//! let mut cluster = Cluster::ready("failover", 3).await;
//! cluster.kill(cluster.leader().await);
//! assert_eq!(cluster.run(["kv", "put", "a", "1"]).await.code, 0);
//! ```
//!
//! This is a crate of its own because it needs the Rust client. The tests of `core` and `server` use
//! the rest of the testkit, and would otherwise be compiled again after every change to the client.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod binary;
pub mod certificates;
mod cluster;
mod process;
pub mod releases;

pub use binary::{Directory, binary, conclave, conclave_at};
pub use cluster::{Cluster, Environment, FAILOVER_TTL, QUICK_ELECTIONS};
pub use process::{Ended, Process, reported};
