//! Stores the events of one category, so that a flood from one source does not evict all others.
//!
//! A category has a fixed size. With a single ring buffer, a queue that fails a million jobs
//! overnight would overwrite the one failure in another queue that an operator looks for in the
//! morning. So there are two ring buffers that share that size: one for the events of busy sources,
//! as `sources` defines them, and one for the events of all other, *quiet* sources.
//!
//! In a full category of 3 MiB, in which the busy queue `mail` keeps failing:
//!
//! | quiet events of the last week | kept of those | left for `mail` |
//! |---|---|---|
//! | 0.1 MiB | all | 2.9 MiB |
//! | 2 MiB | all | 1 MiB |
//! | 5 MiB | the newest 2.25 MiB | 0.75 MiB |
//!
//! When the category is full, its oldest block of events is dropped, with one exception. A quiet
//! block that is less than a week old is *protected* while busy events take more than a quarter of
//! the category, and the oldest busy block is dropped in its place.

use std::iter;

use super::{
    Event,
    ring::Ring,
    sources::{Source, Sources},
};

/// How long the events of quiet sources take precedence. A week lets an operator look into a recent
/// incident, without old events holding the space for ever. Changing it needs a new apply version.
const PROTECTED_MS: u64 = 7 * 24 * 3_600_000;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Section {
    pub(super) quiet: Ring,
    pub(super) busy: Ring,
    pub(super) sources: Sources,
}

impl Section {
    pub(super) fn bytes(&self) -> usize {
        self.quiet.bytes() + self.busy.bytes()
    }

    pub(super) fn ring(&mut self, is_busy: bool) -> &mut Ring {
        if is_busy {
            &mut self.busy
        } else {
            &mut self.quiet
        }
    }

    /// Drops the oldest blocks beyond `bytes_max`.
    pub(super) fn shrink_to(&mut self, bytes_max: usize, now_ms: u64) {
        while self.bytes() > bytes_max {
            let drops_busy = match (self.quiet.oldest(), self.busy.oldest()) {
                (None, None) => return,
                (Some(quiet), Some(busy)) => {
                    let is_protected = now_ms.saturating_sub(quiet.time_ms) < PROTECTED_MS;
                    busy.number < quiet.number || is_protected && self.busy.bytes() > bytes_max / 4
                }
                (_, busy) => busy.is_some(),
            };
            self.ring(drops_busy).drop_oldest();
        }
    }

    /// Returns the time after which no event of `source` is missing. With `None`, no event of any
    /// source is missing after that time.
    pub(super) fn complete_since_ms(&self, source: Option<Source>) -> u64 {
        let busy_until_ms = source.map_or(u64::MAX, |it| self.sources.busy_until_ms(it));
        let dropped_ms = self.busy.complete_since_ms.min(busy_until_ms);
        self.quiet.complete_since_ms.max(dropped_ms)
    }

    pub(super) fn newest_first<'a>(
        &'a self,
        before: u64,
        needle: &'a [u8],
    ) -> impl Iterator<Item = Event> + 'a {
        let [mut quiet, mut busy] =
            [&self.quiet, &self.busy].map(|it| it.newest_first(before, needle).peekable());
        let number = |event: Option<&Event>| event.map(|it| it.number);
        iter::from_fn(move || {
            if number(quiet.peek()) > number(busy.peek()) {
                quiet.next()
            } else {
                busy.next()
            }
        })
    }
}
