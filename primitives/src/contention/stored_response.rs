//! The stored form of responses, which lets a retried request get its original response. It is
//! compact because every node stores the responses of all sessions.

use conclave_core::{ids::SessionId, system::ForcedRelease};
use conclave_proto::internal::{
    self,
    kept_answer::{
        Contention as Kept, Granted, NotHolder, PlaceLost, Refusal, place_lost::Loss,
        refusal::Refusal as Kind,
    },
};

use super::{LossReason, Rejection, Reply, slots::INVALID_JOINS};
use crate::{
    described::{END_REASONS, code, decoded},
    name::INVALID,
};

/// Converts a response into its stored form.
pub(super) fn keep(response: Result<&Reply, &Rejection>) -> Kept {
    match response {
        Ok(reply) => keep_reply(reply),
        Err(rejection) => Kept::Refused(refusal(rejection)),
    }
}

fn refusal(rejection: &Rejection) -> Refusal {
    Refusal {
        refusal: Some(kind_of(rejection)),
    }
}

fn keep_reply(reply: &Reply) -> Kept {
    match reply {
        Reply::Granted { key, token } => Kept::Granted(Granted {
            key: key.clone(),
            token: *token,
        }),
        Reply::Released => Kept::Released(true),
        Reply::ReleasedAfterLoss => Kept::Released(false),
        Reply::Stopped(rejection) => Kept::Stopped(refusal(rejection)),
        Reply::Downgraded => Kept::Downgraded(true),
        Reply::Cancelled => Kept::Cancelled(true),
        Reply::Proclaimed => Kept::Proclaimed(true),
        Reply::Resigned => Kept::Resigned(true),
        Reply::Joined => Kept::Joined(true),
        Reply::Left => Kept::Left(true),
        Reply::ForceReleased(_) => unreachable!("a forced release has no request ID"),
        Reply::Transferring(_) => unreachable!("a transfer has no request ID"),
    }
}

fn kind_of(rejection: &Rejection) -> Kind {
    match rejection {
        Rejection::Invalid(invalid) => Kind::Invalid(code(&INVALID, invalid)),
        Rejection::SessionEnded(reason) => Kind::SessionEnded(code(&END_REASONS, reason)),
        Rejection::Held => Kind::Held(true),
        Rejection::WaitTimedOut => Kind::WaitTimedOut(true),
        Rejection::Cancelled => Kind::Withdrawn(true),
        Rejection::PlaceLost(reason) => Kind::PlaceLost(PlaceLost {
            loss: Some(match reason {
                LossReason::SessionEnded(reason) => Loss::SessionEnded(code(&END_REASONS, reason)),
                LossReason::Forced(reason) => Loss::Forced(reason.clone()),
                LossReason::KeyDeleted => Loss::KeyDeleted(true),
            }),
        }),
        Rejection::AlreadyContending { token } => Kind::AlreadyContending(*token),
        Rejection::NotHolder { forced } => Kind::NotHolder(NotHolder {
            forced: forced.as_ref().map(forced_record),
        }),
        Rejection::NotHeld => Kind::NotHeld(true),
        Rejection::TooManyHolds => Kind::TooManyHolds(true),
        Rejection::TooManyRequests => Kind::TooManyRequests(true),
        Rejection::TooManyLocks => Kind::TooManyLocks(true),
        Rejection::TooManyShared => Kind::TooManyShared(true),
        Rejection::NotExclusive => Kind::NotExclusive(true),
        Rejection::TooManyCandidates => Kind::TooManyCandidates(true),
        Rejection::InvalidJoin(invalid) => Kind::InvalidJoin(code(&INVALID_JOINS, invalid)),
        Rejection::OtherCount(count) => Kind::OtherCount(*count),
        Rejection::NoTransfer(_) => unreachable!("transfers and drains have no request ID"),
    }
}

/// The inverse of [`keep`]; `None` for a value that it cannot have produced.
pub(super) fn recall(kept: Kept) -> Option<Result<Reply, Rejection>> {
    let reply = match kept {
        Kept::Granted(Granted { key, token }) => Reply::Granted { key, token },
        Kept::Released(true) => Reply::Released,
        Kept::Released(false) => Reply::ReleasedAfterLoss,
        Kept::Stopped(stored) => Reply::Stopped(rejection_of(stored.refusal?)?.into()),
        Kept::Downgraded(_) => Reply::Downgraded,
        Kept::Cancelled(_) => Reply::Cancelled,
        Kept::Proclaimed(_) => Reply::Proclaimed,
        Kept::Resigned(_) => Reply::Resigned,
        Kept::Joined(_) => Reply::Joined,
        Kept::Left(_) => Reply::Left,
        Kept::Refused(stored) => return rejection_of(stored.refusal?).map(Err),
    };
    Some(Ok(reply))
}

fn rejection_of(kind: Kind) -> Option<Rejection> {
    let rejection = match kind {
        Kind::TooManyCandidates(_) => Rejection::TooManyCandidates,
        Kind::InvalidJoin(code) => Rejection::InvalidJoin(decoded(&INVALID_JOINS, code)?),
        Kind::OtherCount(count) => Rejection::OtherCount(count),
        Kind::Invalid(code) => Rejection::Invalid(decoded(&INVALID, code)?),
        Kind::SessionEnded(code) => Rejection::SessionEnded(decoded(&END_REASONS, code)?),
        Kind::Held(_) => Rejection::Held,
        Kind::WaitTimedOut(_) => Rejection::WaitTimedOut,
        Kind::Withdrawn(_) => Rejection::Cancelled,
        Kind::PlaceLost(lost) => Rejection::PlaceLost(match lost.loss? {
            Loss::SessionEnded(code) => LossReason::SessionEnded(decoded(&END_REASONS, code)?),
            Loss::Forced(reason) => LossReason::Forced(reason),
            Loss::KeyDeleted(_) => LossReason::KeyDeleted,
        }),
        Kind::AlreadyContending(token) => Rejection::AlreadyContending { token },
        Kind::NotHolder(NotHolder { forced }) => Rejection::NotHolder {
            forced: forced.map(forced_release),
        },
        Kind::NotHeld(_) => Rejection::NotHeld,
        Kind::TooManyHolds(_) => Rejection::TooManyHolds,
        Kind::TooManyRequests(_) => Rejection::TooManyRequests,
        Kind::TooManyLocks(_) => Rejection::TooManyLocks,
        Kind::TooManyShared(_) => Rejection::TooManyShared,
        Kind::NotExclusive(_) => Rejection::NotExclusive,
    };
    Some(rejection)
}

fn forced_record(release: &ForcedRelease) -> internal::ForcedRelease {
    let ForcedRelease {
        session,
        token,
        lock,
        owner,
        reason,
    } = release;
    internal::ForcedRelease {
        session_id: session.0,
        token: *token,
        lock: lock.clone(),
        owner: owner.clone(),
        reason: reason.clone(),
    }
}

fn forced_release(record: internal::ForcedRelease) -> ForcedRelease {
    let internal::ForcedRelease {
        session_id,
        token,
        lock,
        owner,
        reason,
    } = record;
    ForcedRelease {
        session: SessionId(session_id),
        token,
        lock,
        owner,
        reason,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn stored_responses_round_trip() {
        let forced = ForcedRelease {
            session: SessionId(7),
            token: 9,
            lock: "deploy".to_owned(),
            owner: "o".to_owned(),
            reason: "stuck".to_owned(),
        };
        let key = Bytes::from_static(b"deploy/7");
        let mut responses = vec![
            Ok(Reply::Granted { key, token: 3 }),
            Ok(Reply::Released),
            Ok(Reply::ReleasedAfterLoss),
            Ok(Reply::Stopped(Rejection::NotHolder { forced: None }.into())),
            Ok(Reply::Downgraded),
            Ok(Reply::Cancelled),
            Ok(Reply::Proclaimed),
            Ok(Reply::Resigned),
            Err(Rejection::Held),
            Err(Rejection::WaitTimedOut),
            Err(Rejection::Cancelled),
            Err(Rejection::PlaceLost(LossReason::KeyDeleted)),
            Err(Rejection::PlaceLost(LossReason::Forced("x".to_owned()))),
            Err(Rejection::AlreadyContending { token: 5 }),
            Err(Rejection::NotHolder { forced: None }),
            Err(Rejection::NotHolder {
                forced: Some(forced),
            }),
            Err(Rejection::NotHeld),
            Err(Rejection::TooManyHolds),
            Err(Rejection::TooManyRequests),
            Err(Rejection::TooManyLocks),
            Err(Rejection::TooManyShared),
            Err(Rejection::NotExclusive),
        ];
        responses.extend(INVALID.map(|invalid| Err(Rejection::Invalid(invalid))));
        responses.extend(END_REASONS.map(|end| Err(Rejection::SessionEnded(end))));
        let lost = |end| Err(Rejection::PlaceLost(LossReason::SessionEnded(end)));
        responses.extend(END_REASONS.map(lost));
        responses.extend([Reply::Joined, Reply::Left].map(Ok));
        responses.extend([Rejection::TooManyCandidates, Rejection::OtherCount(8)].map(Err));
        responses.extend(INVALID_JOINS.map(|invalid| Err(invalid.into())));
        for response in responses {
            assert_eq!(recall(keep(response.as_ref())), Some(response));
        }
    }
}
