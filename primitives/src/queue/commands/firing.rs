//! Chooses the timer that fires next, and runs it.

use super::Commands;
use crate::queue::{
    index::timers::{ROUND_ROBIN_MAX, Timer},
    stored,
};

/// Each contender is offered as many turns in a row as there are primitives with timers, since the
/// others may take all but one of those. Changing it needs a new apply version.
const FIRINGS_IN_A_ROW: usize = 4;

impl Commands<'_, '_> {
    /// Runs a due timer or the chore of a batch. There must be one.
    pub(in crate::queue) fn fire_next(&mut self) {
        let (timers, batches) = (&self.index.timers, &self.index.batches);
        let (now, wall_ms) = (self.context.now(), self.context.date_ms());
        let (timer, step) = match self.context.timer_turn() {
            // Chores come last, so that many of them delay no timer.
            None => (timers.first_due(now, wall_ms), 0),
            Some(fired) => {
                let due = Vec::from_iter(timers.due_per_source(now, wall_ms));
                let count = due.len() + batches.next_steps().take(ROUND_ROBIN_MAX).count();
                let chosen = fired / FIRINGS_IN_A_ROW % count;
                (due.get(chosen).cloned(), chosen.saturating_sub(due.len()))
            }
        };
        if let Some(timer) = timer {
            return self.fire(timer);
        }
        let (batch, step) = batches.next_steps().nth(step).expect("something is due");
        self.run_batch_step(batch, step);
    }

    fn fire(&mut self, timer: Timer) {
        let records = &mut self.context.records;
        match timer {
            Timer::Job(number) => self.fire_job_timer(number),
            Timer::Schedule(name) => self.reach_run_time(&name),
            Timer::Result(number) => drop(records.delete(&stored::result_key(number))),
            Timer::Wait(wait) => drop(records.delete(&stored::wait_key(wait))),
            Timer::Throttle(queue) => drop(records.delete(&stored::throttle_key(&queue))),
        }
    }
}
