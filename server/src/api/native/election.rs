//! `conclave.v1.Election`.

mod transfer;

use std::sync::Arc;

use conclave_core::ids::SessionId;
use conclave_primitives::{
    contention::{Query, QueryResult, Reply, observer::Observation},
    name::contender_key,
};
use conclave_proto::{
    internal::{
        ElectCampaign, ElectProclaim, ElectResign, primitive_command::Contention as Command,
    },
    v1::{self, election_server::Election},
};
use futures_util::stream::{BoxStream, StreamExt as _};
use tonic::{Request, Response, Status};

use self::transfer::transfer;
use crate::{
    api::native::{
        blocking_key, convert,
        dispatch::service,
        lock::{cancel, detailed, of_contention, query, run},
        validate,
    },
    api::response::{self, Placeholder},
    budget::stall::HeldMemory,
    methods::Method,
    node::{
        context::ServiceContext,
        observe,
        replicated::{Header, REQUEST_ID_REUSED, filled_page, run_without_request_id},
        status::ApiError,
    },
};

const UNEXPECTED_RESPONSE: ApiError = ApiError::Internal("election");

service! {
    ElectionService: Election {
        campaign(CampaignRequest) -> CampaignResponse: ElectionCampaign,
        proclaim(ProclaimRequest) -> ProclaimResponse: ElectionProclaim,
        resign(ResignRequest) -> ResignResponse: ElectionResign,
        cancel(CancelRequest) -> CancelResponse: ElectionCancel,
        leader(LeaderRequest) -> LeaderResponse: ElectionLeader,
        list(ListElectionsRequest) -> ListElectionsResponse: ElectionList,
        transfer(TransferRequest) -> TransferResponse: ElectionTransfer,
    }

    type ObserveStream = Placeholder<v1::ObserveResponse>;

    async fn observe(
        &self,
        request: Request<v1::ObserveRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let work = observe(Arc::clone(&self.0), request.into_inner());
        let leaders = self.0.stream(Method::ElectionObserve, work).await?;
        Ok(response::streamed(&self.0.budget, HeldMemory::Both, leaders))
    }
}

pub(crate) async fn campaign(
    context: &Arc<ServiceContext>,
    request: v1::CampaignRequest,
) -> Result<v1::CampaignResponse, ApiError> {
    validate::contender(&request.name, request.session_id, &request.owner)?;
    validate::election_value(&request.value)?;
    let number = validate::number(request.number)?;
    let has_request_id = number.number != 0;
    let candidate = (
        request.name.clone(),
        request.session_id,
        request.owner.clone(),
    );
    let command = ElectCampaign {
        name: request.name,
        session_id: request.session_id,
        owner: request.owner,
        request: Some(number),
        tag: 0,
        wait_ms: request.wait_ms,
        value: request.value,
        plain: false,
        priority: request.priority,
        // A candidate of priority 0 never preempts, since no leader has a lower priority.
        preempt_after_ms: request.preempt_after_ms.filter(|_| request.priority != 0),
    };
    let (name, session_id, owner) = candidate.clone();
    let outcome = if has_request_id {
        run(context, Command::ElectCampaign(command)).await
    } else {
        let tagged = |tag| Command::ElectCampaign(ElectCampaign { tag, ..command });
        let ran = run_without_request_id(context, candidate, None, tagged).await;
        ran.and_then(of_contention)
    };
    let (header, reply) = blocking_key::explain(context, [name.clone()], outcome).await?;
    match reply {
        Reply::Granted { key, token }
            if contender_key(&name, SessionId(session_id), &owner).as_ref() == Ok(&key) =>
        {
            let term = token;
            Ok(v1::CampaignResponse { header, key, term })
        }
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

pub(crate) async fn proclaim(
    context: &ServiceContext,
    request: v1::ProclaimRequest,
) -> Result<v1::ProclaimResponse, ApiError> {
    validate::contender(&request.name, request.session_id, &request.owner)?;
    validate::election_value(&request.value)?;
    let v1::ProclaimRequest {
        name,
        session_id,
        owner,
        term: token,
        value,
        number,
    } = request;
    let command = Command::ElectProclaim(ElectProclaim {
        name,
        session_id,
        owner,
        token,
        value,
        request: Some(validate::number(number)?),
    });
    match run(context, command).await? {
        (header, Reply::Proclaimed) => Ok(v1::ProclaimResponse { header }),
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

pub(crate) async fn resign(
    context: &ServiceContext,
    request: v1::ResignRequest,
) -> Result<v1::ResignResponse, ApiError> {
    validate::contender(&request.name, request.session_id, &request.owner)?;
    let v1::ResignRequest {
        name,
        session_id,
        owner,
        term: token,
        number,
        failed,
    } = request;
    let command = Command::ElectResign(ElectResign {
        failed,
        name,
        session_id,
        owner,
        token,
        request: Some(validate::number(number)?),
    });
    match run(context, command).await? {
        (header, Reply::Resigned) => Ok(v1::ResignResponse { header }),
        _ => Err(REQUEST_ID_REUSED.into()),
    }
}

async fn leader(
    context: &ServiceContext,
    request: v1::LeaderRequest,
) -> Result<v1::LeaderResponse, ApiError> {
    let v1::LeaderRequest { name } = request;
    validate::lock_name(&name)?;
    let (header, found) = query(context, Query::Leader { name }).await?;
    let QueryResult::Leader(leader) = found else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let leader = leader.map(convert::leader);
    Ok(v1::LeaderResponse { header, leader })
}

async fn observe(
    context: Arc<ServiceContext>,
    request: v1::ObserveRequest,
) -> Result<BoxStream<'static, Result<v1::ObserveResponse, Status>>, ApiError> {
    let v1::ObserveRequest {
        name,
        after_revision,
    } = request;
    validate::lock_name(&name)?;
    let observations = observe::observe(&context, &name, after_revision, true).await?;
    let response = move |observation: Result<Observation, ApiError>| {
        let Observation { revision, leader } =
            observation.map_err(|error| context.status_of(error))?;
        Ok(v1::ObserveResponse {
            header: context.header(revision, context.handle.status().term),
            revision,
            leader: leader.map(convert::leader),
        })
    };
    Ok(observations.map(response).boxed())
}

async fn list(
    context: &ServiceContext,
    request: v1::ListElectionsRequest,
) -> Result<v1::ListElectionsResponse, ApiError> {
    let v1::ListElectionsRequest { name, limit, after } = request;
    let name = validate::listed(name, &after)?;
    // The primitive caps the limit and treats 0 as its maximum.
    let limit = limit as usize;
    let read = async |after| page(context, name.clone(), after, limit).await;
    let (header, elections, more) = filled_page(after, read).await?;
    Ok(v1::ListElectionsResponse {
        header,
        elections,
        more,
    })
}

/// One election or a page of them, with the cursor for the next page.
async fn page(
    context: &ServiceContext,
    name: Option<String>,
    after: String,
    limit: usize,
) -> Result<(Header, Vec<v1::ElectionInfo>, Option<String>), ApiError> {
    let (header, details) = detailed(context, Query::Elections { name, after, limit }).await?;
    let QueryResult::Elections {
        elections, next, ..
    } = details.result
    else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let elections = convert::elections(elections, details.candidacies, details.step_downs);
    Ok((header, elections, next))
}
