//! Measures unary calls, and logs the slow ones with where they spent their time.

use std::{
    cell::Cell,
    future::Future,
    pin::{Pin, pin},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use conclave_core::node::Timing;

use crate::{
    methods::Method,
    metrics::Metrics,
    node::{
        caller,
        target::{Kind, Target},
    },
};

/// The default threshold, as in etcd.
const SLOW: Duration = Duration::from_millis(300);
/// The minimum interval between log lines, since under overload every call is slow.
const LOGGED_EVERY: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// The current call's method, and the sum over its requests to the replica.
    static CALL: (Method, Cell<Timing>);
}

/// The method of the current unary call.
pub(crate) fn method() -> Option<Method> {
    CALL.try_with(|(method, _)| *method).ok()
}

/// Adds a request to the current call, if there is one.
pub(crate) fn add(more: Timing) {
    let add = |(_, sum): &(Method, Cell<Timing>)| {
        let mut timing = sum.get();
        timing.replication += more.replication;
        timing.apply += more.apply;
        timing.was_blocked |= more.was_blocked;
        sum.set(timing);
    };
    CALL.try_with(add).ok();
}

/// Runs part of a call, and returns the sum over its requests. A task that works for a call passes
/// that to [`add`].
pub(crate) async fn timed<F: Future>(method: Method, work: F) -> (F::Output, Timing) {
    let mut work = pin!(CALL.scope((method, Cell::default()), work));
    let output = work.as_mut().await;
    let timing = work.take_value().map(|(_, sum)| sum.get());
    (output, timing.unwrap_or_default())
}

/// A call, and when it began.
type Call<'a> = (Method, &'a Target, Instant);

/// The rate-limited log of slow calls.
#[derive(Debug)]
pub(crate) struct SlowLog {
    threshold: Duration,
    /// The time of the last line, and the slow calls since.
    last: Mutex<(Option<Instant>, u64)>,
}

impl SlowLog {
    pub(crate) fn new(threshold: Option<Duration>) -> Self {
        Self {
            threshold: threshold.filter(|it| !it.is_zero()).unwrap_or(SLOW),
            last: Mutex::default(),
        }
    }

    /// Runs a call. One that waits for a lock or a job is not measured.
    pub(crate) async fn measure<F: Future>(
        &self,
        metrics: &Metrics,
        call @ (method, target, began): Call<'_>,
        work: Pin<&mut F>,
    ) -> F::Output {
        let mut abandoned = Abandoned((!method.may_wait()).then_some((self, metrics, call)));
        let (output, timing) = timed(method, work).await;
        abandoned.0 = None;
        if !timing.was_blocked && !method.waits_for_events() {
            let took = began.elapsed();
            metrics.observe(method, took);
            self.log(method, target, took, Some(timing));
        }
        output
    }

    /// `timing` is `None` if the client gave up.
    fn log(&self, method: Method, target: &Target, took: Duration, timing: Option<Timing>) {
        if took < self.threshold {
            return;
        }
        let Some(omitted) = self.admit(Instant::now()) else {
            return;
        };
        let ms = |duration: Duration| duration.as_millis() as u64;
        tracing::warn!(
            call = method.label(),
            key = target.text(Kind::Key),
            name = target.text(Kind::Name),
            queue = target.text(Kind::Queue),
            job = target.job(),
            session = target.session(),
            user = caller::current().user().unwrap_or_default(),
            from = &*caller::address(),
            total_ms = ms(took),
            queue_ms = timing.map(|it| ms(took.saturating_sub(it.replication + it.apply))),
            replication_ms = timing.map(|it| ms(it.replication)),
            apply_ms = timing.map(|it| ms(it.apply)),
            abandoned = timing.is_none().then_some(true),
            omitted,
            "slow request"
        );
    }

    /// How many lines were omitted before this one; `None` if it must be omitted too.
    fn admit(&self, now: Instant) -> Option<u64> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.0.is_some_and(|at| now < at + LOGGED_EVERY) {
            last.1 += 1;
            return None;
        }
        Some(std::mem::replace(&mut *last, (Some(now), 0)).1)
    }
}

/// Measures a call that is dropped, since the slowest calls outlast their clients' deadlines.
struct Abandoned<'a>(Option<(&'a SlowLog, &'a Metrics, Call<'a>)>);

impl Drop for Abandoned<'_> {
    fn drop(&mut self) {
        if let Some((log, metrics, (method, target, began))) = self.0 {
            let took = began.elapsed();
            metrics.observe(method, took);
            log.log(method, target, took, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_call_that_its_client_gives_up_is_measured() {
        let (log, metrics) = (SlowLog::new(None), Metrics::new());
        let mut methods = Method::ALL.iter().copied();
        let method = methods.find(|it| it.is_native() && !it.may_wait() && !it.inspects());
        let stalled = std::pin::pin!(std::future::pending::<()>());
        let call = log.measure(
            &metrics,
            (method.unwrap(), &Target::None, Instant::now()),
            stalled,
        );
        assert!(futures_util::FutureExt::now_or_never(call).is_none());
        assert!(metrics.latencies.buckets().any(|(_, count)| count > 0));
    }

    #[test]
    fn one_line_per_second_counts_the_omitted_ones() {
        let (log, start) = (SlowLog::new(None), Instant::now());
        let admitted =
            [0, 10, 999, 1_000, 5_000].map(|ms| log.admit(start + Duration::from_millis(ms)));
        assert_eq!(admitted, [Some(0), None, None, Some(2), Some(0)]);
    }
}
