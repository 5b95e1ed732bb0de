//! Reports the guarded calls of a replayed entry to their checker.

use conclave_core::{
    ids::Revision,
    keyspace::{KeyRange, Keyspace},
    replica::{Answer, AnswerBody},
};
use conclave_primitives::{Coordinator, coordinator::Rejection};
use conclave_proto::internal::Guard;

use crate::checkers::{
    Verdict,
    guarded::{Contender, decided},
};

/// Checks a guarded call, each of which creates a revision if it is accepted.
pub(super) fn check(keyspace: &Keyspace, guard: &Guard, response: &Answer<Coordinator>) -> Verdict {
    let is_accepted = match &response.body {
        AnswerBody::Machine(Ok(_)) | AnswerBody::Operation(Ok(_)) => true,
        AnswerBody::Machine(Err(Rejection::Contention(_))) => false,
        _ => return Ok(()),
    };
    let revision = response.revision - u64::from(is_accepted);
    if keyspace.check_readable(revision).is_err() {
        return Ok(());
    }
    let keys = contenders(keyspace, &guard.name, Some(revision));
    decided(guard.token, is_accepted, &keys)
}

pub(super) fn contenders(keyspace: &Keyspace, lock: &str, at: Option<Revision>) -> Vec<Contender> {
    let range = KeyRange::prefix(format!("{lock}/").as_bytes());
    let keys = keyspace.range(&range, at).map(|record| Contender {
        token: record.create_revision,
        has_session: record.lease.is_some(),
    });
    keys.collect()
}
