//! The workloads of priorities, transfers and slots, and what their clients share.
//!
//! [`candidate`] and [`etcd`] contend in one election, [`member`] serves slots, and [`dispatcher`]
//! transfers and force-releases. [`instance`] and [`mover`] do the same with silent event streams and
//! crash loops.

pub(crate) mod candidate;
pub(crate) mod dispatcher;
pub(crate) mod etcd;
pub(crate) mod instance;
pub(crate) mod member;
pub(crate) mod mover;

use bytes::Bytes;
use conclave_client::requests::Outcome;
use conclave_core::{
    ids::{Attachment, SessionId},
    replica::{Answer, AnswerBody},
};
use conclave_primitives::{
    Coordinator,
    contention::{self, Rejection},
    coordinator,
};

use crate::sim::{
    context::{CallBody, CallInfo, Reply, SimContext},
    link::{FinalRejection, NO_SPACE_BACKOFF_US, has_no_space, outcome},
    tally::Fault,
    workloads::pace::Pace,
};

pub(crate) const ELECTION: &str = "ranked";
pub(crate) const SLOTS: &str = "shards";
pub(crate) const TTL_MS: u64 = 1_500;
/// How long after a renewing call a client trusts its session. Clocks drift by at most 5 %.
const TRUSTED_US: u64 = TTL_MS * 900;

/// The index in the name or key of a slot; 0 for anything else.
pub(crate) fn index_of(name: &[u8]) -> u32 {
    let rest = name.strip_prefix(SLOTS.as_bytes()).unwrap_or_default();
    let digits = rest.split(|byte| *byte == b'/').nth(1).unwrap_or_default();
    String::from_utf8_lossy(digits).parse().unwrap_or(0)
}

/// The value of a session's candidate.
fn value_of(session: i64) -> Bytes {
    format!("{session:x}").into()
}

/// How a call ended, if the cluster responded.
#[derive(Debug)]
enum End {
    Opened(i64),
    Succeeded(contention::Reply),
    Rejected(Rejection),
    /// The quota is used up, or the upgrade unfinished.
    Unavailable,
    Other(Box<Answer<Coordinator>>),
}

/// Classifies a reply, and schedules the next call.
fn end_of(pace: &mut Pace<()>, reply: Reply, context: &mut SimContext) -> Option<End> {
    let is_full = has_no_space(&reply);
    let end = match outcome(reply) {
        (Outcome::Answered(response), _) => match response.body {
            AnswerBody::SessionOpened { session, .. } => End::Opened(session.0),
            AnswerBody::Machine(Ok(coordinator::Reply::Contention(it))) => End::Succeeded(it),
            _ => End::Other(Box::new(response)),
        },
        (
            Outcome::Refused(FinalRejection::Rejected(coordinator::Rejection::Contention(why))),
            _,
        ) => End::Rejected(why),
        (Outcome::Refused(_), _) => End::Unavailable,
        _ if is_full => End::Unavailable,
        (_, hint) => {
            pace.failed(hint, context);
            return None;
        }
    };
    pace.link.served(context);
    let idle_us = match end {
        End::Unavailable => NO_SPACE_BACKOFF_US,
        _ => context.rng.skewed(40_000),
    };
    pace.idle(idle_us, context);
    Some(end)
}

/// Sends a call with a timeout that leaves time to renew the session elsewhere.
fn call(pace: &mut Pace<()>, body: CallBody, about: CallInfo, context: &mut SimContext) {
    let timeout_us = context.rng.between(100_000, 500_000);
    pace.call_for(timeout_us, body, about, (), context);
}

fn renew(pace: &mut Pace<()>, session: i64, context: &mut SimContext) {
    let body = CallBody::Renew(Attachment::present(SessionId(session)));
    call(pace, body, CallInfo::Renew { session }, context);
}

/// Whether the client crashes now, and leaves its session to expire.
fn crashes(context: &mut SimContext) -> bool {
    let crashes = context.faults_active() && context.rng.chance(5_000);
    if crashes {
        context.tally.fault(Fault::ClientDeath);
    }
    crashes
}
