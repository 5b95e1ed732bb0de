//! The first command on a state that comes from a snapshot.
//!
//! The old cluster went on after the snapshot, and nobody knows which tokens and timestamps it gave
//! out. The same file may even have been restored before. So both continue from the date, which
//! grows faster than either.

use std::sync::Arc;

use conclave_proto::internal::FinishRestore;

use super::{Applied, State};
use crate::{
    ids::Revision,
    machine::Machine,
    oracle,
    requests::Requests,
    session::{EndReason, Session},
};

/// The first of January 2020. Counted from here, revisions stay below 2^53 for 270 years, so that
/// programs which read JSON numbers as floating-point ones do not round them.
const EPOCH_MS: u64 = 1_577_836_800_000;
/// More than any cluster uses.
const REVISIONS_PER_S: u64 = 1 << 20;
/// If the snapshot is ahead of the date, clocks were or are wrong. Then its age is taken to be
/// this.
const ASSUMED_AGE_MS: u64 = 24 * 3_600_000;

impl<M: Machine> State<M> {
    /// Does nothing if an earlier leader has finished the restore.
    pub(super) fn finish_restore(&mut self, finish: FinishRestore, applied: &mut Applied<M>) {
        if !std::mem::take(&mut self.system.is_restoring) {
            return;
        }
        let date_ms = self.system.date_ms();
        let revision = beyond(
            self.keyspace.revision(),
            revisions_in(date_ms.saturating_sub(EPOCH_MS)),
            revisions_in(ASSUMED_AGE_MS),
        );
        self.keyspace.begin_anew(revision);
        self.system.timestamps_end = beyond(
            self.system.timestamps_end,
            oracle::first_of(date_ms + oracle::LEAD_MS_MAX),
            oracle::first_of(ASSUMED_AGE_MS),
        );
        // The ids of sessions are made from this count.
        self.system.sessions_opened = revision;
        if self.system.auth.is_enabled() {
            Arc::make_mut(&mut self.system.auth).key = finish.login_key;
        }
        let native = self.sessions.iter().filter(|(_, it)| !is_lease(it));
        for id in native.map(|(id, _)| id).collect::<Vec<_>>() {
            self.end_session(id, EndReason::Revoked, applied);
        }
    }
}

fn revisions_in(ms: u64) -> Revision {
    ms.saturating_mul(REVISIONS_PER_S) / 1_000
}

fn beyond(saved: u64, by_date: u64, leap: u64) -> u64 {
    match by_date > saved {
        true => by_date,
        false => saved.saturating_add(leap),
    }
}

/// Leases go on, as in etcd. Other sessions must end: their clients have had answers that this
/// state knows nothing of.
fn is_lease(session: &Session) -> bool {
    session.secret.is_none() && session.name.is_empty() && session.requests == Requests::default()
}
