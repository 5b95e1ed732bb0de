//! `conclave.v1.Session`.

use std::sync::Arc;

use conclave_core::{
    ids::SessionId,
    limits,
    replica::{AnswerBody, Query},
    session::ADDRESS_KEY,
};
use conclave_primitives::{contention::QueryResult, coordinator};
use conclave_proto::{
    internal::{AttachSession, CloseSession, OpenSession, WithdrawRequest, command::Body},
    v1::{self, session_server::Session},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    api::native::{convert, dispatch::service, events, renewal, validate},
    methods::Method,
    metrics::Counted,
    node::{
        caller,
        context::ServiceContext,
        replicated::filled_page,
        status::{ApiError, Invalid},
    },
};

const UNEXPECTED_RESPONSE: ApiError = ApiError::Internal("session");

service! {
    SessionService: Session {
        open(OpenSessionRequest) -> OpenSessionResponse: SessionOpen,
        attach(AttachSessionRequest) -> AttachSessionResponse: SessionAttach,
        close(CloseSessionRequest) -> CloseSessionResponse: SessionClose,
        withdraw(WithdrawRequest) -> WithdrawResponse: SessionWithdraw,
        list(ListSessionsRequest) -> ListSessionsResponse: SessionList,
    }

    async fn renew(
        &self,
        request: Request<v1::RenewSessionRequest>,
    ) -> Result<Response<v1::RenewSessionResponse>, Status> {
        renewal::unary(&self.0, request).await
    }

    type WatchStream = Counted<ReceiverStream<Result<v1::SessionEvent, Status>>>;

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchSessionsRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let subscribe = async {
            let events = events::subscribe(Arc::clone(&self.0), request.into_inner());
            Ok(ReceiverStream::new(events))
        };
        self.0.stream(Method::SessionWatch, subscribe).await
    }
}

pub(crate) async fn open(
    context: &ServiceContext,
    request: v1::OpenSessionRequest,
) -> Result<v1::OpenSessionResponse, ApiError> {
    validate::session_info(&request.name, &request.metadata)?;
    let ttl_ms = validate::ttl_ms(request.ttl_ms)?;
    validate::secret(&request.secret)?;
    let v1::OpenSessionRequest {
        name,
        mut metadata,
        secret,
        ..
    } = request;
    metadata.insert(ADDRESS_KEY.to_owned(), caller::address().to_string());
    let response = context
        .command(Body::OpenSession(OpenSession {
            ttl_ms,
            name,
            metadata,
            secret,
        }))
        .await?;
    let AnswerBody::SessionOpened { session, ttl_ms } = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let header = context.header(response.revision, response.term);
    Ok(v1::OpenSessionResponse {
        header,
        session_id: session.0,
        ttl_ms,
    })
}

pub(crate) async fn attach(
    context: &ServiceContext,
    request: v1::AttachSessionRequest,
) -> Result<v1::AttachSessionResponse, ApiError> {
    validate::secret(&request.secret)?;
    let session_id = validate::session(request.session_id)?.0;
    let v1::AttachSessionRequest {
        secret,
        replaces,
        nonce,
        wanted,
        ..
    } = request;
    if wanted.len() > limits::REQUESTS_OPEN_MAX {
        return Err(Invalid::Argument("wanted: too many entries").into());
    }
    let attach = Body::AttachSession(AttachSession {
        session_id,
        secret,
        replaces,
        nonce,
        wanted,
    });
    let response = context.priority_command(attach).await?;
    let AnswerBody::SessionAttached {
        attachment,
        last_request,
        ttl_ms,
        holdings:
            coordinator::QueryResult::Contention(QueryResult::Grants {
                grants, waiting, ..
            }),
    } = response.body
    else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok(v1::AttachSessionResponse {
        header: context.header(response.revision, response.term),
        attachment,
        last_request,
        ttl_ms,
        grants: grants.into_iter().map(convert::held).collect(),
        places: waiting.into_iter().map(convert::place).collect(),
    })
}

pub(crate) async fn close(
    context: &ServiceContext,
    request: v1::CloseSessionRequest,
) -> Result<v1::CloseSessionResponse, ApiError> {
    let session_id = validate::session(request.session_id)?.0;
    let response = context
        .priority_command(Body::CloseSession(CloseSession {
            session_id,
            attachment: request.attachment,
        }))
        .await?;
    let header = context.header(response.revision, response.term);
    Ok(v1::CloseSessionResponse { header })
}

/// Cancels a waiting request. This frees a queue slot, so it has priority over other commands.
pub(crate) async fn withdraw(
    context: &ServiceContext,
    request: v1::WithdrawRequest,
) -> Result<v1::WithdrawResponse, ApiError> {
    let session_id = validate::session(request.session_id)?.0;
    let request = validate::number(request.number)?;
    if request.number == 0 {
        return Err(Invalid::Argument("number: must identify a waiting request").into());
    }
    let withdraw = Body::WithdrawRequest(WithdrawRequest {
        session_id,
        request: Some(request),
    });
    let response = context.priority_command(withdraw).await?;
    let header = context.header(response.revision, response.term);
    Ok(v1::WithdrawResponse { header })
}

async fn list(
    context: &ServiceContext,
    request: v1::ListSessionsRequest,
) -> Result<v1::ListSessionsResponse, ApiError> {
    let limit = match request.limit as usize {
        0 => limits::LIST_SESSIONS_MAX,
        limit => limit.min(limits::LIST_SESSIONS_MAX),
    };
    let after = (request.after != 0).then_some(SessionId(request.after));
    let read = async |after| {
        let response = context.read(Query::Sessions { after, limit }).await?;
        let AnswerBody::Sessions {
            log_time_ms,
            sessions,
            next,
        } = response.body
        else {
            return Err(UNEXPECTED_RESPONSE);
        };
        let sessions = convert::session_infos(context, sessions, log_time_ms).await?;
        let header = context.header(response.revision, response.term);
        Ok((header, sessions, next.map(Some)))
    };
    let (header, sessions, more) = filled_page(after, read).await?;
    Ok(v1::ListSessionsResponse {
        header,
        sessions,
        more,
    })
}
