//! Converts `core` and `primitives` types to native API messages.

use conclave_core::{
    ids::SessionId,
    session::ADDRESS_KEY,
    session::{EndReason, SessionInfo},
    system::ForcedRelease,
};
use conclave_primitives::{
    contention::{self, Mode, Standing},
    queue::ClaimEnd,
};
use conclave_proto::{internal::JobClaim, v1};

use crate::node::{context::ServiceContext, replicated::inspect_local, status::ApiError};

/// Describes sessions that a query has just listed.
pub(crate) async fn session_infos(
    context: &ServiceContext,
    sessions: Vec<(SessionId, SessionInfo)>,
    log_time_ms: u64,
) -> Result<Vec<v1::SessionInfo>, ApiError> {
    let ids = Vec::from_iter(sessions.iter().map(|(id, _)| *id));
    let users = inspect_local(context, |_, view| {
        let user = |id| view.sessions.get(id)?.owner.clone();
        Ok(Vec::from_iter(ids.into_iter().map(user)))
    });
    let sessions = sessions.into_iter().zip(users.await?);
    let info =
        |((id, mut session), user): ((SessionId, SessionInfo), Option<String>)| v1::SessionInfo {
            session_id: id.0,
            name: session.name,
            address: session.metadata.remove(ADDRESS_KEY).unwrap_or_default(),
            user: user.unwrap_or_default(),
            metadata: session.metadata.into_iter().collect(),
            ttl_ms: session.ttl_ms,
            opened_revision: session.opened_revision,
            age_ms: log_time_ms.saturating_sub(session.opened_at),
            keys: session.keys as u64,
        };
    Ok(sessions.map(info).collect())
}

pub(crate) fn grant(grant: contention::Grant) -> v1::Grant {
    v1::Grant {
        lock: grant.lock,
        owner: grant.owner,
        key: grant.key,
        token: grant.token,
        candidate: grant.is_candidate,
        entries: Vec::new(),
        other_locks: grant.other_locks,
        shared: grant.is_shared,
    }
}

pub(crate) fn held(held: contention::Held) -> v1::Grant {
    v1::Grant {
        entries: held.holds,
        ..grant(held.grant)
    }
}

pub(crate) fn place(waiting: contention::Waiting) -> v1::Place {
    v1::Place {
        contends: Some(grant(waiting.contends)),
        request: waiting.request,
    }
}

pub(crate) fn grant_lost(lost: contention::Grant, reason: contention::LossReason) -> v1::GrantLost {
    let (reason, detail) = match reason {
        contention::LossReason::SessionEnded(end) => (end_reason(end), String::new()),
        contention::LossReason::Forced(detail) => (v1::LossReason::Forced, detail),
        contention::LossReason::KeyDeleted => (v1::LossReason::KeyDeleted, String::new()),
    };
    v1::GrantLost {
        grant: Some(grant(lost)),
        reason: reason.into(),
        detail,
    }
}

/// Reports an earlier forced release. The key is not stored; lock, owner and token identify it.
pub(crate) fn forced(record: ForcedRelease) -> v1::GrantLost {
    let ForcedRelease {
        session: _,
        token,
        lock,
        owner,
        reason,
    } = record;
    v1::GrantLost {
        grant: Some(v1::Grant {
            lock,
            owner,
            token,
            ..v1::Grant::default()
        }),
        reason: v1::LossReason::Forced.into(),
        detail: reason,
    }
}

pub(crate) fn end_reason(end: EndReason) -> v1::LossReason {
    match end {
        EndReason::Expired => v1::LossReason::SessionExpired,
        EndReason::Closed => v1::LossReason::SessionClosed,
        EndReason::Revoked => v1::LossReason::Revoked,
        EndReason::Unknown => v1::LossReason::Unspecified,
    }
}

pub(crate) fn contender(contender: contention::Contender) -> v1::Contender {
    let blocks_as = |standing| contender.place == 0 && contender.standing == standing;
    let (reserved, lost) = (blocks_as(Standing::Waits), blocks_as(Standing::Lost));
    v1::Contender {
        key: contender.key,
        session_id: contender.session.map_or(0, |session| session.0),
        session_name: contender.session_name,
        owner: contender.owner,
        token: contender.token,
        since_ms: contender.since_ms,
        place: contender.place as u64,
        delay_left_ms: contender.delay_left_ms,
        entries: contender.holds as u64,
        candidate: contender.is_candidate,
        shared: contender.mode.is_shared(),
        permits: contender.mode.permits(),
        limit: match contender.mode {
            Mode::Semaphore { limit, .. } => limit,
            Mode::Exclusive | Mode::Shared => 0,
        },
        reserved,
        lost,
        ..v1::Contender::default()
    }
}

/// Converts the result of `Query::GrantsOf`.
pub(crate) fn attached(details: contention::Details) -> Result<v1::SessionAttached, ApiError> {
    let contention::QueryResult::Grants {
        grants,
        waiting,
        forced: released,
    } = details.result
    else {
        return Err(ApiError::Internal("session grants"));
    };
    Ok(v1::SessionAttached {
        grants: grants.into_iter().map(held).collect(),
        forced: released.into_iter().map(forced).collect(),
        places: waiting.into_iter().map(place).collect(),
        step_downs: details.step_downs.into_iter().map(step_down).collect(),
        claims: details.claims.0.into_iter().map(claim).collect(),
        claims_up_to: details.claims.1,
    })
}

fn claim(JobClaim { number, token, .. }: JobClaim) -> v1::SessionClaim {
    v1::SessionClaim { number, token }
}

pub(crate) fn claim_ended(ended: JobClaim, end: ClaimEnd) -> v1::ClaimEnded {
    use v1::claim_ended::Reason;
    let reason = match end {
        ClaimEnd::Cancelled => Reason::Cancelled,
        ClaimEnd::TimedOut => Reason::TimedOut,
        ClaimEnd::Done => Reason::Done,
        _ => Reason::Ended,
    };
    v1::ClaimEnded {
        claim: Some(claim(ended)),
        reason: reason.into(),
    }
}

pub(crate) fn lock((lock, at_least_left_ms): (contention::LockInfo, Option<u64>)) -> v1::LockInfo {
    v1::LockInfo {
        at_least_left_ms,
        name: lock.name,
        holder: Some(contender(lock.holder)),
        waiters: lock.waiters.into_iter().map(contender).collect(),
        waiters_total: lock.waiters_total as u64,
        other_holders: lock.other_holders.into_iter().map(contender).collect(),
        other_holders_total: lock.other_holders_total as u64,
    }
}

pub(crate) fn deadlock(waits: Vec<contention::DeadlockWait>) -> v1::Deadlock {
    let waits = waits.into_iter().map(|wait| v1::DeadlockWait {
        lock: wait.lock,
        waiter: Some(contender(wait.waiter)),
        blocker: Some(contender(wait.blocker)),
    });
    v1::Deadlock {
        waits: waits.collect(),
    }
}

pub(crate) fn leader(leader: contention::Leader) -> v1::Leader {
    v1::Leader {
        key: leader.key,
        term: leader.term,
        value: leader.value,
        proclaimed_revision: leader.proclaimed,
        session_id: leader.session.map_or(0, |session| session.0),
        owner: leader.owner,
    }
}

pub(crate) fn step_down(request: contention::StepDown) -> v1::StepDown {
    v1::StepDown {
        name: request.name,
        token: request.token,
        within_ms: request.within_ms,
    }
}

/// The other arguments are the elections' [details](contention::Details).
pub(crate) fn elections(
    elections: Vec<contention::ElectionInfo>,
    candidacies: Vec<contention::Candidacy>,
    step_downs: Vec<contention::StepDown>,
) -> Vec<v1::ElectionInfo> {
    let mut candidacies = candidacies.into_iter();
    let mut step_downs = step_downs.into_iter().peekable();
    let elections = elections.into_iter().map(|election| {
        let candidates = election.candidates.into_iter().zip(&mut candidacies);
        v1::ElectionInfo {
            step_down: step_downs
                .next_if(|it| it.name == election.name)
                .map(step_down),
            name: election.name,
            leader: election.leader.map(leader),
            candidates: candidates.map(candidate).collect(),
            candidates_total: election.candidates_total as u64,
        }
    });
    elections.collect()
}

fn candidate((listed, candidacy): (contention::Contender, contention::Candidacy)) -> v1::Contender {
    v1::Contender {
        value: candidacy.value,
        priority: candidacy.priority,
        preempt_after_ms: candidacy.preempt_after_ms,
        chosen: candidacy.is_chosen,
        benched_ms: candidacy.bench.left_ms,
        bench_reason: candidacy.bench.reason,
        ..contender(listed)
    }
}
