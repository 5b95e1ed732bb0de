//! Code shared by all commands: connections, value parsing, output and exit codes.

pub(crate) mod allocator;
pub(crate) mod connect;
pub(crate) mod date;
pub(crate) mod discovery;
pub(crate) mod duration;
pub(crate) mod failure;
pub(crate) mod flags;
pub(crate) mod global;
pub(crate) mod namespace;
pub(crate) mod output;
pub(crate) mod password;
pub(crate) mod process;
pub(crate) mod progress;
pub(crate) mod runtime;
pub(crate) mod session;
pub(crate) mod space;
pub(crate) mod timestamp;
pub(crate) mod waiting;
