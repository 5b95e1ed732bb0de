//! `v3electionpb.Election`, built on native elections.
//!
//! A candidate's key is `NAME/LEASE`, with the lease in lowercase hex, and holds the proclaimed
//! value. As in etcd, any candidate may proclaim and is identified by its key's create revision.
//! Unlike in etcd, a candidate whose lease has ended never becomes leader.

use async_trait::async_trait;
use conclave_core::replica::{AnswerBody, Query};
use conclave_primitives::{
    contention::{self, Leader, observer::Observation},
    coordinator,
};
use conclave_proto::{
    etcd::{
        mvccpb::KeyValue,
        v3electionpb::{
            CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse,
            ProclaimRequest, ProclaimResponse, ResignRequest, ResignResponse,
            election_server::Election,
        },
    },
    internal::{
        DeleteRange, ElectCampaign, Put, operation::Operation as Kind,
        primitive_command::Contention as Command,
    },
};
use futures_util::stream::{BoxStream, StreamExt as _};
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::{
    Etcd,
    contention::{contend, if_created_at, name_of},
    signed,
    status::Error,
};
use crate::{
    api::response::{self, Placeholder},
    budget::stall::HeldMemory,
    methods::Method,
    node::{observe, status::ApiError},
};

const UNEXPECTED_RESPONSE: Error = Error::Api(ApiError::Internal("election"));

#[derive(Clone, Debug)]
pub(super) struct ElectionService(pub(super) Etcd);

#[async_trait]
impl Election for ElectionService {
    type ObserveStream = Placeholder<LeaderResponse>;

    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let etcd = &self.0;
        let work = |request| async { campaign(etcd, request).await.map_err(Error::in_recipe) };
        etcd.serve(Method::V3Campaign, request, work).await
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let etcd = &self.0;
        let work = |request| async { proclaim(etcd, request).await.map_err(Error::in_recipe) };
        etcd.serve(Method::V3Proclaim, request, work).await
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let etcd = &self.0;
        let work = |request| async { leader(etcd, request).await.map_err(Error::in_recipe) };
        etcd.serve(Method::V3Leader, request, work).await
    }

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let etcd = &self.0;
        let open = async |request, wants_leader| {
            let observed = observe(etcd, request, wants_leader).await;
            observed.map_err(Error::in_recipe)
        };
        let leaders = etcd.stream(Method::V3Observe, request, open).await?;
        Ok(response::streamed(&etcd.budget, HeldMemory::Both, leaders))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let etcd = &self.0;
        let work = |request| async { resign(etcd, request).await.map_err(Error::in_recipe) };
        etcd.serve(Method::V3Resign, request, work).await
    }
}

async fn campaign(etcd: &Etcd, request: CampaignRequest) -> Result<CampaignResponse, Error> {
    etcd.check_size(request.encoded_len())?;
    let CampaignRequest { name, lease, value } = request;
    let text = name_of(&name)?;
    let command = |session_id, tag| {
        Command::ElectCampaign(ElectCampaign {
            name: text.clone(),
            session_id,
            tag,
            value: value.clone(),
            plain: true,
            ..ElectCampaign::default()
        })
    };
    let granted = contend(etcd, text.clone(), lease, command).await?;
    let leader = LeaderKey {
        name,
        key: granted.key,
        rev: signed(granted.revision),
        lease: granted.lease,
    };
    Ok(CampaignResponse {
        header: granted.header,
        leader: Some(leader),
    })
}

/// Updates a candidate's value. The key keeps its lease if the request names none.
async fn proclaim(etcd: &Etcd, request: ProclaimRequest) -> Result<ProclaimResponse, Error> {
    let ProclaimRequest { leader, value } = request;
    let LeaderKey {
        key, rev, lease, ..
    } = leader.ok_or(Error::LeaderMissing)?;
    let put = Put {
        key: key.clone(),
        value,
        lease,
        ignore_lease: lease == 0,
        ..Put::default()
    };
    match if_created_at(etcd, key, rev, Kind::Put(put), lease).await? {
        (header, true) => Ok(ProclaimResponse { header }),
        (_, false) => Err(Error::NotElected),
    }
}

/// Removes a candidate. Succeeds even if it no longer exists.
async fn resign(etcd: &Etcd, request: ResignRequest) -> Result<ResignResponse, Error> {
    let LeaderKey {
        key, rev, lease, ..
    } = request.leader.ok_or(Error::LeaderMissing)?;
    let delete = DeleteRange {
        key: key.clone(),
        ..DeleteRange::default()
    };
    let (header, _) = if_created_at(etcd, key, rev, Kind::DeleteRange(delete), lease).await?;
    Ok(ResignResponse { header })
}

async fn leader(etcd: &Etcd, request: LeaderRequest) -> Result<LeaderResponse, Error> {
    let name = name_of(&request.name)?;
    let query = || {
        let query = contention::Query::Leader { name: name.clone() };
        Query::Machine(coordinator::Query::Contention(query))
    };
    let response = etcd.read(query).await?;
    let AnswerBody::Query(coordinator::QueryResult::Contention(contention::QueryResult::Leader(
        leader,
    ))) = response.body
    else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok(LeaderResponse {
        header: etcd.header(response.revision, response.term),
        kv: Some(key_value(leader.ok_or(Error::NobodyElected)?)),
    })
}

/// Streams the leader and its value after every change. Sends nothing while there is no leader.
async fn observe(
    etcd: &Etcd,
    request: LeaderRequest,
    wants_leader: bool,
) -> Result<BoxStream<'static, Result<LeaderResponse, Status>>, Error> {
    let name = name_of(&request.name)?;
    let observations = observe::observe(&etcd.0, &name, 0, wants_leader).await?;
    let reported = etcd.clone();
    let reported = observations.filter_map(move |observation| {
        let response = match observation {
            Ok(Observation { revision, leader }) => leader.map(|leader| {
                Ok(LeaderResponse {
                    header: reported.header(revision, reported.handle.status().term),
                    kv: Some(key_value(leader)),
                })
            }),
            Err(error) => Some(Err(Error::from(error).in_recipe().into_status())),
        };
        async { response }
    });
    Ok(reported.boxed())
}

fn key_value(leader: Leader) -> KeyValue {
    KeyValue {
        key: leader.key,
        create_revision: signed(leader.term),
        mod_revision: signed(leader.proclaimed),
        version: signed(leader.version),
        value: leader.value,
        lease: leader.session.map_or(0, |session| session.0),
    }
}
