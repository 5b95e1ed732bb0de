//! Tests of the built binary, with real processes, sockets, files and signals.
//!
//! Each area is a directory. Areas do not import each other, so that one can be read and changed by
//! itself; a step that two of them need goes to `support`. They form one crate, because each
//! further crate would take time to link.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]
#![expect(unreachable_pub, reason = "shared between tests, not an interface")]

mod support;

/// The scenarios that all five clients must pass.
#[path = "../conformance/mod.rs"]
mod conformance;

/// Locks, semaphores and barriers.
mod locks {
    mod barriers;
    mod command;
    mod forced_release;
    mod minimum_hold;
    mod modes;
    mod sets;
    mod sets_under_load;
}

/// Elections and slots.
mod leaders {
    mod elect_command;
    mod sick_owners;
    mod slots;
    mod slots_command;
    mod succession;
    mod succession_command;
}

/// Queues, workers and tasks.
mod jobs {
    mod backlog;
    mod claims;
    mod command;
    mod dependencies;
    mod groups;
    mod groups_commands;
    mod merging;
    mod mistakes;
    mod ordering;
    mod ordering_recovery;
    mod policies;
    mod progress;
    mod search_and_delete;
    mod several_queues;
    mod status;
    mod status_commands;
    mod stopping;
    mod tasks;
    mod trace_context;
    mod work_command;
}

/// The timestamp oracle and safe points.
mod timestamps {
    mod bank;
    mod command;
    mod safe_points;
    mod wrong_clocks;
}

/// Keys, watches and leases, and what is built on them: configuration, counters and sequences.
mod keys {
    mod cache;
    mod command;
    mod configuration;
    mod counters;
    mod large_requests;
    mod mistakes;
    mod namespaces;
    mod sequences;
    mod streams;
    mod usage;
}

/// Service discovery.
mod services {
    mod balancing;
    mod command;
    mod registry;
}

/// What the Rust client does for all primitives alike.
mod rust_client {
    mod log_spans;
    mod lost_blocks;
    mod proxy_errors;
    mod runtimes;
    mod service;
    mod shared_session;
    mod stopping;
    mod test_helpers;
    mod waits_and_outages;
}

/// How a cluster forms, changes its members, and survives their failures.
mod members {
    mod catching_up;
    mod changes;
    mod failover;
    mod formation;
    mod leader_priority;
    mod machines;
    mod readiness;
    mod removal;
    mod restarts;
    mod srv_records;
    mod starts_with_wrong_data;
}

/// Disks that fail, and files that are corrupt.
mod disks {
    mod check_data;
    mod corrupt_files;
    mod failing_syncs;
}

/// Snapshots and restores.
mod backups {
    mod corrupt_snapshots;
    mod former_holders;
    mod object_storage;
    mod ownership;
    mod pipes;
    mod snapshots;
}

/// TLS, users, logins and restrictions.
mod security {
    mod auth_apply;
    mod calls;
    mod issuers;
    mod jwt;
    mod other_hosts;
    mod password_floods;
    mod restrictions;
    mod spiffe;
    mod tls;
    mod tls_peers;
    mod users;
}

/// Starting, observing and loading a server.
mod operations {
    mod bench_command;
    mod dev_command;
    mod error_messages;
    mod finding_causes;
    mod help;
    mod history;
    mod history_events;
    mod history_gaps;
    mod inspection_commands;
    mod io_threads;
    mod late_resources;
    mod malformed_traffic;
    mod memory;
    mod monitoring;
    mod overload;
    mod quota;
    mod serve_command;
    mod systemd;
    mod tables;
}

/// The data and the servers of releases. Tests of how one feature behaves during an upgrade are in
/// its own area, such as `jobs::backlog::upgrade`.
mod upgrades {
    mod hold;
    mod mixed_clusters;
    mod refused_release;
    mod released_cli;
    mod stored_data;
}

/// The examples in the guides.
mod manual {
    mod guides;
}
