//! `etcdserverpb.KV`.
//!
//! `range` implements reads, `large` those that need the budget, and `stream` streamed ones. All
//! read in `chunks`. `estimate` reserves the budget in advance. `convert` converts messages, and
//! `encode` divides large ones.

mod chunks;
pub(crate) mod convert;
pub(crate) mod encode;
pub(crate) mod estimate;
mod large;
mod range;
mod stream;

use async_trait::async_trait;
use conclave_core::{
    keyspace::{
        RevisionError,
        txn::{self, OperationReply},
    },
    replica::{AnswerBody, Query},
};
use conclave_proto::{
    etcd::etcdserverpb::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
        PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
        kv_server::Kv,
    },
    internal::{Compact, command::Body},
};
use prost::Message as _;
use tonic::{Request, Response, Status};

use self::estimate::WritePermit;
use super::{Etcd, status::Error};
use crate::{
    api::response::{self, Outgoing, Placeholder},
    budget::stall::HeldMemory,
    methods::Method,
    node::{context::Answer, status::ApiError},
};

const UNEXPECTED_RESPONSE: Error = Error::Api(ApiError::Internal("KV"));

#[derive(Clone, Debug)]
pub(super) struct KvService(pub(super) Etcd);

#[async_trait]
impl Kv for KvService {
    type RangeStreamStream = Placeholder<RangeStreamResponse>;

    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let etcd = &self.0;
        etcd.serve(Method::KvRange, request, |request| {
            range::range(etcd, request)
        })
        .await
    }

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let etcd = &self.0;
        let open = async |request, _| stream::open(etcd, request);
        let batches = etcd.stream(Method::KvRangeStream, request, open).await?;
        Ok(response::streamed(
            &etcd.budget,
            HeldMemory::Budget,
            batches,
        ))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let etcd = &self.0;
        etcd.serve(Method::KvPut, request, |request| put(etcd, request))
            .await
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let etcd = &self.0;
        etcd.serve(Method::KvDeleteRange, request, |request| {
            delete(etcd, request)
        })
        .await
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let etcd = &self.0;
        etcd.serve(Method::KvTxn, request, |request| transact(etcd, request))
            .await
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let etcd = &self.0;
        etcd.serve(Method::KvCompact, request, |request| compact(etcd, request))
            .await
    }
}

async fn put(etcd: &Etcd, request: PutRequest) -> Result<PutResponse, Error> {
    let bytes = request.encoded_len();
    let put = convert::put(request);
    txn::check_put(&put)?;
    etcd.check_size(bytes)?;
    WritePermit::of_put(etcd, &put).await?;
    let (response, reply) = split_reply(etcd.command(Body::Put(put)).await?)?;
    let OperationReply::Put(previous) = reply else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok(PutResponse {
        header: etcd.header(response.revision, response.term),
        prev_kv: previous.map(convert::key_value),
    })
}

async fn delete(
    etcd: &Etcd,
    request: DeleteRangeRequest,
) -> Result<Outgoing<DeleteRangeResponse>, Error> {
    let bytes = request.encoded_len();
    let delete = convert::delete(request);
    txn::check_delete(&delete)?;
    etcd.check_size(bytes)?;
    let permit = WritePermit::of_delete(&etcd.0, &delete).await?;
    let (response, reply) = split_reply(etcd.command(Body::DeleteRange(delete)).await?)?;
    let OperationReply::DeleteRange { deleted, previous } = reply else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let header = etcd.header(response.revision, response.term);
    let build = move || convert::deleted(header, deleted, previous);
    Ok(permit.respond(build, encode::deleted).await)
}

pub(super) fn split_reply(mut response: Answer) -> Result<(Answer, OperationReply), Error> {
    match std::mem::replace(&mut response.body, AnswerBody::Done) {
        AnswerBody::Operation(reply) => Ok((response, reply?)),
        _ => Err(UNEXPECTED_RESPONSE),
    }
}

async fn transact(etcd: &Etcd, request: TxnRequest) -> Result<Outgoing<TxnResponse>, Error> {
    let bytes = request.encoded_len();
    let reads = range::of_txn(&request);
    let txn = convert::txn(request);
    txn::check(&txn, etcd.settings.max_txn_ops)?;
    if let Some(consistency) = reads {
        return range::txn(etcd, &txn, consistency).await;
    }
    etcd.check_size(bytes)?;
    let permit = WritePermit::of_txn(&etcd.0, &txn).await?;
    let response = etcd.command(Body::Txn(txn)).await?;
    let AnswerBody::Txn(reply) = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let header = etcd.header(response.revision, response.term);
    let reply = reply?;
    let revision = response.revision;
    let build = move || convert::transacted(header, reply, revision);
    Ok(permit.respond(build, encode::txn).await)
}

async fn compact(etcd: &Etcd, request: CompactionRequest) -> Result<CompactionResponse, Error> {
    let CompactionRequest { revision, physical } = request;
    let response = match u64::try_from(revision) {
        // Revision 0 counts as compacted only if there was a compaction.
        Ok(0) => compact_nothing(etcd).await?,
        Ok(revision) => {
            let response = etcd.command(Body::Compact(Compact { revision })).await?;
            if physical {
                etcd.read_local(Query::Swept(revision)).await?;
            }
            response
        }
        Err(_) => return Err(Error::Revision(etcd.below_compaction())),
    };
    Ok(CompactionResponse {
        header: etcd.header(response.revision, response.term),
    })
}

async fn compact_nothing(etcd: &Etcd) -> Result<Answer, Error> {
    let response = etcd.read(|| Query::Barrier).await?;
    match etcd.below_compaction() {
        RevisionError::Compacted { compacted: 0, .. } => Ok(response),
        error => Err(Error::Revision(error)),
    }
}
