//! Today's rule for a queue: it may grow while it is within its own limits, and small enough for
//! the room that is left.
//!
//! A job takes two resources: its record is part of the state, and a large body is a payload on
//! disk. A queue must pass [the threshold](conclave_core::space::Room::admits) for both.

use conclave_core::space::{Room, Shares};
use conclave_proto::internal::Job;

use super::{Gain, Growth, exceeds_limits, growth::Resource};
use crate::queue::{
    Rejection, Shortage, commands::Commands, cost, index::jobs_of_queue::QueueIndex,
};

impl Commands<'_, '_> {
    /// Like [`Commands::admit`], for a new job. The first job of a batch also pays for that.
    pub(super) fn admit_job(
        &self,
        shares: Shares<'_>,
        job: &Job,
        index: Option<&QueueIndex>,
        mut gain: Gain,
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        if !job.batch.is_empty()
            && self.index.batches.get(&job.batch).is_none()
            && growth.batches.insert(job.batch.clone())
        {
            let bytes = cost::of_batch(&job.batch);
            growth.new_indexes += bytes;
            gain.overhead += bytes.cast_signed();
        }
        self.admit(shares, &job.queue, index, gain, growth)
    }

    /// Counts a gain of a queue, and fails if there is no room for it.
    pub(super) fn admit(
        &self,
        shares: Shares<'_>,
        queue: &str,
        index: Option<&QueueIndex>,
        gain: Gain,
        growth: &mut Growth,
    ) -> Result<(), Rejection> {
        let gained = growth.add_to(queue, index, gain);
        let shortage = match growth.finished {
            _ if exceeds_limits(index, gained) => Some(Shortage::OwnLimit),
            // Follow-up jobs are checked together.
            Some(_) => None,
            None => Resource::ALL
                .into_iter()
                .find(|it| !admits(*it, room_for(*it, shares, growth), index, gained, growth))
                .map(|it| self.shortage_of(it, shares)),
        };
        shortage.map_or(Ok(()), |it| Err(Rejection::Full(it, queue.to_owned())))
    }

    /// The limit that determines the ceiling of a resource.
    pub(super) fn shortage_of(&self, resource: Resource, shares: Shares<'_>) -> Shortage {
        match resource {
            Resource::State if !shares.is_bound_by_free_space() => Shortage::SharedSpace,
            Resource::Payloads if !self.context.disk_room().is_bound_by_free_space() => {
                Shortage::DiskLimit
            }
            _ => Shortage::FreeSpace,
        }
    }
}

/// A producer can put its job again, but a schedule would skip its run.
#[inline]
fn room_for(resource: Resource, shares: Shares<'_>, growth: &Growth) -> Room {
    match resource {
        _ if growth.schedule.is_empty() => resource.room(shares),
        Resource::State => shares.state_of_majority(),
        Resource::Payloads => shares.payloads_of_majority(),
    }
}

/// Whether a queue may keep the whole of an error text, with which it has `gained` this much.
pub(super) fn admits_error(
    shares: Shares<'_>,
    index: Option<&QueueIndex>,
    gained: Gain,
    growth: &Growth,
) -> bool {
    admits(
        Resource::State,
        shares.state_of_majority(),
        index,
        gained,
        growth,
    )
}

/// Whether a queue that has `gained` this much in a command is within its threshold.
#[inline]
fn admits(
    resource: Resource,
    room: Room,
    index: Option<&QueueIndex>,
    gained: Gain,
    growth: &Growth,
) -> bool {
    let gain = resource.of_gain(&gained);
    let total = resource.of_command(growth);
    room.admits(resource.of_queue(index), gain, total)
}
