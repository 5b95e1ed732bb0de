//! End-to-end tests of the binary, with real processes, sockets, files and signals.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![expect(unreachable_pub, reason = "shared between tests, not an interface")]

mod balancing;
mod bank;
mod barrier_command;
mod cache;
mod certificates;
mod check_data;
mod client_limits;
mod clocks;
mod cluster;
mod commands;
mod configuration;
mod conformance;
mod counter_command;
mod damage;
mod dev_command;
mod disasters;
mod discovery;
mod disk;
mod elect_command;
mod garbage;
mod guides;
mod install;
mod kv_command;
mod large_requests;
mod lock_command;
mod lock_modes;
mod lock_sets;
mod lock_sets_under_load;
mod members;
mod memory;
mod monitoring;
mod namespaces;
mod overload;
mod queue_command;
mod queue_policies;
mod queue_workers;
mod readiness;
mod registry;
mod released;
mod restrictions;
mod sequence_command;
mod serve_command;
mod service;
mod service_command;
mod snapshot_fuzz;
mod snapshots;
mod streams;
mod support;
mod tls;
mod tls_peers;
mod tso_command;
mod upgrade;
mod users;
