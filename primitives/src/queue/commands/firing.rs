//! Chooses the timer that fires next, so that one queue's backlog cannot starve other timers.
//!
//! A million jobs in `mail` fall due at midnight, and one in `billing` a millisecond later. A log
//! entry fires at most 1,024 timers. In the order of their times, the job in `billing` would wait
//! for almost a thousand entries, and so would every worker whose wait times out.
//!
//! So only the first 512 timers of an entry fire in the order of their times. The steps that
//! release the waiters of a batch come last among those. For the other 512, the coordinator serves
//! the primitives round-robin, and this module does the same for the *sources* that have something
//! due:
//!
//! - the jobs of each queue, separately for log time and for the wall clock;
//! - the groups of each queue;
//! - all waits, throttled queues and stopping workers; all retained results; all finished batches; all
//!   schedules;
//! - each batch that has ended.
//!
//! In the example, `mail` fires 512 timers and at most four more, and then `billing` fires its one.
//! Core counts the firings within an entry, so no position is stored between entries. See "Time" in
//! `docs/internals/decisions/isolation.md`.

use super::Commands;
use crate::queue::{
    index::timers::{ROUND_ROBIN_MAX, Timer},
    stored,
};

/// How many consecutive firings are offered to each source. The primitives rotate on the same
/// counter, so if n of them have due timers, the queues get only every nth firing. If the source
/// changed with each firing, two primitives and two sources would always select the same source.
/// This value reaches every source for n up to 4. Changing it needs a new apply version.
const FIRINGS_IN_A_ROW: usize = 4;

impl Commands<'_, '_> {
    /// Runs a due timer or the next step of a batch. At least one of them must be due.
    pub(in crate::queue) fn fire_next(&mut self) {
        let timers = &self.index.timers;
        let batches = &self.index.batches;
        let now = self.context.now();
        let wall_ms = self.context.date_ms();
        let (timer, step) = match self.context.timer_turn() {
            // The steps of batches come last, so that many of them delay no timer.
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
            Timer::Group(queue) => self.fire_group_timer(&queue),
            Timer::Result(number) => drop(records.delete(&stored::result_key(number))),
            Timer::FinishedBatch(name) => drop(records.delete(&stored::finished_batch_key(&name))),
            Timer::Stopping(token, number) => {
                records.delete(&stored::stopping_key(token, number));
            }
            Timer::Wait(wait) => drop(records.delete(&stored::wait_key(wait))),
            Timer::Throttle(queue) => drop(records.delete(&stored::throttle_key(&queue))),
        }
    }
}
