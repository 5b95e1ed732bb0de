//! Rust types generated from Conclave's protobuf schemas, in reading order:
//!
//! - [`v1`]: the native API, which is stable (`conclave/v1/*.proto`);
//! - [`etcd`]: the etcd v3 API, which etcd's clients rely on (`etcd/*.proto`);
//! - [`internal`]: the formats of log entries, checkpoints and peer messages, on disk and between
//!   members (`conclave/internal/*.proto`).
//!
//! The `grpc` feature adds service clients and servers. The schemas document the messages.

#[cfg(feature = "grpc")]
pub mod codec;

/// The packages, nested as the generated code expects.
#[allow(warnings, clippy::all, reason = "generated; documented in the schema")]
mod packages {
    pub mod conclave {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/conclave.v1.rs"));
        }
        pub mod internal {
            include!(concat!(env!("OUT_DIR"), "/conclave.internal.rs"));
        }
    }
    pub mod mvccpb {
        include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
    }
    pub mod authpb {
        include!(concat!(env!("OUT_DIR"), "/authpb.rs"));
    }
    pub mod etcdserverpb {
        include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
    }
    pub mod v3lockpb {
        include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
    }
    pub mod v3electionpb {
        include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
    }
}

pub use packages::conclave::{internal, v1};

/// The etcd v3 API, with one module per protobuf package.
pub mod etcd {
    pub use super::packages::{authpb, etcdserverpb, mvccpb, v3electionpb, v3lockpb};
}

/// All schemas as an encoded `FileDescriptorSet`, for the reflection service.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// With this metadata key, `Maintenance.Snapshot` is served even without a majority.
pub const ALLOW_STALE_HEADER: &str = "conclave-allow-stale";

/// With this metadata key set to `1`, `Session.Renew` repeats the session's recent events.
pub const RENEWAL_EVENTS_HEADER: &str = "conclave-renewal-events";

/// This trailer of etcd's "database space exceeded" has the cause and the remedy, in UTF-8.
pub const CAUSE_TRAILER: &str = "conclave-cause-bin";

/// The value that etcd's API shows for the key of a leader that was forced out, while its successor
/// waits for it.
pub const FORCED_OUT_VALUE: &str = "(no leader: waiting for the former one to stop)";
