//! Tells sessions about their claims: an event when one ends, and a list in case that is missed.

use conclave_core::{
    ids::{Revision, SessionId},
    keyspace::{Change, Record},
    machine::View,
    planted,
};
use conclave_proto::internal::{JobClaim, job_state::State};

use super::{Event, Note, TIMED_OUT, stored};

/// Why a claim has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimEnd {
    /// The job was deleted.
    Cancelled,
    /// The attempt timed out.
    TimedOut,
    /// The job was completed.
    Done,
    /// It expired, or was revoked, failed or released.
    Other,
}

/// The event for a session, if this change ends one of its claims.
#[inline]
pub(super) fn of_change(
    change: &Change,
    note: &Note,
    sender: Option<SessionId>,
) -> Option<(SessionId, Event)> {
    let before = change.before.as_ref()?;
    let reporter = sender.filter(|_| matches!(note, Note::Reported));
    let session = before.lease.filter(|it| Some(*it) != reporter)?;
    let claim = claim_of(before)?;
    let after = change.after.as_ref().map(stored::state);
    let end = match (after.as_ref().map(|it| (it.state, &it.error)), note) {
        (Some((Some(State::Claimed(_)), _)), _) => return None,
        (None, Note::Reported) | (Some((Some(State::DoneUntilMs(_)), _)), _) => ClaimEnd::Done,
        (None, _) => ClaimEnd::Cancelled,
        (Some((_, error)), Note::TimedOut) if error == TIMED_OUT => ClaimEnd::TimedOut,
        (Some(_), _) => ClaimEnd::Other,
    };
    let is_silent = end == ClaimEnd::Other && planted!(EndAClaimSilently);
    (!is_silent).then_some((session, Event::ClaimEnded(claim, end)))
}

/// The claims of a session, and the revision as of which it has them.
pub(crate) fn claims_of(view: View<'_>, session: SessionId) -> (Vec<JobClaim>, Revision) {
    let claims = view.records.of_session(session).filter_map(claim_of);
    (claims.collect(), view.keyspace.revision())
}

/// `None` if the record is not the state of a claimed job.
fn claim_of(record: &Record) -> Option<JobClaim> {
    let is_state = record.key.starts_with(stored::STATES);
    let State::Claimed(claimed) = is_state.then(|| stored::state(record))?.state? else {
        return None;
    };
    Some(JobClaim {
        number: stored::number(&record.key),
        token: claimed.token,
        ..JobClaim::default()
    })
}
