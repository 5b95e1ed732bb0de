//! Keeps a large set of concurrent calls from being polled in quadratic time.
//!
//! Each response from the node uses one of the 128 units of a task's coop budget. Once that is
//! exhausted, tokio makes finished calls appear pending, and wakes them after the task has yielded.
//! `FuturesUnordered` does not notice, and polls all the others in vain. With 65,536 responses at
//! once, that makes 16 million polls.
//!
//! It does stop after two futures that have woken themselves. So a call does that if it is pending
//! without a budget. It is polled first, so that new calls still start in their order.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use tokio::task::coop;

/// A future that makes its `FuturesUnordered` yield once the coop budget is exhausted.
pub(super) struct Cooperative<F>(pub(super) F);

impl<F: Future + Unpin> Future for Cooperative<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let polled = Pin::new(&mut self.0).poll(cx);
        if polled.is_pending() && !coop::has_budget_remaining() {
            cx.waker().wake_by_ref();
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::poll_fn};

    use futures_util::{StreamExt as _, stream::FuturesUnordered};

    use super::*;

    #[tokio::test]
    async fn calls_with_two_steps_are_polled_about_once_each() {
        const CALLS: usize = 4_000;
        let polls = &Cell::new(0);
        let call = |_| {
            let mut steps = Box::pin(async {
                coop::consume_budget().await;
                coop::consume_budget().await;
            });
            Cooperative(poll_fn(move |cx| {
                polls.set(polls.get() + 1);
                steps.as_mut().poll(cx)
            }))
        };
        let calls = FuturesUnordered::from_iter((0..CALLS).map(call));
        assert_eq!(calls.count().await, CALLS);
        assert!(polls.get() < 2 * CALLS, "{polls:?}");
    }
}
