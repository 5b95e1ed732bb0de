//! A member's memory limit, and the shares of it that its queues and caches get.

use crate::limits;

const MIB: u64 = 1 << 20;

/// Divides a member's memory. Every share follows from the quota and the largest request, so that
/// one formula covers all loads: see [`Allowance::limit_bytes`].
///
/// Settings are local, so a share never affects what applying an entry does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    quota_bytes: u64,
    request_bytes: u64,
    log_cache_bytes: u64,
}

impl Default for Allowance {
    fn default() -> Self {
        Self::new(limits::QUOTA_BYTES_DEFAULT, limits::COMMAND_BYTES_MAX)
    }
}

impl Allowance {
    /// For a member with this quota and this maximum request size. A size below the default
    /// saves nothing, since other members may accept larger requests.
    pub fn new(quota_bytes: u64, max_request_bytes: usize) -> Self {
        Self {
            quota_bytes,
            request_bytes: max_request_bytes.max(limits::COMMAND_BYTES_MAX) as u64,
            log_cache_bytes: 16 * MIB + quota_bytes / 128,
        }
    }

    /// Overrides [`Allowance::log_cache_bytes`], for simulations. The limit does not change.
    #[must_use]
    pub fn with_log_cache(self, log_cache_bytes: u64) -> Self {
        Self {
            log_cache_bytes,
            ..self
        }
    }

    /// The memory that a member needs, apart from its connections: with the default request size,
    /// twice the quota plus 256 MiB. The second quota covers values that a checkpoint in progress
    /// keeps alive, fragmentation, and the shares that grow with the quota.
    pub fn limit_bytes(self) -> u64 {
        let fixed = 208 * MIB + 32 * self.request_bytes;
        self.quota_bytes.saturating_mul(2).saturating_add(fixed)
    }

    /// Request bodies, responses and watch events between the sockets and the node.
    pub fn in_flight_bytes(self) -> u64 {
        58 * MIB + 4 * self.request_bytes + self.quota_bytes / 8
    }

    /// Blocked calls that have a stream or a connection of their own. This share overlaps with the
    /// others: a smaller one would reject calls with the default quota that the replica accepts.
    pub fn waiting_calls_bytes(self) -> u64 {
        self.quota_bytes.saturating_add(64 * MIB)
    }

    /// The newest log entries. Older ones are read from disk once they are committed and durable.
    pub fn log_cache_bytes(self) -> u64 {
        self.log_cache_bytes
    }

    /// The payloads that are not in a pack yet.
    pub fn fresh_payload_bytes(self) -> u64 {
        (self.quota_bytes / 8).clamp(16 * MIB, 64 * MIB)
    }

    /// The most that the commands of this member's clients take on their way through the log.
    /// Further ones wait; the last one admitted may exceed this.
    pub(crate) fn pending_bytes(self) -> u64 {
        4 * MIB + self.quota_bytes / 512
    }

    /// The leader's uncommitted entries: the most that all members can have pending.
    pub(crate) fn uncommitted_bytes(self) -> u64 {
        let members = limits::VOTERS_MAX as u64;
        (members * (self.pending_bytes() + self.request_bytes)).max(limits::UNCOMMITTED_BYTES_MAX)
    }

    /// The messages from peers that wait for the node: the most that can be sent to a leader.
    pub(crate) fn peer_inbox_bytes(self) -> usize {
        self.uncommitted_bytes()
            .min(limits::QUEUED_PEER_BYTES_MAX as u64) as usize
    }

    /// The appends in flight to a follower that lacks more than [`limits::BACKLOG_BYTES_MAX`].
    /// Each is a copy of its entries.
    pub(crate) fn large_appends(self) -> usize {
        (limits::BACKLOG_BYTES_MAX / self.request_bytes).max(2) as usize
    }

    /// The messages queued for one peer: its backlog, and a burst of commands from four members.
    pub fn peer_queue_bytes(self) -> u64 {
        limits::BACKLOG_BYTES_MAX + 4 * (self.pending_bytes() + self.request_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_limit_is_twice_the_quota_plus_256_mib() {
        assert_eq!(Allowance::default().limit_bytes(), (4_096 + 256) * MIB);
        assert_eq!(Allowance::new(MIB, 1).limit_bytes(), 258 * MIB);
        assert_eq!(Allowance::new(u64::MAX, 1).limit_bytes(), u64::MAX);
    }
}
