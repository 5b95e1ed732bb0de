//! `Election.Transfer`: starts a transfer, and waits for the next leader.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use conclave_core::{ids::Revision, limits, replica::Failure};
use conclave_primitives::{
    contention::{self, Command, Rejection},
    coordinator::{self, Reply},
};
use conclave_proto::{internal::ElectTransfer, v1};
use futures_util::StreamExt as _;
use tokio::time::timeout;

use super::{UNEXPECTED_RESPONSE, page};
use crate::{
    api::native::{slots, validate},
    node::{
        context::ServiceContext,
        observe::observe,
        replicated::{Header, run},
        status::{ApiError, Invalid},
    },
};

/// The interval at which a lock-delay or a free slot is checked. If nobody is left to take over, no
/// leader changes, and observers learn nothing.
const DELAY_CHECK: Duration = Duration::from_millis(500);

pub(super) async fn transfer(
    context: &Arc<ServiceContext>,
    request: v1::TransferRequest,
) -> Result<v1::TransferResponse, ApiError> {
    let v1::TransferRequest {
        name,
        term,
        to,
        within_ms,
    } = request;
    validate::lock_name(&name)?;
    to.iter().try_for_each(|it| validate::election_value(it))?;
    let within_ms = within_ms.unwrap_or(limits::TRANSFER_WITHIN_MS_DEFAULT);
    if within_ms > limits::TRANSFER_WITHIN_MS_MAX {
        return Err(Invalid::Argument("within_ms: must be at most 24 hours").into());
    }
    // A caller that may not read the outcome must not start anything.
    let (_, before) = read(context, &name).await?;
    let command = ElectTransfer {
        name: name.clone(),
        token: term,
        to: to.clone(),
        within_ms,
    };
    let (ends, successor) = match run(context, Command::ElectTransfer(command)).await {
        Ok((_, Reply::Contention(contention::Reply::Transferring(it)))) => {
            (it.ends, Some(it.successor))
        }
        Ok(_) => return Err(UNEXPECTED_RESPONSE),
        Err(error) if is_over(&error) && before.leader.is_none_or(|it| it.term >= term) => {
            (Some(term), None)
        }
        Err(error) => return Err(error),
    };
    let (header, election) = await_next_term(context, &name, ends).await?;
    if !is_wanted(&election, to, successor) {
        return Err(ApiError::TransferFailed("another candidate leads instead"));
    }
    let leader = election.leader;
    Ok(v1::TransferResponse { header, leader })
}

fn is_over(error: &ApiError) -> bool {
    matches!(
        error,
        ApiError::Rejected(coordinator::Rejection::Contention(
            Rejection::NotHolder { .. }
        ))
    )
}

/// The successor's key is not known to a retry that arrives after the term.
fn is_wanted(election: &v1::ElectionInfo, to: Option<Bytes>, successor: Option<Bytes>) -> bool {
    let (Some(leader), Some(listed)) = (&election.leader, election.candidates.first()) else {
        return false;
    };
    match (successor, to) {
        (Some(key), _) => leader.key == key,
        (None, Some(value)) => leader.value == value,
        // Without a named successor, the leader must be a chosen one, and not the former leader, which
        // may have campaigned again. An etcd client's key has no such mark.
        (None, None) => listed.chosen || !listed.candidate,
    }
}

/// Waits for a leader of another term than `ends`. Fails if there will be none.
async fn await_next_term(
    context: &Arc<ServiceContext>,
    name: &str,
    ends: Option<Revision>,
) -> Result<(Header, v1::ElectionInfo), ApiError> {
    let mut changes = pin!(observe(context, name, 0, true).await?);
    loop {
        let (header, election) = read(context, name).await?;
        let is_delayed = match election.candidates.first() {
            Some(head) => head.delay_left_ms.is_some(),
            None => slots::will_be_granted(context, name).await?,
        };
        match &election.leader {
            Some(leader) if Some(leader.term) != ends => return Ok((header, election)),
            Some(_) if election.step_down.is_none() => {
                return Err(ApiError::TransferFailed("the leader's key was overwritten"));
            }
            Some(_) => drop(changes.next().await.ok_or(Failure::ShuttingDown)??),
            None if is_delayed => {
                if let Ok(change) = timeout(DELAY_CHECK, changes.next()).await {
                    change.ok_or(Failure::ShuttingDown)??;
                }
            }
            None => return Err(ApiError::TransferFailed("no candidate has taken over")),
        }
    }
}

async fn read(
    context: &ServiceContext,
    name: &str,
) -> Result<(Header, v1::ElectionInfo), ApiError> {
    let (header, mut found, _) = page(context, Some(name.to_owned()), String::new(), 0).await?;
    Ok((header, found.pop().unwrap_or_default()))
}
