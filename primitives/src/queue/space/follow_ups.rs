//! Lets a pipeline drain when the space for jobs has run out.
//!
//! A worker that finishes a job in `orders` may enqueue a *follow-up job* in `charge`, in the same
//! command. If a full cluster rejected that, no job of `orders` could ever finish, and no space
//! would return. So follow-up jobs get exceptions from the rule in [`conclave_core::space`], whose
//! terms are these, with the numbers for the default quota of 2,048 MiB:
//!
//! - New jobs stop when the total size reaches the *ceiling*, 1,920 MiB.
//! - The *room* is what is left below the ceiling. The less room there is, the lower is the
//!   *threshold*, which is the size up to which one queue may grow.
//! - A *mark* is the total size at which one kind of write stops. The mark for follow-up jobs is
//!   1,984 MiB.
//!
//! Suppose that the total is 1,930 MiB, of which `orders` has 1,600, so that all ordinary puts
//! fail. Up to their mark, follow-up jobs may take a queue beyond its threshold in two cases:
//!
//! - **The queue is small**, here up to 15.5 MiB. `charge` stays small while it has workers.
//! - **They come from a queue that is at least as large, and grow little.** If `charge` has 100
//!   MiB, a job of 1,000 bytes in `orders` may be followed by 1,125 bytes in `charge`. A job in
//!   `charge` may not be followed by one in `orders`. The largest queue of a cycle can thus always
//!   move on. If jobs could move to any queue, a stage without workers would take all the space,
//!   while the stage before it stays small and keeps accepting jobs.
//!
//! Beyond the mark, a report may use only the space that its finished jobs free. If the next queue
//! is small, it may use an eighth more, up to a [hard limit](Room::admits_moves). The state and the
//! payloads on disk are checked separately.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use conclave_core::{
    planted,
    space::{Room, Shares},
};
use conclave_proto::internal::{NewJob, job_state::State};

use super::{Gain, Growth, growth::Resource};
use crate::queue::{
    Numbers, Rejection, Shortage,
    commands::Commands,
    cost,
    index::{Index, JobNumber},
    per_queue::PerQueue,
};

/// Jobs grow little if they are at most 1/n larger than those that they follow. That allows for a
/// longer queue name or time, but not for real growth. Changing it needs a new apply version.
const LITTLE_GROWTH_DIVISOR: i64 = 8;

/// What a report has freed by finishing jobs, and the overhead that its follow-up jobs need.
pub(super) struct Finished {
    /// The change of each queue before any follow-up job was enqueued.
    by_queue: PerQueue<Arc<str>, Gain>,
    /// The names of the finished jobs' groups, except for those that the report leaves empty.
    pub(super) groups: BTreeSet<String>,
    /// The size of the indexes that the follow-up jobs create for a new queue, or for one of
    /// `groups` in another queue. This is not treated as growth: such an index takes the place of
    /// the old queue's or group's, which is freed only when its last job has moved on.
    pub(super) replacement_index_bytes: u64,
    /// What their new groups reserve for a record under a group rate, less what the ended groups had
    /// reserved. Up to the mark this is not treated as growth either, since the record of an ended
    /// group is freed only when its bucket is full.
    pub(super) reserved_bytes: i64,
    /// What the index needs for the follow-up jobs' labels: their groups, unique keys and batches.
    pub(super) new_label_bytes: u64,
}

/// Checks the follow-up jobs of a report against one resource, after all of them have been counted.
struct SpaceCheck<'a> {
    index: &'a Index,
    growth: &'a Growth,
    finished: &'a Finished,
    resource: Resource,
    room: Room,
}

/// Each resource with its room before the command, and the limit to name if that does not suffice.
type Rooms = [(Resource, Room, Shortage); 2];

impl Commands<'_, '_> {
    pub(super) fn rooms(&self, shares: Shares<'_>) -> Rooms {
        Resource::ALL.map(|resource| {
            let room = resource.room(shares);
            let shortage = if room.is_only_for_small() {
                Shortage::FreeSpace
            } else {
                self.shortage_of(resource, shares)
            };
            (resource, room, shortage)
        })
    }

    /// Enqueues the follow-up `jobs` of a report that has completed the jobs `finished`. They are
    /// checked together at the end, since any of them may use the space that the report frees.
    pub(super) fn put_follow_ups(
        &mut self,
        rooms: Rooms,
        finished: &[JobNumber],
        jobs: Vec<NewJob>,
        growth: &mut Growth,
    ) -> Result<Numbers, Rejection> {
        self.count_ended_batches(finished, &jobs, growth);
        let (groups, released_bytes) = self.count_ended_groups(finished, &jobs, growth);
        growth.finished = Some(Box::new(Finished {
            by_queue: growth.by_queue.clone(),
            groups,
            replacement_index_bytes: 0,
            reserved_bytes: -released_bytes,
            new_label_bytes: 0,
        }));
        let numbers = self.put_all(jobs, growth)?;
        self.check_follow_ups(rooms, growth)?;
        // The check above has admitted the jobs, so the NOSPACE alarm must not reject them.
        self.context.gives_back();
        Ok(numbers)
    }

    /// Counts as freed the index of each group that the `finished` jobs leave empty, unless one of
    /// the `next` jobs joins it. Returns the names of the finished jobs' other groups, and the space
    /// that the ended ones had reserved for their records.
    fn count_ended_groups(
        &self,
        finished: &[JobNumber],
        next: &[NewJob],
        growth: &mut Growth,
    ) -> (BTreeSet<String>, i64) {
        let mut left = BTreeMap::new();
        // A job that was replaced runs again, and so has a state that is not final.
        let has_left = |number: &&JobNumber| {
            matches!(
                self.state(**number).state,
                None | Some(State::DoneUntilMs(_))
            )
        };
        for job in finished
            .iter()
            .filter(has_left)
            .filter_map(|it| self.index.entry(*it))
        {
            if let Some(group) = self.index.group_of(job) {
                let key = (&job.queue, job.group());
                let jobs = left.entry(key).or_insert_with(|| group.len());
                *jobs = jobs.saturating_sub(1);
            }
        }
        let grouped = next.iter().filter(|it| !it.group.is_empty());
        let joined = BTreeSet::from_iter(grouped.map(|it| (&*it.queue, &*it.group)));
        let ended = left.extract_if(.., |(queue, group), jobs| {
            *jobs == 0 && !joined.contains(&(&queue[..], *group))
        });
        let mut released_bytes = 0;
        for ((queue, group), _) in ended {
            let index = self.index.queue(queue);
            let reserve = index.map_or(0, |index| index.unused_reserve(group));
            let freed = (cost::GROUP_BYTES + reserve).cast_signed();
            growth.add(queue, Gain::overhead(-freed));
            released_bytes += reserve.cast_signed();
        }
        let others = left.into_keys().map(|(_, group)| group.to_owned());
        (others.collect(), released_bytes)
    }

    fn count_ended_batches(&self, finished: &[JobNumber], next: &[NewJob], growth: &mut Growth) {
        let mut seen =
            BTreeSet::from_iter(next.iter().map(|it| &*it.batch).filter(|it| !it.is_empty()));
        for job in finished.iter().filter_map(|it| self.index.entry(*it)) {
            let batch = job.batch();
            if !batch.is_empty() && !self.is_unfinished(batch) && seen.insert(batch) {
                growth.add(
                    &job.queue,
                    Gain::overhead(-cost::of_batch(batch).cast_signed()),
                );
            }
        }
    }

    fn check_follow_ups(&self, rooms: Rooms, growth: &Growth) -> Result<(), Rejection> {
        let Some(finished) = growth.finished.as_deref() else {
            return Ok(());
        };
        for (resource, room, shortage) in rooms {
            let check = SpaceCheck {
                index: self.index,
                growth,
                finished,
                resource,
                room,
            };
            for (queue, gained) in growth.by_queue.iter() {
                if !check.is_admitted(queue, gained) {
                    return Err(Rejection::Full(shortage, queue.to_owned()));
                }
            }
        }
        Ok(())
    }
}

impl SpaceCheck<'_> {
    fn is_admitted(&self, queue: &str, gained: &Gain) -> bool {
        let room = &self.room;
        let resource = self.resource;
        let gain = resource.of_gain(gained);
        let total = resource.of_command(self.growth);
        let before = self.finished.by_queue.get(queue);
        if gain <= before.map_or(0, |it| resource.of_gain(it)) {
            // The queue got no follow-up job that needs this resource.
            return true;
        }
        let size = self.size(queue);
        if room.is_small(size) {
            // Indexes and labels are exempt, since one label exceeds an eighth of a small job.
            let added =
                total - self.in_memory(self.growth.new_indexes + self.finished.new_label_bytes);
            return gain <= 0
                || total <= self.in_memory(self.finished.replacement_index_bytes)
                || room.admits_follow_ups(total)
                || room.admits_moves(total) && added <= little(self.freed(|_| true));
        }
        // On a full disk, even a payload that replaces one of the same size takes space, because
        // the old one stays in its pack for a while.
        if room.is_only_for_small() && resource == Resource::Payloads {
            return false;
        }
        let has_room = room.admits_follow_ups(total) && !room.is_only_for_small();
        room.admits(size, gain, total) || (has_room || total <= 0) && self.leaves_larger(size)
    }

    /// Whether the follow-up jobs for all large queues fit into the space, plus an eighth, that the
    /// report has freed in queues of at least `size` bytes.
    fn leaves_larger(&self, size: u64) -> bool {
        let freed = self.freed(|it| self.size(it) >= size || planted!(LetAStuckStageGrow));
        let is_large = |queue: &str| !self.room.is_small(self.size(queue));
        let gained = self.growth.sum(is_large, |it| self.resource.of_gain(it));
        let reserved = self.finished.reserved_bytes.max(0).cast_unsigned();
        let exempt = self.in_memory(self.finished.replacement_index_bytes + reserved);
        let enqueued = gained + self.freed(is_large) - exempt;
        freed > 0 && enqueued <= freed + planted!(ForbidALongerName, 0, little(freed))
    }

    /// What the finished jobs of some queues have freed.
    fn freed(&self, is_selected: impl Fn(&str) -> bool) -> i64 {
        let selected = self
            .finished
            .by_queue
            .iter()
            .filter(|(queue, _)| is_selected(queue));
        selected.map(|(_, it)| -self.resource.of_gain(it)).sum()
    }

    /// How much of this resource an index of this size takes. Indexes take no space for payloads.
    fn in_memory(&self, bytes: u64) -> i64 {
        match self.resource {
            Resource::State => bytes.cast_signed(),
            Resource::Payloads => 0,
        }
    }

    fn size(&self, queue: &str) -> u64 {
        self.resource.of_queue(self.index.queue(queue))
    }
}

fn little(freed: i64) -> i64 {
    freed / LITTLE_GROWTH_DIVISOR
}
