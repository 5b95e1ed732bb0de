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
