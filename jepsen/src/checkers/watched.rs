//! Checks that watchers receive all of their events exactly once, and no others.
//!
//! A watcher is tracked across streams: after a disconnect, it resumes on any node from the
//! revision it had reached. It must receive exactly the events in the [`Model`] that match its keys
//! and filter, in revision order, each with the previous version. So the events of a revision
//! arrive together, and progress to a revision means that no event up to it is outstanding. A
//! watcher is cancelled only if its next events are compacted.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_core::{ids::Revision, keyspace::Event};

use super::{
    Verdict, broken,
    model::{Model, covers, in_order},
};

const NAME: &str = "watched";

/// A watcher's key range and event filter.
#[derive(Clone, Debug)]
pub(crate) struct WatchFilter {
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
    pub(crate) puts: bool,
    pub(crate) deletes: bool,
}

impl WatchFilter {
    fn takes(&self, event: &Event) -> bool {
        let kind = match event.after {
            Some(_) => self.puts,
            None => self.deletes,
        };
        kind && covers(&event.key, &self.start, &self.end)
    }
}

#[derive(Debug)]
struct Watcher {
    wanted: WatchFilter,
    /// The lowest revision not yet delivered; `None` until the start revision is known.
    next: Option<Revision>,
}

#[derive(Debug, Default)]
pub(crate) struct Watched {
    watchers: BTreeMap<u64, Watcher>,
}

impl Watched {
    /// A watcher starts at a revision, or with future events (`None`).
    pub(crate) fn begins(&mut self, watcher: u64, wanted: WatchFilter, next: Option<Revision>) {
        self.watchers.insert(watcher, Watcher { wanted, next });
    }

    pub(crate) fn ends(&mut self, watcher: u64) {
        self.watchers.remove(&watcher);
    }

    /// The revision up to which a watcher has received all events.
    pub(crate) fn upto(&self, watcher: u64) -> Option<Revision> {
        let next = self.watchers.get(&watcher)?.next?;
        Some(next - 1)
    }

    /// The client recreates its watcher, starting at `from`.
    pub(crate) fn resumes(
        &mut self,
        watcher: u64,
        from: Option<Revision>,
        model: &Model,
    ) -> Verdict {
        let Some(known) = self.watchers.get_mut(&watcher) else {
            return Ok(());
        };
        let is_good = match (known.next, from) {
            (None, None) => true,
            (Some(next), Some(from)) => {
                // The client may request revisions again if they have no matching events.
                let between = model.events((from, next - 1), |event| known.wanted.takes(event));
                from <= next && between.is_empty()
            }
            _ => false,
        };
        if !is_good {
            let what = format!(
                "watcher {watcher} is at {:?}, but resumes from {from:?}",
                known.next
            );
            return broken(NAME, what);
        }
        known.next = from;
        Ok(())
    }

    /// The server confirms a watcher, at the newest revision that it knows.
    pub(crate) fn created(&mut self, watcher: u64, newest: Revision, model: &Model) -> Verdict {
        if newest > model.revision() {
            return broken(
                NAME,
                format!("watcher {watcher} starts at future revision {newest}"),
            );
        }
        if let Some(known) = self.watchers.get_mut(&watcher) {
            known.next.get_or_insert(newest + 1);
        }
        Ok(())
    }

    /// A watcher receives `events`, which must be complete up to `upto`.
    pub(crate) fn reported(
        &mut self,
        watcher: u64,
        upto: Revision,
        events: &[Event],
        model: &Model,
    ) -> Verdict {
        let Some(known) = self.watchers.get_mut(&watcher) else {
            return Ok(());
        };
        let Some(next) = known
            .next
            .filter(|next| *next <= upto && upto <= model.revision())
        else {
            let what = format!(
                "watcher {watcher} at {:?} was wrongly advanced to revision {upto}",
                known.next
            );
            return broken(NAME, what);
        };
        let expected = model.events((next, upto), |event| known.wanted.takes(event));
        if !is_same(events, &expected, model.compacted()) {
            let what = format!(
                "watcher {watcher} received {events:?} for {next} to {upto}, expected {expected:?}"
            );
            return broken(NAME, what);
        }
        known.next = Some(upto + 1);
        Ok(())
    }

    /// A watcher receives a progress notification.
    pub(crate) fn progress(&mut self, watcher: u64, upto: Revision, model: &Model) -> Verdict {
        match self.upto(watcher) {
            // The watcher starts later, or is already further ahead.
            Some(reported) if upto <= reported => Ok(()),
            Some(_) => self.reported(watcher, upto, &[], model),
            None => broken(
                NAME,
                format!("watcher {watcher} got progress to {upto} before it started"),
            ),
        }
    }

    /// A watcher is cancelled, because its next events are compacted.
    pub(crate) fn cancelled(
        &mut self,
        watcher: u64,
        compacted: Revision,
        model: &Model,
    ) -> Verdict {
        let Some(known) = self.watchers.remove(&watcher) else {
            return Ok(());
        };
        // A checkpoint does not hold all events of the compacted revision itself.
        let is_true =
            known.next.is_some_and(|next| next < compacted) && compacted <= model.compacted() + 1;
        if is_true {
            Ok(())
        } else {
            broken(
                NAME,
                format!(
                    "watcher {watcher} at {:?} cancelled as compacted at {compacted} (model: {})",
                    known.next,
                    model.compacted()
                ),
            )
        }
    }
}

/// Events within a revision may be in any order. At the compacted revision, previous versions may
/// be missing.
fn is_same(reported: &[Event], expected: &[&Event], compacted: Revision) -> bool {
    let is_ordered = reported.is_sorted_by_key(|event| event.revision);
    let mut ordered = Vec::with_capacity(reported.len());
    for of_revision in reported.chunk_by(|one, other| one.revision == other.revision) {
        let mut of_revision = of_revision.to_vec();
        in_order(&mut of_revision);
        ordered.extend(of_revision);
    }
    let equals = |(reported, expected): (&Event, &&Event)| {
        let has_lost_before = reported.before.is_none() && reported.revision <= compacted;
        reported == *expected
            || (has_lost_before
                && (&reported.key, reported.revision, &reported.after)
                    == (&expected.key, expected.revision, &expected.after))
    };
    is_ordered && reported.len() == expected.len() && ordered.iter().zip(expected).all(equals)
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::{DeleteRange, Operation, Put, Txn, command::Body, operation};

    use super::*;

    fn operation(key: &'static str, is_put: bool) -> Operation {
        let key = Bytes::from(key);
        Operation {
            operation: Some(if is_put {
                operation::Operation::Put(Put {
                    key,
                    ..Put::default()
                })
            } else {
                operation::Operation::DeleteRange(DeleteRange {
                    key,
                    ..DeleteRange::default()
                })
            }),
        }
    }

    /// Revision 2 puts `a` and `b`, 3 puts `c`, 4 deletes `a` and puts `b` again.
    fn history() -> Model {
        let mut model = Model::default();
        let revisions = [
            vec![("a", true), ("b", true)],
            vec![("c", true)],
            vec![("a", false), ("b", true)],
        ];
        for writes in revisions {
            let success = writes.into_iter().map(|(key, put)| operation(key, put));
            let txn = Txn {
                success: success.collect(),
                ..Txn::default()
            };
            model.execute(&Body::Txn(txn)).unwrap();
        }
        model
    }

    fn watcher(next: Option<Revision>) -> Watched {
        let wanted = WatchFilter {
            start: "a".into(),
            end: "c".into(),
            puts: true,
            deletes: true,
        };
        let mut watched = Watched::default();
        watched.begins(1, wanted, next);
        watched
    }

    fn all(model: &Model, from: Revision, upto: Revision) -> Vec<Event> {
        let inside = model.events((from, upto), |event| event.key < "c");
        inside.into_iter().cloned().collect()
    }

    #[test]
    fn accepts_a_watch_that_is_resumed_without_a_gap() {
        let model = history();
        let mut checker = watcher(Some(2));
        checker.created(1, 4, &model).unwrap();
        checker.reported(1, 3, &all(&model, 2, 3), &model).unwrap();
        // The client knows only the revisions of the events.
        checker.resumes(1, Some(3), &model).unwrap();
        checker.reported(1, 4, &all(&model, 3, 4), &model).unwrap();
        checker.progress(1, 4, &model).unwrap();
        assert_eq!(checker.upto(1), Some(4));
    }

    #[test]
    fn finds_missing_duplicate_and_partial_watch_events() {
        let model = history();
        let events = all(&model, 2, 4);
        assert_eq!(events.len(), 4);
        for left_out in 0..events.len() {
            let mut some = events.clone();
            some.remove(left_out);
            assert!(watcher(Some(2)).reported(1, 4, &some, &model).is_err());
        }
        let mut doubled = watcher(Some(2));
        doubled.reported(1, 4, &events, &model).unwrap();
        assert!(doubled.reported(1, 4, &events, &model).is_err());
        let half = &events[..1];
        assert_eq!(
            watcher(Some(2))
                .reported(1, 2, half, &model)
                .unwrap_err()
                .checker,
            NAME
        );
    }

    #[test]
    fn finds_watch_events_out_of_order_or_with_a_wrong_previous_value() {
        let model = history();
        let mut events = all(&model, 2, 4);
        events.rotate_left(2);
        assert!(watcher(Some(2)).reported(1, 4, &events, &model).is_err());
        let mut events = all(&model, 4, 4);
        events[0].before = None;
        assert!(watcher(Some(4)).reported(1, 4, &events, &model).is_err());
    }

    #[test]
    fn finds_progress_beyond_the_delivered_events() {
        let model = history();
        let mut checker = watcher(Some(3));
        checker.progress(1, 3, &model).unwrap();
        assert!(checker.progress(1, 4, &model).is_err());
        assert!(watcher(None).progress(1, 1, &model).is_err());
        assert!(watcher(Some(3)).created(1, 9, &model).is_err());
    }

    #[test]
    fn finds_a_watch_resumed_at_the_wrong_revision() {
        let model = history();
        assert!(watcher(Some(3)).resumes(1, Some(4), &model).is_err());
        assert!(watcher(Some(5)).resumes(1, Some(4), &model).is_err());
        assert!(watcher(Some(3)).resumes(1, None, &model).is_err());
    }

    #[test]
    fn finds_a_watch_cancelled_without_a_compaction() {
        let mut model = history();
        assert!(watcher(Some(2)).cancelled(1, 3, &model).is_err());
        model.compact(3);
        watcher(Some(2)).cancelled(1, 3, &model).unwrap();
        assert!(watcher(Some(3)).cancelled(1, 3, &model).is_err());
        assert!(watcher(Some(2)).cancelled(1, 5, &model).is_err());
    }
}
