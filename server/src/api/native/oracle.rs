//! `conclave.v1.Oracle`.

use std::sync::Arc;

use conclave_core::{
    oracle::{self, RAISE_MAX},
    replica::AnswerBody,
};
use conclave_proto::{
    internal::{RaiseTimestamps, command::Body},
    v1::{self, oracle_server::Oracle},
};
use futures_util::{
    FutureExt as _, StreamExt as _, future,
    stream::{self, BoxStream},
};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    api::native::dispatch::service,
    methods::Method,
    metrics::Counted,
    node::{
        context::ServiceContext,
        status::{ApiError, Invalid},
    },
    wall_clock,
};

/// Timestamps per request: under 8 ms of what the leader may issue, so that one request does not
/// hold up those behind it.
const COUNT_MAX: u32 = 1_000_000;
const HOUR_MS: u64 = 3_600_000;
/// Maximum in-flight requests per stream. Reading pauses at the limit. A few suffice to hide the
/// round trip, since one request can ask for many timestamps.
const IN_FLIGHT_MAX: usize = 64;

service! {
    OracleService: Oracle {
        get(GetTimestampsRequest) -> GetTimestampsResponse: OracleGet,
        raise(RaiseTimestampsRequest) -> RaiseTimestampsResponse: OracleRaise,
    }

    type StreamStream = Counted<Responses>;

    async fn stream(
        &self,
        request: Request<Streaming<v1::GetTimestampsRequest>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let responses = responses(Arc::clone(&self.0), request.into_inner());
        let open = async { Ok(responses) };
        self.0.stream(Method::OracleStream, open).await
    }
}

type Responses = BoxStream<'static, Result<v1::GetTimestampsResponse, Status>>;

/// Serves requests until the client stops sending or the server shuts down.
fn responses(
    context: Arc<ServiceContext>,
    requests: Streaming<v1::GetTimestampsRequest>,
) -> Responses {
    let closed = Arc::clone(&context).wait_closed(false);
    let responses = requests
        .map({
            let context = Arc::clone(&context);
            move |request| respond(Arc::clone(&context), request)
        })
        .buffered(IN_FLIGHT_MAX);
    // `None` marks the last response. Without it, the stream would also wait for `closed`.
    let responses = responses.map(Some).chain(stream::iter([None]));
    let closed = closed.map(move |why| Some(Err(context.status_of(why.into()))));
    let either = stream::select(responses, closed.into_stream());
    either
        .take_while(|response| future::ready(response.is_some()))
        .filter_map(future::ready)
        .boxed()
}

async fn respond(
    context: Arc<ServiceContext>,
    request: Result<v1::GetTimestampsRequest, Status>,
) -> Result<v1::GetTimestampsResponse, Status> {
    let result = get(&context, request?).await;
    result.map_err(|error| context.status_of(error))
}

pub(crate) async fn get(
    context: &ServiceContext,
    request: v1::GetTimestampsRequest,
) -> Result<v1::GetTimestampsResponse, ApiError> {
    if request.count > COUNT_MAX {
        return Err(Invalid::Argument("count: must be at most 1,000,000").into());
    }
    let response = context.timestamps(request.count.max(1).into()).await?;
    match response.body {
        AnswerBody::Timestamps { first } => Ok(v1::GetTimestampsResponse {
            header: context.header(response.revision, response.term),
            first,
        }),
        AnswerBody::NotRun(why) => Err(ApiError::NotRun(why)),
        _ => Err(ApiError::Internal("timestamps")),
    }
}

async fn raise(
    context: &ServiceContext,
    request: v1::RaiseTimestampsRequest,
) -> Result<v1::RaiseTimestampsResponse, ApiError> {
    let v1::RaiseTimestampsRequest { above, force } = request;
    if !(1..=RAISE_MAX).contains(&above) {
        return Err(Invalid::Argument("above: must be a timestamp from 1 to 2^62").into());
    }
    let ahead_ms = oracle::ahead_ms(above, wall_clock::now_ms());
    if ahead_ms > 24 * HOUR_MS && !force {
        return Err(ApiError::TooFarAhead(ahead_ms / HOUR_MS));
    }
    let body = Body::RaiseTimestamps(RaiseTimestamps { floor: above + 1 });
    let response = context.command(body).await?;
    let header = context.header(response.revision, response.term);
    Ok(v1::RaiseTimestampsResponse { header })
}

/// How far timestamps are ahead of this time; 0 within the normal lead.
pub(crate) fn ahead_ms(context: &ServiceContext, wall_ms: u64) -> u64 {
    oracle::ahead_ms(context.handle.timestamps_end(), wall_ms)
}
