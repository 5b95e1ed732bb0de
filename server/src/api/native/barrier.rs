//! `conclave.v1.Barrier`.

use std::sync::Arc;

use conclave_primitives::{
    barrier::{BarrierInfo, Opened, Query, validate_parties},
    coordinator::{self, QueryResult, Reply},
};
use conclave_proto::{
    internal::BarrierCommand,
    v1::{self, barrier_server::Barrier},
};

use crate::{
    api::native::{dispatch::service, validate, waiter::Waiter},
    node::{
        context::ServiceContext,
        replicated::{REQUEST_ID_REUSED, filled_page, query, run},
        status::{ApiError, Invalid},
    },
};

service! {
    BarrierService: Barrier {
        wait(WaitBarrierRequest) -> WaitBarrierResponse: BarrierWait,
        list(ListBarriersRequest) -> ListBarriersResponse: BarrierList,
    }
}

pub(crate) async fn wait(
    context: &Arc<ServiceContext>,
    request: v1::WaitBarrierRequest,
) -> Result<v1::WaitBarrierResponse, ApiError> {
    validate::lock_name(&request.name)?;
    validate_parties(request.parties).map_err(Invalid::from)?;
    validate::party(&request.party)?;
    let waiter = Waiter::new(context, request.session_id, request.number, request.wait_ms).await?;
    let command = BarrierCommand {
        name: request.name,
        session_id: waiter.session_id,
        request: Some(validate::number(waiter.number.clone())?),
        parties: request.parties,
        wait_ms: waiter.wait_ms,
        party: request.party,
    };
    let (header, Reply::Barrier(Opened { generation, index })) =
        waiter.wait(run(context, command)).await?
    else {
        return Err(REQUEST_ID_REUSED.into());
    };
    Ok(v1::WaitBarrierResponse {
        header,
        generation,
        index,
    })
}

async fn list(
    context: &ServiceContext,
    request: v1::ListBarriersRequest,
) -> Result<v1::ListBarriersResponse, ApiError> {
    let v1::ListBarriersRequest { after, limit } = request;
    validate::listed(String::new(), &after)?;
    // The primitive caps the limit and treats 0 as its maximum.
    let limit = limit as usize;
    let read = async |after| {
        let question = coordinator::Query::Barrier(Query { after, limit });
        let (header, QueryResult::Barrier(page)) = query(context, question).await? else {
            return Err(ApiError::Internal("barrier"));
        };
        let barriers = page.barriers.into_iter().map(info).collect();
        Ok((header, barriers, page.next))
    };
    let (header, barriers, more) = filled_page(after, read).await?;
    Ok(v1::ListBarriersResponse {
        header,
        barriers,
        more,
    })
}

fn info(barrier: BarrierInfo) -> v1::BarrierInfo {
    v1::BarrierInfo {
        name: barrier.name,
        parties: barrier.parties,
        waiting: barrier.waiting,
        session_names: barrier.session_names,
    }
}
