//! `conclave.v1.Slots`.

use std::time::Duration;

use conclave_core::replica::{self, AnswerBody};
use conclave_primitives::{
    contention::{
        Command, Response,
        slots::{Member, Page, Query, Summary, validate_join},
    },
    coordinator::{self, QueryResult, Rejection, Reply},
};
use conclave_proto::{
    internal::{SlotsJoin, SlotsLeave},
    v1::{self, slots_server::Slots},
};
use tokio::time::timeout;

use crate::{
    api::native::{dispatch::service, validate},
    node::{
        context::ServiceContext,
        replicated::{REQUEST_ID_REUSED, filled_page, query, run},
        status::ApiError,
    },
};

/// A member that hangs must still report its other metrics.
const SUMMARIES_WITHIN: Duration = Duration::from_secs(1);

service! {
    SlotsService: Slots {
        join(JoinSlotsRequest) -> JoinSlotsResponse: SlotsJoin,
        leave(LeaveSlotsRequest) -> LeaveSlotsResponse: SlotsLeave,
        list(ListSlotsRequest) -> ListSlotsResponse: SlotsList,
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
        (header, Reply::Contention(Response::Joined)) => Ok(v1::JoinSlotsResponse { header }),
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
        (header, Reply::Contention(Response::Left)) => Ok(v1::LeaveSlotsResponse { header }),
        _ => Err(REQUEST_ID_REUSED.into()),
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
        let asked = coordinator::Query::Slots(Query { name, after, limit });
        let (header, QueryResult::Slots(mut page)) = query(context, asked).await? else {
            return Err(ApiError::Internal("slots"));
        };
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

/// All slots in this member's applied state, or those that it can read in time.
pub(crate) async fn summaries(context: &ServiceContext) -> Vec<Summary> {
    let mut all = Vec::new();
    let read = async {
        let mut next = Some(String::new());
        while let Some(after) = next.take() {
            let asked = coordinator::Query::Slots(Query {
                after,
                ..Query::default()
            });
            let response = context.read_local(replica::Query::Machine(asked)).await;
            if let Ok(AnswerBody::Query(QueryResult::Slots(page))) = response.map(|it| it.body) {
                all.extend(page.slots);
                next = page.next;
            }
        }
    };
    timeout(SUMMARIES_WITHIN, read).await.ok();
    all
}

/// Only a page for one name has members.
fn infos(page: Page) -> Vec<v1::SlotsInfo> {
    let mut members = page.members.into_iter().map(member);
    let infos = page.slots.into_iter().map(|slots| v1::SlotsInfo {
        name: slots.name,
        count: slots.count,
        owned: slots.owned,
        stepping_down: slots.stepping_down,
        members_total: slots.members,
        members: members.by_ref().collect(),
    });
    infos.collect()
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
    }
}
