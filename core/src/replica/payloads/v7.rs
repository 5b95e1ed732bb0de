//! The limit for payloads in apply version 7, which stays in force until an upgrade is finished.
//! Each member reports the total size that it has room for, and the leader stamps the lowest of
//! the voters.

use conclave_proto::internal::{DiskReport, QueueDisk, queue_disk::Bound};

use super::{LocalStore, Payloads, live_bytes};
use crate::{disk::Volume, machine::Machine, replica::base::Base, space::Volumes};

/// Stays free for the log and for merges, besides room for two checkpoints.
const RESERVE_BYTES: u64 = 256 << 20;
/// On a small disk, only 1/n stays free.
const RESERVE_MAX_DIVISOR: u64 = 4;
/// For a while, a payload is in the log too.
const COPIES: u64 = 2;

/// The fields `capacity_bytes` and `is_full` of a report.
pub(super) fn room<M: Machine>(
    base: &Base<M>,
    local: &LocalStore,
    volumes: Volumes<Volume>,
) -> (u64, bool) {
    let reserve_bytes = RESERVE_BYTES + 2 * base.state.bytes();
    let reserve = |it: Volume| reserve_bytes.min(it.total_bytes / RESERVE_MAX_DIVISOR);
    let is_full = |it: Volume| it.free_bytes < reserve(it) / 2;
    let live_bytes = live_bytes(base);
    let packs = volumes.of_packs();
    let to_fetch = live_bytes - local.intake.held_bytes(live_bytes);
    let room = packs.free_bytes.saturating_sub(reserve(packs) + to_fetch);
    (
        live_bytes + room / COPIES,
        is_full(volumes.data) || is_full(packs),
    )
}

/// About the free space that a member's report implies, beyond half of its reserve.
pub(super) fn free_bytes<M: Machine>(base: &Base<M>, report: &DiskReport) -> u64 {
    let room = report
        .capacity_bytes
        .saturating_sub(live_bytes(base))
        .saturating_mul(COPIES);
    // The reserve is not reported, so assume that of a small disk.
    if report.is_full {
        0
    } else {
        room.saturating_add(RESERVE_BYTES / 8)
    }
}

impl Payloads {
    pub(crate) fn queue_disk_v7<M: Machine>(&self, base: &Base<M>) -> Option<QueueDisk> {
        let setting = self.setting()?;
        let reports = || self.reports.of_voters(base).map(|(_, report)| report);
        let capacity = reports().map(|it| it.capacity_bytes).min();
        // A limit of 0 would keep new jobs in memory.
        let capacity = capacity.unwrap_or(u64::MAX).max(1);
        let bound = if setting.limit_bytes == 0 {
            Bound::Setting
        } else if reports().any(|it| it.is_full) {
            Bound::Full
        } else if capacity < setting.limit_bytes {
            Bound::FreeSpace
        } else {
            Bound::Setting
        };
        Some(QueueDisk {
            limit_bytes: setting.limit_bytes.min(capacity),
            bound: bound.into(),
            ..setting
        })
    }
}
