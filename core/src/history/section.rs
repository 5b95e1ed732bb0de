//! The events of one category. Those of busy sources are kept apart, and use the space that the
//! others leave free. In a full category they get a quarter, and push out only old events of the others.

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
        match is_busy {
            true => &mut self.busy,
            false => &mut self.quiet,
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

    /// No event of this source, or of any, is missing after this time.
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
        iter::from_fn(move || match number(quiet.peek()) > number(busy.peek()) {
            true => quiet.next(),
            false => busy.next(),
        })
    }
}
