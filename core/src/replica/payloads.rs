//! Passes the payloads of applied entries to the store, and tells it which have died. `disk_space`
//! exchanges reports on the members' disks, and `v7` has their older fields.

mod disk_space;

use std::sync::Arc;

use conclave_proto::internal::QueueDisk;

use self::disk_space::DiskReports;
use super::{Fatal, base::Base, saving::Saving};
use crate::{
    machine::Machine,
    payloads::{Cut, Intake, PayloadId, SealPolicy, Store},
    planted,
};

/// How often the store learns of changes, unless it fills faster. Each cut copies the set of live
/// payloads, but the space of dead ones is freed only after the next.
const CUT_EVERY_US: u64 = 1_000_000;

/// The payloads of this member, and the room for them on all members. Several methods need to know
/// whether the member [is behind](super::recovery::Recovery::is_behind), since its state then does
/// not show which are live.
#[derive(Debug, Default)]
pub(super) struct Payloads {
    /// `None` if the driver has no store for payloads.
    local: Option<LocalStore>,
    reports: DiskReports,
}

/// This member's store for payloads, with its settings and the state of its cuts.
#[derive(Debug)]
struct LocalStore {
    intake: Intake,
    /// The operator's limit for the total size of the payloads.
    limit_bytes: u64,
    inline_bytes_max: u32,
    /// The highest ID in the frozen view.
    frozen: PayloadId,
    next_cut_us: u64,
    /// What the last cut saw. No new cut is needed while this stays the same.
    seen: Seen,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Seen {
    created: u64,
    live_bytes: u64,
    is_current: bool,
}

impl LocalStore {
    fn see<M: Machine>(&self, base: &Base<M>, is_behind: bool) -> Seen {
        Seen {
            created: self.intake.created(),
            live_bytes: live_bytes(base),
            is_current: !is_behind,
        }
    }
}

impl Payloads {
    pub(super) fn keep_in(&mut self, store: Arc<Store>, limit_bytes: u64, inline_bytes_max: u32) {
        self.local = Some(LocalStore {
            intake: Intake::new(store),
            limit_bytes,
            inline_bytes_max,
            frozen: 0,
            next_cut_us: 0,
            seen: Seen::default(),
        });
    }

    /// The operator's limits; `None` without a store.
    pub(super) fn setting(&self) -> Option<QueueDisk> {
        self.local.as_ref().map(|local| QueueDisk {
            limit_bytes: local.limit_bytes,
            inline_bytes_max: local.inline_bytes_max,
            ..QueueDisk::default()
        })
    }

    pub(super) fn take_cut(&mut self, saving: &Saving) -> Option<Cut> {
        let intake = &mut self.local.as_mut()?.intake;
        intake.take_cut(|entry| saving.has_commit(entry))
    }

    /// Takes the payloads of the entry that was just applied.
    pub(super) fn take_new<M: Machine>(&mut self, base: &mut Base<M>) -> Result<(), Fatal> {
        let created = base.state.take_payloads();
        match &mut self.local {
            _ if created.is_empty() => {}
            Some(local) => local.intake.keep(created),
            None => {
                let why = "there is no store for job bodies".to_owned();
                return Err(Fatal::Storage(why));
            }
        }
        Ok(())
    }

    /// Cuts if many payloads have arrived, or some time has passed since a change.
    pub(super) fn cut_if_due<M: Machine>(&mut self, base: &Base<M>, is_behind: bool) {
        let is_due = |it: &LocalStore| {
            it.intake.is_cut_due()
                || base.now.boot_us >= it.next_cut_us && it.see(base, is_behind) != it.seen
        };
        if self.local.as_ref().is_some_and(is_due) {
            self.cut(base, is_behind, SealPolicy::IfMany);
        }
    }

    pub(super) fn cut<M: Machine>(&mut self, base: &Base<M>, is_behind: bool, policy: SealPolicy) {
        if let Some(local) = self.local.as_mut().filter(|_| base.consensus.has_state()) {
            local.seen = local.see(base, is_behind);
            local.intake.cut(
                base.state.applied(),
                base.state.payloads(),
                !is_behind,
                policy,
            );
            local.next_cut_us = base.now.boot_us + CUT_EVERY_US;
        }
    }

    /// Sends the payloads of a new frozen view to disk.
    pub(super) fn freeze<M: Machine>(&mut self, base: &Base<M>, is_behind: bool) {
        let policy = planted!(
            SealNothingAtACheckpoint,
            SealPolicy::IfMany,
            SealPolicy::All
        );
        self.cut(base, is_behind, policy);
        if let Some(local) = &mut self.local {
            local.frozen = local.intake.sealed();
        }
    }

    /// Whether the packs have all payloads of the frozen view.
    pub(super) fn has_frozen(&self) -> bool {
        let has_them = |it: &LocalStore| it.intake.has_packed(it.frozen);
        self.local.as_ref().is_none_or(has_them) || planted!(CheckpointBeforeThePacks)
    }

    /// Sends all payloads to disk, so that a fetch need not include them. Returns whether that is done.
    pub(super) fn pack_for_fetch<M: Machine>(&mut self, base: &Base<M>) -> bool {
        if self
            .local
            .as_ref()
            .is_some_and(|it| it.intake.has_unsealed())
        {
            // Cut as a member that is behind, since only such a member needs to fetch a checkpoint.
            self.cut(base, true, SealPolicy::All);
        }
        let is_done = |it: &LocalStore| it.intake.has_packed(it.intake.sealed());
        self.local.as_ref().is_none_or(is_done)
    }

    /// The first payload that awaits a pack, if so many do that new jobs have to wait.
    pub(super) fn lagging_from(&self) -> Option<PayloadId> {
        self.local.as_ref()?.intake.lagging_from()
    }

    /// Whether the payloads in memory leave no room for another entry.
    pub(super) fn awaits_packs(&self) -> bool {
        self.local
            .as_ref()
            .is_some_and(|it| it.intake.is_overfull())
    }
}

/// The total size of the state's payloads.
fn live_bytes<M: Machine>(base: &Base<M>) -> u64 {
    base.state.machine().footprint().payload_bytes
}
