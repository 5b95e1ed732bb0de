//! `etcdserverpb.Lease`: a lease is a session, and every session is a lease.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use async_trait::async_trait;
use conclave_core::{
    ids::{Attachment, SessionId},
    keyspace::RESERVED_PREFIX,
    limits,
    replica::{AnswerBody, Failure, Query},
};
use conclave_proto::{
    etcd::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
        LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
        LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
        lease_server::Lease,
    },
    internal::{GrantLease, RevokeLease, command::Body},
};
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use super::{
    Etcd, signed,
    status::{self, Error},
};
use crate::{
    api::response::Outgoing, budget::Kind, methods::Method, metrics::Counted,
    node::status::ApiError,
};

const UNEXPECTED_RESPONSE: Error = Error::Api(ApiError::Internal("Lease"));
/// Maximum TTL in seconds.
const TTL_MAX: i64 = (limits::LEASE_TTL_MS_MAX / 1_000).cast_signed();
/// Maximum in-flight renewals per stream. Reading pauses at the limit. A client's many leases can
/// share a round trip, but one stream cannot fill the node's queue.
const RENEWALS_MAX: usize = 1_024;

#[derive(Clone, Debug)]
pub(super) struct LeaseService(pub(super) Etcd);

#[async_trait]
impl Lease for LeaseService {
    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        let etcd = &self.0;
        let work = |request| grant(etcd, request);
        etcd.serve(Method::LeaseGrant, request, work).await
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let etcd = &self.0;
        let work = |request| revoke(etcd, request);
        etcd.serve(Method::LeaseRevoke, request, work).await
    }

    type LeaseKeepAliveStream = Counted<Renewals>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let etcd = &self.0;
        let open = |requests, wants_leader| async move {
            Ok(Renewals::new(etcd.clone(), requests, wants_leader))
        };
        etcd.stream(Method::LeaseKeepAlive, request, open).await
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let etcd = &self.0;
        let work = async |request: LeaseTimeToLiveRequest| {
            let read = || time_to_live(etcd, request);
            if request.keys {
                list(etcd, Method::LeaseTimeToLive, read).await
            } else {
                Ok(Outgoing::from(read().await?))
            }
        };
        etcd.serve(Method::LeaseTimeToLive, request, work).await
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        let etcd = &self.0;
        let work = async |_| list(etcd, Method::LeaseLeases, || leases(etcd)).await;
        etcd.serve(Method::LeaseLeases, request, work).await
    }
}

/// Reads a list that etcd's API cannot page. If it exceeds the reservation for a page, it is dropped
/// and read again once there is room for all of it.
async fn list<T: prost::Message + 'static, F: Future<Output = Result<T, Error>>>(
    etcd: &Etcd,
    method: Method,
    read: impl Fn() -> F,
) -> Result<Outgoing<T>, Error> {
    let page = etcd.reserve_page(method).await?;
    let response = read().await?;
    let bytes = response.encoded_len();
    if bytes <= method.page_bytes().unwrap_or(0) {
        return Ok(Outgoing::from(response).covered_by(page));
    }
    drop((page, response));
    let whole = etcd.budget.reserve(Kind::Read, bytes).await;
    let whole = whole.map_err(ApiError::from)?;
    Ok(Outgoing::from(read().await?).covered_by(whole))
}

async fn grant(etcd: &Etcd, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
    if request.ttl > TTL_MAX {
        return Err(Error::LeaseTtlTooLarge);
    }
    let body = Body::GrantLease(GrantLease {
        session_id: request.id,
        ttl_ms: u64::try_from(request.ttl).unwrap_or(0) * 1_000,
    });
    let response = etcd.command(body).await?;
    match response.body {
        AnswerBody::SessionOpened { session, ttl_ms } => Ok(LeaseGrantResponse {
            header: etcd.header(response.revision, response.term),
            id: session.0,
            ttl: granted_s(ttl_ms),
            error: String::new(),
        }),
        AnswerBody::SessionExists => Err(Error::LeaseExists),
        _ => Err(UNEXPECTED_RESPONSE),
    }
}

async fn revoke(etcd: &Etcd, request: LeaseRevokeRequest) -> Result<LeaseRevokeResponse, Error> {
    let session_id = request.id;
    let body = Body::RevokeLease(RevokeLease { session_id });
    let response = etcd.priority_command(body).await?;
    let header = etcd.header(response.revision, response.term);
    Ok(LeaseRevokeResponse { header })
}

async fn time_to_live(
    etcd: &Etcd,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Error> {
    let header = current_header(etcd);
    match life(etcd, &request).await {
        Ok(life) => Ok(life),
        Err(Error::Api(ApiError::SessionEnded(_))) => Ok(LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        }),
        Err(error) => Err(error),
    }
}

/// The keys are read after the remaining time, so they may be slightly newer.
async fn life(
    etcd: &Etcd,
    request: &LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Error> {
    let id = SessionId(request.id);
    let response = etcd.time_left(id).await?;
    let AnswerBody::TimeLeft { ttl_ms, left_ms } = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let mut life = LeaseTimeToLiveResponse {
        header: etcd.header(response.revision, response.term),
        id: request.id,
        ttl: signed(left_ms / 1_000),
        granted_ttl: granted_s(ttl_ms),
        keys: vec![],
    };
    if request.keys {
        let response = etcd.read(|| Query::KeysOf(id)).await?;
        let AnswerBody::Keys(keys) = response.body else {
            return Err(UNEXPECTED_RESPONSE);
        };
        life.header = etcd.header(response.revision, response.term);
        // Hide the lock service's keys, which clients did not write.
        life.keys = keys;
        life.keys.retain(|key| !key.starts_with(RESERVED_PREFIX));
    }
    Ok(life)
}

async fn leases(etcd: &Etcd) -> Result<LeaseLeasesResponse, Error> {
    let response = etcd.read(|| Query::SessionIds).await?;
    let AnswerBody::SessionIds(ids) = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let leases = ids.into_iter().map(|id| LeaseStatus { id: id.0 });
    Ok(LeaseLeasesResponse {
        header: etcd.header(response.revision, response.term),
        leases: leases.collect(),
    })
}

/// The TTL in seconds, at least 1: clients treat 0 as expired, and native TTLs can be sub-second.
fn granted_s(ttl_ms: u64) -> i64 {
    signed(ttl_ms / 1_000).max(1)
}

fn current_header(etcd: &Etcd) -> Option<ResponseHeader> {
    let status = etcd.handle.status();
    etcd.header(status.revision, status.term)
}

type Renewing = Pin<Box<dyn Future<Output = Result<LeaseKeepAliveResponse, Error>> + Send>>;
type ClosedFuture = Pin<Box<dyn Future<Output = Failure> + Send>>;

/// The in-order responses of a keepalive stream. Requests that have arrived are renewed together,
/// so they share one quorum confirmation.
pub(super) struct Renewals {
    etcd: Etcd,
    /// `None` once the client has stopped sending.
    requests: Option<Streaming<LeaseKeepAliveRequest>>,
    renewing: FuturesOrdered<Renewing>,
    /// Resolves when the stream must end, even with renewals in flight.
    is_over: ClosedFuture,
}

impl Renewals {
    fn new(etcd: Etcd, requests: Streaming<LeaseKeepAliveRequest>, wants_leader: bool) -> Self {
        Self {
            is_over: Box::pin(Arc::clone(&etcd.0).wait_closed(wants_leader)),
            etcd,
            requests: Some(requests),
            renewing: FuturesOrdered::new(),
        }
    }

    /// Starts the renewals that have arrived. An error ends the stream.
    fn take_requests(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        while self.renewing.len() < RENEWALS_MAX
            && let Some(requests) = &mut self.requests
            && let Poll::Ready(next) = requests.poll_next_unpin(context)
        {
            match next.transpose() {
                Ok(Some(request)) => self.begin(&request),
                Ok(None) => self.requests = None,
                Err(status) => return Err(status::too_long(&status).unwrap_or(status)),
            }
        }
        Ok(())
    }

    fn begin(&mut self, request: &LeaseKeepAliveRequest) {
        let header = current_header(&self.etcd);
        let renewing = renew(self.etcd.clone(), request.id, header);
        self.renewing.push_back(Box::pin(renewing));
    }

    fn end(&mut self, status: Status) -> Poll<Option<Result<LeaseKeepAliveResponse, Status>>> {
        self.requests = None;
        self.renewing.clear();
        Poll::Ready(Some(Err(status)))
    }
}

impl Stream for Renewals {
    type Item = Result<LeaseKeepAliveResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.requests.is_none() && this.renewing.is_empty() {
            return Poll::Ready(None);
        }
        if let Poll::Ready(failure) = this.is_over.as_mut().poll(context) {
            return this.end(Error::from(ApiError::from(failure)).into_status());
        }
        if let Err(status) = this.take_requests(context) {
            return this.end(status);
        }
        match this.renewing.poll_next_unpin(context) {
            Poll::Ready(Some(Ok(response))) => Poll::Ready(Some(Ok(response))),
            Poll::Ready(Some(Err(error))) => this.end(error.into_status()),
            Poll::Ready(None) if this.requests.is_none() => Poll::Ready(None),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }
}

/// Renews a lease. `header` is built on arrival, so its revision is no later than the renewal's.
async fn renew(
    etcd: Etcd,
    id: i64,
    header: Option<ResponseHeader>,
) -> Result<LeaseKeepAliveResponse, Error> {
    let ttl = match etcd.renew(Attachment::present(SessionId(id))).await {
        Ok(response) => match response.body {
            AnswerBody::Renewed { ttl_ms, .. } => granted_s(ttl_ms),
            _ => return Err(UNEXPECTED_RESPONSE),
        },
        Err(Error::Api(ApiError::SessionEnded(_))) => 0,
        Err(error) => return Err(error),
    };
    Ok(LeaseKeepAliveResponse { header, id, ttl })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_below_one_second_is_reported_as_one_second() {
        for (ms, seconds) in [(500, 1), (1_000, 1), (1_999, 1), (2_000, 2), (9_999, 9)] {
            assert_eq!(granted_s(ms), seconds);
        }
    }
}
