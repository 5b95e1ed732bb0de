//! Checks that commands and reads on plain keys are strictly serializable.
//!
//! The committed commands form one history, which a [`Model`] executes. Every write and every
//! response has a revision, so its position in the history is known without a search:
//!
//! - A committed command has the same effect, response and revision as in the model. A command that
//!   was reported as not applied is not in the history.
//! - A read returns the state at the revision of its response.
//! - That revision is at least the newest that any member knew to be committed at the time of the
//!   call, and so at least that of any completed operation. It is at most the newest at the return.
//!   Only local reads of a member's applied state may be older than their call.
//! - A past revision reads as it was until it is compacted, and is rejected afterwards.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use conclave_core::{
    ids::{Revision, SessionId},
    keyspace::{Event, Piece, RevisionError},
};
use conclave_proto::internal::{Compare, command};

use super::{
    Verdict, broken,
    model::{Model, Outcome, in_order},
};

const NAME: &str = "serializable";

/// Identifies a command by node, process start, and sequence number within that process.
pub(crate) type Origin = (u64, u64, u64);

/// A range to read.
#[derive(Clone, Debug)]
pub(crate) struct RangeRead {
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
    /// `None` for the newest.
    pub(crate) at: Option<Revision>,
    pub(crate) limit: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Serializable {
    pub(crate) model: Model,
    /// Results of committed commands without a response yet.
    outcomes: BTreeMap<Origin, (Revision, Outcome)>,
    rejected: BTreeSet<Origin>,
}

impl Serializable {
    /// A command on plain keys was committed, and brought the replayed state to `revision`.
    /// `events` returns the events of a revision in that state.
    pub(crate) fn committed(
        &mut self,
        origin: Option<Origin>,
        body: &command::Body,
        revision: Revision,
        events: impl FnOnce(Revision) -> Vec<Event>,
    ) -> Verdict {
        let before = self.model.revision();
        let Some(outcome) = self.model.execute(body) else {
            return Ok(());
        };
        let expected = self.model.revision();
        if expected != revision {
            return broken(
                NAME,
                format!("{body:?} moved revision {before} to {revision}, expected {expected}"),
            );
        }
        if expected > before {
            self.same_events(NAME, events(revision))?;
        }
        let Some(origin) = origin else { return Ok(()) };
        if self.rejected.contains(&origin) {
            return broken(NAME, format!("{origin:?} was applied after its rejection"));
        }
        self.outcomes.insert(origin, (revision, outcome));
        Ok(())
    }

    /// Checks the events of the newest revision.
    pub(crate) fn same_events(&self, checker: &'static str, mut events: Vec<Event>) -> Verdict {
        in_order(&mut events);
        let revision = self.model.revision();
        let expected = self.model.events_of(revision);
        if events == expected {
            return Ok(());
        }
        broken(
            checker,
            format!("revision {revision} has events {events:?}, expected {expected:?}"),
        )
    }

    /// Checks the response to a command. `reported` is `None` if it is not a plain-key response.
    pub(crate) fn responded(
        &mut self,
        origin: Origin,
        revision: Revision,
        reported: Option<Outcome>,
    ) -> Verdict {
        let known = self.outcomes.remove(&origin);
        let reported = reported.map(|reported| (revision, reported));
        if known == reported || (known.is_none() && matches!(reported, Some((_, Outcome::NoSpace))))
        {
            return Ok(());
        }
        broken(NAME, format!("got {reported:?}, expected {known:?}"))
    }

    /// A client is notified that a command has not been applied and never will be.
    pub(crate) fn rejected(&mut self, origin: Origin) -> Verdict {
        if self.outcomes.contains_key(&origin) {
            return broken(NAME, format!("{origin:?} was applied, but rejected"));
        }
        self.rejected.insert(origin);
        Ok(())
    }

    /// Checks the revision of an operation that was called when `floor` was the newest revision.
    pub(crate) fn in_real_time(&self, floor: Revision, revision: Revision) -> Verdict {
        if revision < floor {
            return broken(
                NAME,
                format!("response at revision {revision}, but {floor} existed before the call"),
            );
        }
        self.exists(revision)
    }

    /// Checks the revision of a read that may be stale.
    pub(crate) fn exists(&self, revision: Revision) -> Verdict {
        let newest = self.model.revision();
        if revision > newest {
            return broken(
                NAME,
                format!("response at revision {revision}, but the newest is {newest}"),
            );
        }
        Ok(())
    }

    /// Checks a range read that returned at `revision`. `compacted` is the newest compaction that
    /// had to be visible at the time of the call.
    pub(crate) fn read(
        &self,
        read: &RangeRead,
        revision: Revision,
        compacted: Revision,
        reported: &Result<Piece, RevisionError>,
    ) -> Verdict {
        let at = read.at.unwrap_or(revision);
        let error = match reported {
            Ok(piece) if piece.next.is_some() || at < compacted || at > revision => {
                let what =
                    format!("{read:?} at {revision} (compacted {compacted}) gave {reported:?}");
                return broken(NAME, what);
            }
            Ok(piece) => {
                let seen = self.model.seen(&read.start, &read.end, at, read.limit);
                if piece.records == seen.records && piece.count == seen.count {
                    return Ok(());
                }
                return broken(
                    NAME,
                    format!("{read:?} at {revision} returned {piece:?}, expected {seen:?}"),
                );
            }
            Err(error) => error,
        };
        let is_true = match *error {
            RevisionError::Compacted { asked, compacted } => {
                asked == at && asked < compacted && compacted <= self.model.compacted()
            }
            RevisionError::Future { asked, newest } => {
                asked == at && asked > newest && newest == revision
            }
        };
        if is_true {
            Ok(())
        } else {
            broken(NAME, format!("{read:?} at {revision} rejected: {error}"))
        }
    }

    /// Checks the sorted keys that were attached to a session at a revision.
    pub(crate) fn bound(
        &self,
        session: SessionId,
        revision: Revision,
        reported: &[Bytes],
    ) -> Verdict {
        let bound = self.model.bound(session, revision);
        if bound == reported {
            return Ok(());
        }
        broken(
            NAME,
            format!("{session} has keys {reported:?} at {revision}, expected {bound:?}"),
        )
    }

    /// Checks the result of compares at the revision of their response.
    pub(crate) fn compared(&self, compares: &[Compare], revision: Revision, held: bool) -> Verdict {
        if self.model.compare(compares, revision) == held {
            return Ok(());
        }
        broken(
            NAME,
            format!("{compares:?} at {revision} wrongly evaluated to {held}"),
        )
    }
}

#[cfg(test)]
mod tests {
    use conclave_core::keyspace::{
        Record,
        txn::{OperationReply, TxnReply},
    };
    use conclave_proto::internal::{Compact, DeleteRange, Put, command::Body, compare::Target};

    use super::*;

    fn put(key: &'static str, value: &'static str) -> Body {
        Body::Put(Put {
            key: key.into(),
            value: value.into(),
            ..Put::default()
        })
    }

    fn record(
        key: &'static str,
        value: &'static str,
        created: u64,
        at: u64,
        version: u64,
    ) -> Record {
        Record {
            key: key.into(),
            value: value.into(),
            create_revision: created,
            mod_revision: at,
            version,
            lease: None,
        }
    }

    fn made(record: Record, before: Option<Record>) -> Vec<Event> {
        vec![Event {
            key: record.key.clone(),
            revision: record.mod_revision,
            before,
            after: Some(record),
        }]
    }

    /// `a` is 1 at revision 2 and 2 at revision 3, and `b` is 1 at revision 4.
    fn history() -> Serializable {
        let mut checker = Serializable::default();
        let first = record("a", "1", 2, 2, 1);
        let second = record("a", "2", 2, 3, 2);
        let other = record("b", "1", 4, 4, 1);
        let steps = [
            (put("a", "1"), 2, made(first.clone(), None)),
            (put("a", "2"), 3, made(second, Some(first))),
            (put("b", "1"), 4, made(other, None)),
        ];
        for (body, revision, events) in steps {
            let origin = Some((1, 1, revision));
            checker
                .committed(origin, &body, revision, |_| events)
                .unwrap();
        }
        checker
    }

    fn range_at(at: Option<Revision>) -> RangeRead {
        RangeRead {
            start: "a".into(),
            end: Bytes::from_static(b"\0"),
            at,
            limit: 9,
        }
    }

    fn piece(records: Vec<Record>) -> Result<Piece, RevisionError> {
        Ok(Piece {
            count: records.len() as u64,
            records,
            ..Piece::default()
        })
    }

    #[test]
    fn finds_a_write_with_a_wrong_or_missing_effect() {
        let delete = Body::DeleteRange(DeleteRange {
            key: "a".into(),
            end: "c".into(),
            previous: false,
        });
        let gone = |key: &'static str, before| Event {
            key: key.into(),
            revision: 5,
            before: Some(before),
            after: None,
        };
        let one = gone("a", record("a", "2", 2, 3, 2));
        let all = vec![one.clone(), gone("b", record("b", "1", 4, 4, 1))];
        history().committed(None, &delete, 5, |_| all).unwrap();
        let verdict = history().committed(None, &delete, 5, |_| vec![one]);
        assert_eq!(verdict.unwrap_err().checker, "serializable");
        let verdict = history().committed(None, &delete, 4, |_| vec![]);
        assert!(verdict.is_err());
    }

    #[test]
    fn finds_a_response_that_does_not_match_the_applied_command() {
        let reported = || Some(Outcome::Operation(Ok(OperationReply::Put(None))));
        history().responded((1, 1, 3), 3, reported()).unwrap();
        assert!(history().responded((1, 1, 3), 4, reported()).is_err());
        assert!(
            history().responded((1, 1, 9), 4, reported()).is_err(),
            "never applied"
        );
        let mut twice = history();
        twice.responded((1, 1, 3), 3, reported()).unwrap();
        assert!(twice.responded((1, 1, 3), 3, reported()).is_err());
    }

    #[test]
    fn finds_a_rejected_command_that_was_applied() {
        let mut checker = history();
        assert!(checker.rejected((1, 1, 2)).is_err());
        checker.rejected((1, 1, 9)).unwrap();
        let events = made(record("c", "1", 5, 5, 1), None);
        let verdict = checker.committed(Some((1, 1, 9)), &put("c", "1"), 5, |_| events);
        assert!(verdict.is_err());
    }

    #[test]
    fn finds_a_read_with_wrong_records() {
        let checker = history();
        let old = vec![record("a", "1", 2, 2, 1)];
        checker
            .read(&range_at(Some(2)), 4, 0, &piece(old.clone()))
            .unwrap();
        checker
            .read(&range_at(None), 2, 0, &piece(old.clone()))
            .unwrap();
        assert!(
            checker
                .read(&range_at(None), 4, 0, &piece(old.clone()))
                .is_err()
        );
        assert!(checker.read(&range_at(Some(2)), 4, 3, &piece(old)).is_err());
    }

    #[test]
    fn finds_a_read_at_a_revision_before_its_call_or_in_the_future() {
        let checker = history();
        checker.in_real_time(3, 4).unwrap();
        assert!(checker.in_real_time(4, 3).is_err());
        assert!(checker.in_real_time(4, 5).is_err());
        checker.exists(1).unwrap();
    }

    #[test]
    fn finds_a_wrongly_rejected_read() {
        let mut checker = history();
        let gone = |asked, compacted| Err(RevisionError::Compacted { asked, compacted });
        assert!(checker.read(&range_at(Some(2)), 4, 0, &gone(2, 3)).is_err());
        let compact = Body::Compact(Compact { revision: 3 });
        checker.committed(None, &compact, 4, |_| vec![]).unwrap();
        checker.read(&range_at(Some(2)), 4, 0, &gone(2, 3)).unwrap();
        let future = |newest| Err(RevisionError::Future { asked: 9, newest });
        checker.read(&range_at(Some(9)), 4, 0, &future(4)).unwrap();
        assert!(checker.read(&range_at(Some(9)), 4, 0, &future(3)).is_err());
    }

    #[test]
    fn finds_a_compare_with_a_wrong_result() {
        let compare = Compare {
            key: "a".into(),
            target: Some(Target::Value("2".into())),
            ..Compare::default()
        };
        let compares = [compare];
        history().compared(&compares, 3, true).unwrap();
        assert!(history().compared(&compares, 2, true).is_err());
    }

    #[test]
    fn accepts_a_read_only_transaction_without_a_new_revision() {
        let body = Body::Txn(conclave_proto::internal::Txn::default());
        let mut checker = history();
        checker
            .committed(Some((1, 1, 9)), &body, 4, |_| vec![])
            .unwrap();
        let reply = TxnReply {
            succeeded: true,
            results: vec![],
        };
        let reported = Some(Outcome::Txn(Ok(reply)));
        checker.responded((1, 1, 9), 4, reported).unwrap();
    }
}
