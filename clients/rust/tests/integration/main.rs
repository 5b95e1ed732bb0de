//! Tests of the client over real sockets, against etcd and against fake servers with faults.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod calls;
mod elections;
mod etcd;
mod fake;
mod fake_etcd;
mod keys;
mod version;
