//! A revision's write order, as stored in checkpoints.
//!
//! A checkpoint stores versions in key order, and events are rebuilt from them. Clients that mirror
//! a store rely on a transaction's write order, so it is stored if it differs from key order.

use super::changes::Entry;
use crate::ids::Revision;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WriteOrder {
    pub(crate) revision: Revision,
    /// For each event in write order, its position in key order.
    pub(crate) places: Vec<u32>,
}

impl WriteOrder {
    /// The order of a revision's events; `None` if they are in key order.
    pub(super) fn of(events: &[&Entry]) -> Option<Self> {
        if events.is_sorted_by(|a, b| a.cmp_by_key(b).is_le()) {
            return None;
        }
        let mut by_key: Vec<u32> = (0..).take(events.len()).collect();
        // A stable sort is fast here, since range deletes leave a few sorted runs.
        by_key.sort_by(|a, b| events[*a as usize].cmp_by_key(events[*b as usize]));
        let mut places = vec![0; events.len()];
        for (place, event) in (0..).zip(by_key) {
            places[event as usize] = place;
        }
        Some(Self {
            revision: events[0].revision,
            places,
        })
    }

    /// Reorders a revision's events from key order to write order, unless their count mismatches.
    pub(super) fn restore(&self, events: &mut [Entry]) {
        let ordered: Vec<Entry> = self
            .places
            .iter()
            .filter_map(|place| events.get(*place as usize).cloned())
            .collect();
        if ordered.len() == events.len() {
            events.clone_from_slice(&ordered);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::changes::Kind, *};

    fn event(kind: Kind, key: &'static str) -> Entry {
        Entry::new(5, kind, key.into())
    }

    #[test]
    fn events_come_back_in_the_order_of_the_writes() {
        let written = [
            event(Kind::Put, "c"),
            event(Kind::Delete, "a"),
            event(Kind::Put, "a"),
            event(Kind::Delete, "b"),
        ];
        let order = WriteOrder::of(&written.each_ref()).unwrap();
        assert_eq!(order.places, [3, 0, 1, 2]);
        let mut events = written.clone();
        events.sort_by(Entry::cmp_by_key);
        order.restore(&mut events);
        assert_eq!(events, written);
    }

    #[test]
    fn no_write_order_is_stored_if_it_is_the_order_of_keys() {
        let events = [event(Kind::Delete, "a"), event(Kind::Put, "a")];
        assert_eq!(WriteOrder::of(&events.each_ref()), None);
        assert_eq!(WriteOrder::of(&[&events[0]]), None);
    }

    #[test]
    fn an_invalid_write_order_is_ignored() {
        let events = [event(Kind::Put, "a"), event(Kind::Put, "b")];
        for places in [vec![], vec![1], vec![1, 7], vec![1, 0, 1]] {
            let mut restored = events.clone();
            let order = WriteOrder {
                revision: 5,
                places,
            };
            order.restore(&mut restored);
            assert_eq!(restored, events);
        }
    }
}
