//! The subcommands, each with its arguments and help.

pub(crate) mod barrier;
pub(crate) mod bench;
pub(crate) mod certs;
pub(crate) mod check_data;
pub(crate) mod compact;
pub(crate) mod counter;
pub(crate) mod dev;
pub(crate) mod elect;
pub(crate) mod gateway;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod list;
pub(crate) mod lock;
pub(crate) mod locks;
pub(crate) mod member;
pub(crate) mod queue;
pub(crate) mod readiness;
pub(crate) mod serve;
pub(crate) mod service;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod tso;
pub(crate) mod unlock;
pub(crate) mod users;
pub(crate) mod watch;
