//! Tests of one or three servers over real sockets, in one binary to link only once.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod budget;
mod channel;
mod election;
mod etcd_contention;
mod etcd_json;
mod etcd_kv;
mod etcd_lease;
mod etcd_operators;
mod etcd_watch;
mod etcdctl;
mod harness;
mod keys;
mod native_json;
mod one_node;
mod oracle;
mod permissions;
mod queue;
mod three_nodes;
