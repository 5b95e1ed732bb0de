//! The keepalive settings of client connections.

use std::time::Duration;

/// When a silent gRPC client is sent a ping, and when its connection is closed. TCP keepalive finds
/// a client whose machine is gone much sooner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// A client that has sent nothing for this long is sent a ping; 0: never.
    pub interval: Duration,
    /// The connection is closed if nothing arrives for this long after the ping; 0: no ping is
    /// sent.
    pub timeout: Duration,
}

/// etcd's defaults. Clients may be suspended for a while, and links may be slow.
impl Default for Keepalive {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(2 * 60 * 60),
            timeout: Duration::from_secs(20),
        }
    }
}
