//! Chooses the queues that a worker's takes name.

use conclave_primitives::queue::Taken;
use conclave_proto::internal::QueueTake;

use crate::{
    rng::Rng,
    sim::{context::SimContext, tally::Operation},
};

#[derive(Debug)]
pub(super) struct QueueList {
    all: &'static [&'static str],
    /// Those of the current take, which each retry names again; empty between takes.
    named: Vec<&'static str>,
}

impl QueueList {
    pub(super) fn new(all: &'static [&'static str]) -> Self {
        Self {
            all,
            named: Vec::new(),
        }
    }

    pub(super) fn all(&self) -> &'static [&'static str] {
        self.all
    }

    /// Any of the queues. If there is only one, this draws no number, so that older seeds stay as
    /// they are.
    pub(super) fn any(&self, rng: &mut Rng) -> &'static str {
        match self.all {
            [only] => only,
            all => all[rng.index(all.len())],
        }
    }

    /// Whether a take has yet to get its response.
    pub(super) fn has_take(&self) -> bool {
        !self.named.is_empty()
    }

    /// The current take, or a new one, with its queues.
    pub(super) fn name_in(&mut self, take: QueueTake, rng: &mut Rng) -> QueueTake {
        if self.named.is_empty() {
            self.named = self.choose(rng);
        }
        QueueTake {
            queue: self.named[0].to_owned(),
            more_queues: self.named[1..].iter().map(|&name| name.into()).collect(),
            ..take
        }
    }

    /// One, some or all of the queues, in any order.
    fn choose(&self, rng: &mut Rng) -> Vec<&'static str> {
        let draws = 2 * self.all.len() - 1;
        let mut named = Vec::new();
        for _ in 0..draws {
            let name = self.any(rng);
            if !named.contains(&name) {
                named.push(name);
            }
        }
        if named.len() > 1 && rng.chance(200_000) {
            named.truncate(1);
        }
        named
    }

    /// The current take has ended, with these jobs.
    pub(super) fn took(&mut self, taken: &[Taken], context: &mut SimContext) {
        self.named.clear();
        let jobs = Vec::from_iter(taken.iter().filter_map(|taken| taken.job.as_ref()));
        if jobs.iter().any(|job| job.queue != jobs[0].queue) {
            context.did(Operation::TakenFromSeveral);
        }
    }
}
