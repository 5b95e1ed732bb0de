//! Counts what one command adds to each queue, and what it removes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use conclave_core::{
    limits,
    space::{Room, Shares},
};

use super::follow_ups::Finished;
use crate::queue::{
    index::{JobNumber, jobs_of_queue::QueueIndex},
    per_queue::PerQueue,
};

/// How a command changes the sizes of queues.
#[derive(Default)]
pub(in crate::queue) struct Growth {
    /// Whether to ignore the size limits of queues, as schedules do up to apply version 4.
    pub(super) is_unlimited: bool,
    /// The schedule that enqueues the jobs, and its run time.
    pub(in crate::queue) schedule: String,
    pub(in crate::queue) scheduled_ms: u64,
    /// A timer enqueues them, so nobody would learn of a rejection.
    pub(in crate::queue) is_unattended: bool,
    pub(super) by_queue: PerQueue<Arc<str>, Gain>,
    /// What all queues have gained in projected size.
    pub(super) projected: i64,
    /// The same for payloads.
    payload: i64,
    /// The part of `projected` for new queues, groups and batches.
    pub(super) new_indexes: u64,
    /// The new batches that are counted in that.
    pub(super) batches: BTreeSet<String>,
    /// Set if the command's new jobs follow jobs that it has finished, and the entry has marks.
    pub(super) finished: Option<Box<Finished>>,
    /// The unique keys that jobs have taken, by queue.
    pub(in crate::queue) keys: BTreeMap<(String, String), JobNumber>,
}

/// A change in the size of one queue.
#[derive(Clone, Copy, Default)]
pub(in crate::queue) struct Gain {
    pub(in crate::queue) jobs: i64,
    /// The values of the job records.
    pub(in crate::queue) bytes: i64,
    /// Their payloads.
    pub(in crate::queue) payload: i64,
    /// The projected size, apart from `bytes`.
    pub(in crate::queue) overhead: i64,
}

/// What queues compete for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    /// The projected size.
    State,
    Payloads,
}

impl Resource {
    pub(super) const ALL: [Self; 2] = [Self::Payloads, Self::State];

    pub(super) fn of_gain(self, gain: &Gain) -> i64 {
        match self {
            Self::State => gain.bytes + gain.overhead,
            Self::Payloads => gain.payload,
        }
    }

    pub(super) fn of_queue(self, index: Option<&QueueIndex>) -> u64 {
        index.map_or(0, |index| match self {
            Self::State => index.size(),
            Self::Payloads => index.payload_bytes,
        })
    }

    pub(super) fn of_command(self, growth: &Growth) -> i64 {
        match self {
            Self::State => growth.projected,
            Self::Payloads => growth.payload,
        }
    }

    pub(super) fn room(self, shares: Shares<'_>) -> Room {
        match self {
            Self::State => shares.state(),
            Self::Payloads => shares.payloads(),
        }
    }
}

impl Growth {
    pub(in crate::queue) fn unlimited() -> Self {
        Self {
            is_unlimited: true,
            ..Self::default()
        }
    }

    pub(in crate::queue) fn scheduled(schedule: &str, scheduled_ms: u64) -> Self {
        Self {
            schedule: schedule.to_owned(),
            scheduled_ms,
            ..Self::default()
        }
    }

    /// Adds to a queue's gain, and returns its total so far.
    pub(in crate::queue) fn add(&mut self, queue: &Arc<str>, gain: Gain) -> Gain {
        let gained = self.by_queue.of(queue);
        gained.jobs += gain.jobs;
        gained.bytes += gain.bytes;
        gained.payload += gain.payload;
        gained.overhead += gain.overhead;
        self.projected += gain.bytes + gain.overhead;
        self.payload += gain.payload;
        *gained
    }

    /// Like [`Growth::add`], for a queue that may have no index yet.
    #[inline]
    pub(super) fn add_to(&mut self, queue: &str, index: Option<&QueueIndex>, gain: Gain) -> Gain {
        match index {
            Some(index) => self.add(&index.name, gain),
            None => self.add(&queue.into(), gain),
        }
    }

    /// Whether the state does not grow.
    pub(in crate::queue) fn adds_nothing(&self) -> bool {
        self.adds_nothing_to(|_| true)
    }

    /// Whether the selected queues, taken together, do not grow.
    pub(super) fn adds_nothing_to(&self, is_selected: impl Fn(&str) -> bool) -> bool {
        let size = |it: &Gain| it.jobs * limits::RECORD_OVERHEAD_BYTES.cast_signed() + it.bytes;
        self.sum(is_selected, size) <= 0
    }

    pub(super) fn sum(
        &self,
        is_selected: impl Fn(&str) -> bool,
        size: impl Fn(&Gain) -> i64,
    ) -> i64 {
        let selected = self.by_queue.iter().filter(|(queue, _)| is_selected(queue));
        selected.map(|(_, gain)| size(gain)).sum()
    }
}

impl Gain {
    /// A change of the projected size alone.
    pub(in crate::queue) fn overhead(bytes: i64) -> Self {
        Self {
            overhead: bytes,
            ..Self::default()
        }
    }
}
