//! Flow control for commands with bulk data.
//!
//! Such a command is copied for each follower and for the disk, and delays every later command. So
//! a member has only as many under way as the cluster commits without a long queue. The rest wait
//! here, where their clients' requests already account for their memory. They also wait for the
//! [`RateLimiter`], which slows them down while the disks are nearly full.

use std::{collections::VecDeque, mem};

use super::{Flow, Rates, fair_queue::FairQueue, limit::Limit, rate_limiter::RateLimiter};
use crate::{
    allowance::Allowance,
    ids::{NodeId, RequestNumber},
    limits,
};

/// How often a full window checks all of its commands, and not only the oldest. That is too costly
/// for every iteration. But if the oldest was lost, later ones that have ended take up the window
/// until the next such check.
const CHECK_EVERY_US: u64 = 20_000;
/// The jobs that wait for one queue may take 1/n of the bytes in flight, and so may its workers'
/// reports. That leaves some for the requests to other queues.
const QUEUE_SHARE_DIVISOR: u64 = 3;
/// Commands that may wait for one queue. It leaves a quarter of the backlog to other flows.
const QUEUE_COMMANDS_MAX: usize = limits::QUEUED_REQUESTS_MAX / 4 * 3;
/// How long a command may wait for the window before it is rejected. Clients repeat a call after a
/// little longer, which would fill the links with copies.
const WAIT_US_MAX: u64 = 6_000_000;
/// The deadline of a command that is never rejected.
const FORCED: u64 = u64::MAX;

/// What happens to a new command.
#[derive(Debug, PartialEq, Eq)]
pub enum Admission<T> {
    /// It may start now.
    Start(T),
    /// [`Window::pop`] will return it.
    Queued,
    /// Too many commands or bytes wait already, it has waited for too long, or the log has no room.
    Rejected(T),
}

/// The bulk commands that are under way, and those that wait for room.
#[derive(Debug)]
pub struct Window<T> {
    allowance: Allowance,
    /// The leader for which the limit has adapted.
    leader: Option<NodeId>,
    limit: Limit,
    rate_limiter: RateLimiter,
    /// See [`Window::allow_for_syncs`].
    sync_us: u64,
    pending: VecDeque<Pending>,
    pending_bytes: u64,
    /// Each with the time at which it is rejected instead.
    waiting: FairQueue<(T, u64)>,
    next_check_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    number: RequestNumber,
    bytes: u64,
    started_us: u64,
    /// It takes room until then, even if it has failed.
    counts_until_us: u64,
}

impl<T> Window<T> {
    /// A small window, which can grow to `Allowance::pending_bytes`.
    pub fn new(allowance: Allowance) -> Self {
        Self {
            allowance,
            leader: None,
            limit: Limit::new(allowance.pending_bytes()),
            rate_limiter: RateLimiter::default(),
            sync_us: 0,
            pending: VecDeque::new(),
            pending_bytes: 0,
            waiting: FairQueue::new(),
            next_check_us: 0,
        }
    }

    /// Admits a command of a flow. It never overtakes a command of the same flow.
    pub fn admit(&mut self, flow: Flow, bytes: u64, command: T, now_us: u64) -> Admission<T> {
        if self.is_waiting() && self.is_backlog_full(flow, bytes)
            || self.rate_limiter.rejects(flow, bytes)
        {
            Admission::Rejected(command)
        } else {
            self.start_or_queue(flow, bytes, (command, now_us + WAIT_US_MAX))
        }
    }

    /// Like [`Window::admit`], but never rejects.
    pub fn force(&mut self, flow: Flow, bytes: u64, command: T) -> Admission<T> {
        self.start_or_queue(flow, bytes, (command, FORCED))
    }

    fn start_or_queue(&mut self, flow: Flow, bytes: u64, command: (T, u64)) -> Admission<T> {
        if !self.is_waiting() && self.has_room() && self.rate_limiter.allows(flow, bytes) {
            self.rate_limiter.spend(flow, bytes);
            return Admission::Start(command.0);
        }
        self.waiting.push(flow, bytes, command);
        Admission::Queued
    }

    fn is_backlog_full(&self, flow: Flow, bytes: u64) -> bool {
        let bytes_max = self.allowance.in_flight_bytes();
        let is_over_share = |(commands, waiting): (usize, u64)| {
            commands >= QUEUE_COMMANDS_MAX || waiting + bytes > bytes_max / QUEUE_SHARE_DIVISOR
        };
        self.waiting.len() >= limits::QUEUED_REQUESTS_MAX
            || self.waiting.bytes() + bytes > bytes_max
            || matches!(flow, Flow::Queue(_) | Flow::Report(_))
                && self.waiting.of(flow).is_some_and(is_over_share)
    }

    /// Starts or rejects the waiting command whose turn it is, if there is room.
    pub fn pop(&mut self, now_us: u64) -> Option<Admission<T>> {
        let &(flow, bytes, (_, deadline_us)) = self.waiting.peek().filter(|_| self.has_room())?;
        if now_us >= deadline_us || deadline_us != FORCED && self.rate_limiter.rejects(flow, bytes)
        {
            return self.waiting.pop().map(|it| Admission::Rejected(it.0));
        } else if !self.rate_limiter.allows(flow, bytes) {
            return None;
        }
        self.rate_limiter.spend(flow, bytes);
        self.waiting.pop().map(|it| Admission::Start(it.0))
    }

    /// Sets how fast commands may start.
    pub fn set_rates(&mut self, rates: Rates) {
        self.rate_limiter.set_rates(rates);
    }

    /// Starts anew if the leader has changed, since the next one is at another distance.
    pub fn follow(&mut self, leader: Option<NodeId>) {
        if mem::replace(&mut self.leader, leader) != leader {
            self.reset();
        }
    }

    /// Sets how long a majority takes to sync even a small write. Waiting for that is no sign of a
    /// saturated link.
    pub fn allow_for_syncs(&mut self, latency_us: u64) {
        self.sync_us = latency_us;
    }

    /// Starts anew if this peer is the leader, since the commands under way may be lost too.
    pub fn peer_lost(&mut self, peer: NodeId) {
        if self.leader == Some(peer) {
            self.reset();
        }
    }

    fn reset(&mut self) {
        self.limit = Limit::new(self.allowance.pending_bytes());
        self.pending.clear();
        self.pending_bytes = 0;
    }

    /// Records that an admitted command has started. Numbers must increase.
    pub fn start(&mut self, number: RequestNumber, bytes: u64, now_us: u64) {
        self.pending.push_back(Pending {
            number,
            bytes,
            started_us: now_us,
            counts_until_us: 0,
        });
        self.pending_bytes += bytes;
    }

    /// Keeps the room of a command that has timed out, since it may still wait for the leader's
    /// links. Otherwise its successors would lengthen that queue for ever.
    pub fn timed_out(&mut self, number: RequestNumber, until_us: u64) {
        if let Ok(at) = self.pending.binary_search_by_key(&number, |it| it.number) {
            self.pending[at].counts_until_us = until_us;
        }
    }

    /// Ends an iteration: makes room for the commands that have been applied or have failed.
    pub fn release(&mut self, now_us: u64, is_pending: impl Fn(RequestNumber) -> bool) {
        let counts = |it: &Pending| now_us < it.counts_until_us || is_pending(it.number);
        // Only a full window may grow, since one that was never full says nothing about a larger one.
        let was_full = self.can_start() || !self.has_room();
        self.rate_limiter.now_us = now_us;
        while let Some(&ended) = self.pending.front()
            && !counts(&ended)
        {
            let growth = if was_full { ended.bytes } else { 0 };
            self.limit.ended(
                ended.started_us,
                now_us,
                self.sync_us,
                self.pending_bytes,
                growth,
            );
            self.pending.pop_front();
            self.pending_bytes -= ended.bytes;
        }
        // Commands end in order, except for one that was lost and awaits its timeout.
        if !self.has_room() && now_us >= self.next_check_us {
            self.next_check_us = now_us + CHECK_EVERY_US;
            self.pending.retain(counts);
            self.pending_bytes = self.pending.iter().map(|it| it.bytes).sum();
        }
    }

    /// Whether any command waits.
    pub fn is_waiting(&self) -> bool {
        self.waiting.len() > 0
    }

    /// Whether a command of this flow waits.
    pub fn holds(&self, flow: Flow) -> bool {
        self.waiting.of(flow).is_some()
    }

    /// Whether a waiting command may start. The rate limiter's clock advances with each iteration.
    pub(crate) fn can_start(&self) -> bool {
        let is_allowed =
            |(flow, bytes, _): &(Flow, u64, _)| self.rate_limiter.allows(*flow, *bytes);
        self.has_room() && self.waiting.peek().is_some_and(is_allowed)
    }

    /// Whether one more command may start, of any size.
    pub fn has_room(&self) -> bool {
        self.pending_bytes < self.limit.bytes()
    }

    /// Takes all waiting commands.
    pub fn close(&mut self) -> impl Iterator<Item = T> + use<T> {
        self.waiting.take_all().map(|(command, _)| command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: u64 = 100_000;

    /// Keeps 64 commands open for 20 s, on a link with a FIFO queue. Returns the bytes per second,
    /// and the longest time that a command spent in that queue.
    fn saturate(bytes_per_second: u64, round_trip_us: u64) -> (u64, u64) {
        let mut window = Window::new(Allowance::default());
        let (mut ends_us, mut free_us, mut longest_us) = (Vec::new(), 0, 0);
        let mut open = 0;
        for now_us in (0..20_000_000).step_by(1_000) {
            let ended = ends_us.partition_point(|end_us| *end_us <= now_us) as u64;
            window.release(now_us, |number| number >= ended);
            loop {
                if window.pop(now_us).is_none() {
                    if open == ended + 64 {
                        break;
                    }
                    open += 1;
                    if window.force(Flow::Keys, JOB, ()) == Admission::Queued {
                        continue;
                    }
                }
                window.start(ends_us.len() as u64, JOB, now_us);
                longest_us = longest_us.max(u64::saturating_sub(free_us, now_us));
                free_us = free_us.max(now_us) + JOB * 1_000_000 / bytes_per_second;
                ends_us.push(free_us + round_trip_us);
            }
        }
        (ends_us.len() as u64 * JOB / 20, longest_us)
    }

    #[test]
    fn the_window_fills_a_link_without_a_long_queue() {
        for (rate, round_trip_us) in [
            (1_250_000, 1_000),
            (6_250_000, 1_000),
            (62_500_000, 1_000),
            (6_250_000, 60_000),
            (62_500_000, 60_000),
        ] {
            let (reached, queued_us) = saturate(rate, round_trip_us);
            let case = format!("{rate}, {round_trip_us} us: {reached}, queued for {queued_us} us");
            assert!(reached > rate * 7 / 10, "{case}");
            assert!(queued_us < 130_000, "{case}");
        }
    }

    fn with_tight_disk(is_exhausted: bool) -> Window<&'static str> {
        let (mut window, mut rates) = (Window::new(Allowance::default()), Rates::default());
        (rates.jobs.bytes_per_second, rates.jobs.is_exhausted) = (2 * JOB, is_exhausted);
        rates.others = rates.jobs;
        window.set_rates(rates);
        window
    }

    #[test]
    fn an_exhausted_log_takes_reports_and_small_puts_but_few_large_ones() {
        let mut window = with_tight_disk(true);
        let mut started = |flow, seconds: std::ops::Range<u64>| {
            let starts = |second: &u64| {
                window.release(second * 1_000_000, |_| false);
                window.admit(flow, JOB, "", 0) == Admission::Start("")
            };
            seconds.filter(starts).count()
        };
        assert_eq!(started(Flow::Keys, 0..100), 2);
        assert_eq!(started(Flow::report("q"), 100..200), 100);
        assert_eq!(started(Flow::queue("q"), 200..300), 0);
        assert_eq!(
            window.admit(Flow::queue("q"), 100, "", 0),
            Admission::Start("")
        );
    }

    fn full() -> Window<&'static str> {
        let mut window = Window::new(Allowance::new(0, 0));
        assert_eq!(window.admit(Flow::Keys, JOB, "", 0), Admission::Start(""));
        window.start(1, JOB, 0);
        window
    }

    #[test]
    fn flows_take_turns_by_bytes_and_keep_their_order() {
        let mut window = full();
        let (bulk, other) = (Flow::queue("bulk"), Flow::queue("other"));
        for (flow, bytes, name) in [
            (bulk, JOB, "bulk 1"),
            (bulk, JOB, "bulk 2"),
            (bulk, 10, "bulk 3"),
            (other, 10, "other 1"),
            (other, JOB, "other 2"),
        ] {
            assert_eq!(window.admit(flow, bytes, name, 0), Admission::Queued);
        }
        assert_eq!(window.pop(0), None);
        window.release(1, |_| false);
        for name in ["other 1", "bulk 1", "other 2", "bulk 2", "bulk 3"] {
            assert_eq!(window.pop(1), Some(Admission::Start(name)));
        }
        assert!(!window.holds(bulk) && !window.is_waiting());
    }

    #[test]
    fn a_small_command_passes_many_large_flows() {
        let mut window = full();
        for report in 0..64 {
            window.force(Flow::Report(report), JOB, "large");
        }
        window.reset();
        assert_eq!(window.pop(0), Some(Admission::Start("large")));
        window.force(Flow::queue("other"), 100, "small");
        assert_eq!(window.pop(0), Some(Admission::Start("small")));
    }

    #[test]
    fn a_tight_disk_slows_large_jobs_but_no_small_ones_and_rejects_those_that_wait_too_long() {
        let mut window = with_tight_disk(false);
        let bulk = |_| window.admit(Flow::queue("bulk"), JOB, "bulk", 0);
        let mut ended = Vec::from_iter((0..20).map(bulk));
        for now_us in (10_000..7_000_000).step_by(10_000) {
            window.release(now_us, |_| false);
            if now_us == 1_200_000 {
                window.admit(Flow::queue("other"), 100, "small", now_us);
                assert_eq!(window.pop(now_us), Some(Admission::Start("small")));
            }
            ended.extend(window.pop(now_us));
        }
        let count = |end| ended.iter().filter(|it| **it == end).count();
        let ends = [Admission::Start("bulk"), Admission::Rejected("bulk")];
        assert_eq!(ends.map(count), [13, 7]);
    }

    #[test]
    fn one_queue_cannot_fill_the_backlog() {
        let mut window = full();
        for bulk in [Flow::queue("bulk"), Flow::report("bulk")] {
            let is_queued = |_: &u32| window.admit(bulk, 1 << 20, "", 0) == Admission::Queued;
            assert_eq!((0..).take_while(is_queued).count(), 21);
            assert_eq!(window.force(bulk, 1 << 20, ""), Admission::Queued);
        }
        let other = Flow::queue("other");
        assert_eq!(window.admit(other, 1 << 20, "", 0), Admission::Queued);
    }

    #[test]
    fn a_command_that_has_waited_for_too_long_is_rejected() {
        let mut window = full();
        window.admit(Flow::Keys, 1, "late", 0);
        window.force(Flow::Keys, 1, "forced");
        window.reset();
        assert_eq!(window.pop(WAIT_US_MAX), Some(Admission::Rejected("late")));
        assert_eq!(window.pop(WAIT_US_MAX), Some(Admission::Start("forced")));
    }

    #[test]
    fn commands_that_time_out_keep_their_room_and_never_grow_the_window() {
        let mut window = Window::<()>::new(Allowance::default());
        for number in 0..20 {
            let started_us = number * 3_000_000;
            window.start(number, JOB, started_us);
            window.timed_out(number, started_us + 3_000_000);
            window.release(started_us + 1_500_000, |_| false);
            assert!(!window.has_room());
            window.release(started_us + 3_000_000, |_| false);
            assert!(window.has_room());
        }
    }

    #[test]
    fn only_the_loss_of_the_leader_frees_the_room() {
        let mut window = full();
        window.follow(Some(NodeId(1)));
        assert!(window.has_room());
        window.start(2, JOB, 0);
        window.follow(Some(NodeId(1)));
        window.peer_lost(NodeId(2));
        assert!(!window.has_room());
        window.peer_lost(NodeId(1));
        assert!(window.has_room());
    }

    #[test]
    fn a_lost_command_keeps_only_its_own_room() {
        let mut window = Window::<()>::new(Allowance::default());
        window.start(1, 10, 0);
        window.start(2, JOB, 0);
        assert!(!window.has_room());
        window.release(1, |number| number == 1);
        assert!(window.has_room());
    }
}
