//! Session renewals piggybacked on commands.
//!
//! A command sent under a session proves that its client is alive. A renewal counts once a quorum
//! has confirmed the leader since its arrival (see [`crate::replica::reads`]), and the commit of the
//! command's entry is such a confirmation, at no extra cost.
//!
//! These renewals get no reply: if the command found the session alive, it lives for a full TTL
//! from when the command was sent.

use std::{collections::VecDeque, mem};

use super::Leader;
use crate::{
    ids::{Index, SessionId},
    machine::Machine,
};

/// The piggybacked renewals that a leader has accepted.
#[derive(Debug, Default)]
pub(super) struct Piggybacked {
    /// Those whose commands are not yet in an entry.
    fresh: Vec<Renewal>,
    /// The others, in order, each with the entry whose commit confirms it.
    proposed: VecDeque<(Index, Renewal)>,
}

/// A session that was alive at this time on the leader's clock.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    session: SessionId,
    arrived_us: u64,
}

impl<M: Machine> Leader<'_, M> {
    /// Accepts the renewals that came with commands.
    pub(super) fn take_piggybacked(&mut self, sessions: impl IntoIterator<Item = SessionId>) {
        let arrived_us = self.base.clock.micros();
        // Without liveness, the term has just begun and every session will get a full TTL.
        let Some(liveness) = &mut self.own.liveness else {
            return;
        };
        for session in sessions {
            if liveness.is_expiring(session) || !liveness.renewal_arrived(session) {
                continue;
            }
            self.own.piggybacked.fresh.push(Renewal {
                session,
                arrived_us,
            });
        }
    }

    /// Assigns the renewals to entries proposed after `before`, unless their commands are delayed.
    pub(super) fn note_piggybacked(&mut self, before: Index) {
        let piggybacked = &mut self.own.piggybacked;
        if self.base.consensus.last_index() > before {
            // The commit of the first new entry confirms all these renewals.
            let fresh = piggybacked.fresh.drain(..);
            piggybacked
                .proposed
                .extend(fresh.map(|renewal| (before + 1, renewal)));
        } else if self.own.batching.is_empty()
            && let Some(liveness) = &mut self.own.liveness
        {
            // Nothing was proposed or is still batched, so the commands that carried these renewals
            // were rejected.
            for renewal in mem::take(&mut piggybacked.fresh) {
                liveness.finish_renewal(renewal.session, None);
            }
        }
    }

    /// Counts the confirmed renewals.
    pub(super) fn count_piggybacked(&mut self) {
        let committed = self.base.consensus.committed();
        while let Some((entry, renewal)) = self.own.piggybacked.proposed.front().copied()
            && entry <= committed
            && let Some(liveness) = &mut self.own.liveness
        {
            self.own.piggybacked.proposed.pop_front();
            liveness.finish_renewal(renewal.session, Some(renewal.arrived_us));
        }
    }
}
