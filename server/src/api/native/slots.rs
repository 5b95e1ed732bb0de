//! `conclave.v1.Slots`.

use std::{pin::pin, sync::Arc, time::Duration};

use conclave_core::replica::Failure;
use conclave_primitives::{
    contention::{
        self, Command,
        slots::{Blocked, Member, Page, Query, validate_join},
    },
    coordinator::{self, QueryResult, Rejection, Reply},
};
use conclave_proto::{
    internal::{SlotsDrain, SlotsJoin, SlotsLeave},
    v1::{self, slots_server::Slots},
};
use futures_util::StreamExt as _;
use tokio::time::timeout;

use crate::{
    api::native::{dispatch::service, validate},
    node::{
        caller,
        context::ServiceContext,
        observe::observe,
        replicated::{Header, REQUEST_ID_REUSED, filled_page, query, run},
        status::ApiError,
    },
};

/// The interval at which a drain checks whether it was resumed, since that changes no leader. Each
/// check is a read, and only an operator waits for it.
const RESUME_CHECK: Duration = Duration::from_secs(1);

service! {
    SlotsService: Slots {
        join(JoinSlotsRequest) -> JoinSlotsResponse: SlotsJoin,
        leave(LeaveSlotsRequest) -> LeaveSlotsResponse: SlotsLeave,
        list(ListSlotsRequest) -> ListSlotsResponse: SlotsList,
        drain(DrainSlotsRequest) -> DrainSlotsResponse: SlotsDrain,
    }
}

pub(crate) async fn join(
    context: &ServiceContext,
    request: v1::JoinSlotsRequest,
) -> Result<v1::JoinSlotsResponse, ApiError> {
    validate_join(&request.name, request.count, &request.value)
        .map_err(|error| ApiError::Rejected(Rejection::Contention(error)))?;
    validate::contender(&request.name, request.session_id, &request.owner)?;
    let command = Command::SlotsJoin(SlotsJoin {
        name: request.name,
        session_id: request.session_id,
        owner: request.owner,
        request: Some(validate::number(request.number)?),
        count: request.count,
        value: request.value,
    });
    match run(context, command).await? {
        (header, Reply::Contention(contention::Reply::Joined)) => {
            Ok(v1::JoinSlotsResponse { header })
        }
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

pub(crate) async fn leave(
    context: &ServiceContext,
    request: v1::LeaveSlotsRequest,
) -> Result<v1::LeaveSlotsResponse, ApiError> {
    validate::contender(&request.name, request.session_id, &request.owner)?;
    let command = Command::SlotsLeave(SlotsLeave {
        name: request.name,
        session_id: request.session_id,
        owner: request.owner,
        request: Some(validate::number(request.number)?),
        drain: request.drain,
    });
    match run(context, command).await? {
        (header, Reply::Contention(contention::Reply::Left)) => {
            Ok(v1::LeaveSlotsResponse { header })
        }
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

async fn drain(
    context: &Arc<ServiceContext>,
    request: v1::DrainSlotsRequest,
) -> Result<v1::DrainSlotsResponse, ApiError> {
    let v1::DrainSlotsRequest {
        name,
        value,
        resume,
    } = request;
    validate::lock_name(&name)?;
    validate::election_value(&value)?;
    let command = SlotsDrain {
        name: name.clone(),
        value: value.clone(),
        resume,
    };
    let (mut header, _) = run(context, Command::SlotsDrain(command)).await?;
    if !resume {
        // Wait as the member: the caller learns only that its own command has taken effect, so it needs
        // no permission to read.
        header = caller::as_member(await_drained(context, &name, &value)).await?;
    }
    Ok(v1::DrainSlotsResponse { header })
}

/// Waits until no member with this value owns a slot.
async fn await_drained(
    context: &Arc<ServiceContext>,
    name: &str,
    value: &[u8],
) -> Result<Header, ApiError> {
    loop {
        let (header, page) = named(context, name).await?;
        let mut members = page.members.into_iter().filter(|it| it.value == value);
        let Some((index, owner)) = members.find_map(|it| Some((*it.slots.last()?, it))) else {
            return Ok(header);
        };
        if !owner.is_drained {
            return Err(ApiError::TransferFailed("the instance was resumed"));
        }
        let mut changes = pin!(observe(context, &format!("{name}/{index}"), 0, true).await?);
        while let Ok(change) = timeout(RESUME_CHECK, changes.next()).await {
            let leader = change.ok_or(Failure::ShuttingDown)??.leader;
            if leader.is_none_or(|it| it.session != Some(owner.session) || it.owner != owner.owner)
            {
                break;
            }
        }
    }
}

/// Whether this election is a slot that some member can take. A caller may have permissions for
/// that election alone.
pub(super) async fn will_be_granted(
    context: &ServiceContext,
    election: &str,
) -> Result<bool, ApiError> {
    let Some((name, index)) = election.rsplit_once('/') else {
        return Ok(false);
    };
    let (_, page) = caller::as_member(named(context, name)).await?;
    let count = page.slots.first().map_or(0, |it| it.count);
    let is_slot = index
        .parse()
        .is_ok_and(|it: u32| it < count && it.to_string() == index);
    Ok(is_slot
        && page
            .members
            .iter()
            .any(|it| !it.is_draining && !it.is_drained))
}

async fn named(context: &ServiceContext, name: &str) -> Result<(Header, Page), ApiError> {
    let name = Some(name.to_owned());
    page(
        context,
        Query {
            name,
            ..Query::default()
        },
    )
    .await
}

async fn page(context: &ServiceContext, asked: Query) -> Result<(Header, Page), ApiError> {
    match query(context, coordinator::Query::Slots(asked)).await? {
        (header, QueryResult::Slots(page)) => Ok((header, page)),
        _ => Err(ApiError::Internal("slots")),
    }
}

async fn list(
    context: &ServiceContext,
    request: v1::ListSlotsRequest,
) -> Result<v1::ListSlotsResponse, ApiError> {
    let v1::ListSlotsRequest { name, limit, after } = request;
    let name = validate::listed(name, &after)?;
    // The primitive caps the limit and treats 0 as its maximum.
    let limit = limit as usize;
    let read = async |after| {
        let name = name.clone();
        let (header, mut page) = page(context, Query { name, after, limit }).await?;
        let next = page.next.take();
        Ok((header, infos(page), next))
    };
    let (header, slots, more) = filled_page(after, read).await?;
    Ok(v1::ListSlotsResponse {
        header,
        slots,
        more,
    })
}

/// Only a page for one name has members.
fn infos(page: Page) -> Vec<v1::SlotsInfo> {
    let mut members = page.members.into_iter().map(member);
    let mut blocked = page.blocked.into_iter().map(blocked);
    let mut drained_absent = page.drained_absent.into_iter();
    let infos = page.slots.into_iter().map(|slots| v1::SlotsInfo {
        name: slots.name,
        count: slots.count,
        owned: slots.owned,
        stepping_down: slots.stepping_down,
        members_total: slots.members,
        members: members.by_ref().collect(),
        members_benched: slots.benched,
        blocked: blocked.by_ref().collect(),
        drained_absent: drained_absent.by_ref().collect(),
    });
    infos.collect()
}

fn blocked(slot: Blocked) -> v1::BlockedSlot {
    v1::BlockedSlot {
        index: slot.index,
        key: slot.key,
        delay_left_ms: slot.delay_left_ms,
    }
}

fn member(member: Member) -> v1::SlotMember {
    v1::SlotMember {
        session_id: member.session.0,
        session_name: member.session_name,
        owner: member.owner,
        value: member.value,
        slots: member.slots,
        stepping_down: member.stepping_down,
        draining: member.is_draining,
        benched_ms: member.bench.left_ms,
        bench_reason: member.bench.reason,
        drained: member.is_drained,
    }
}
