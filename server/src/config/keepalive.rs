//! The keepalive settings of client connections.

use std::time::Duration;

/// When to ping and disconnect an idle gRPC client. TCP keepalive detects a dead host much sooner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// Idle time before a client is pinged; 0 disables pings.
    pub interval: Duration,
    /// Time after a ping until a still silent connection is closed; 0 disables pings.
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
