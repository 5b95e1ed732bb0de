//! `Session.Renew`, which repeats a session's recent events to a client that asks for them.

use conclave_core::{ids::Attachment, replica::AnswerBody};
use conclave_primitives::contention::Query;
use conclave_proto::{RENEWAL_EVENTS_HEADER, v1};
use tonic::{Request, Response, Status};

use crate::{
    api::{
        native::{convert, lock::detailed, validate},
        response::{self, Outgoing},
    },
    methods::Method,
    node::{context::ServiceContext, status::ApiError, target::Targeted as _},
};

tokio::task_local! {
    /// Whether the current call, or its channel, [`wants_events`].
    pub(super) static WANTS_EVENTS: bool;
}

/// Released clients do not ask, and their renewals must not depend on a read.
pub(super) fn wants_events<T>(request: &Request<T>) -> bool {
    (request.metadata().get(RENEWAL_EVENTS_HEADER)).is_some_and(|it| it == "1")
}

/// Serves a unary call. Its response never waits for the budget, even if it lists many grants.
pub(super) async fn unary(
    context: &ServiceContext,
    request: Request<v1::RenewSessionRequest>,
) -> Result<Response<v1::RenewSessionResponse>, Status> {
    let (wants, target) = (wants_events(&request), request.get_ref().target());
    let work = std::pin::pin!(WANTS_EVENTS.scope(wants, renew(context, request.into_inner())));
    let renewed = context.serve(Method::SessionRenew, target, work).await?;
    let message = Outgoing::from(renewed.into_inner()).forced(&context.budget);
    Ok(response::unary(&context.budget, message))
}

pub(crate) async fn renew(
    context: &ServiceContext,
    request: v1::RenewSessionRequest,
) -> Result<v1::RenewSessionResponse, ApiError> {
    let of = Attachment {
        session: validate::session(request.session_id)?,
        number: request.attachment,
    };
    let response = context.renew(of).await?;
    let AnswerBody::Renewed { ttl_ms } = response.body else {
        return Err(ApiError::Internal("renewal"));
    };
    let (mut header, mut attached) = (context.header(response.revision, response.term), None);
    if response.has_news() && WANTS_EVENTS.try_with(|it| *it).unwrap_or(false) {
        // If this fails, so must the renewal: the client would go on trusting a lost grant.
        let (at, details) = Box::pin(detailed(context, Query::GrantsOf(of.session))).await?;
        (header, attached) = (at, Some(convert::attached(details)?));
    }
    Ok(v1::RenewSessionResponse {
        header,
        ttl_ms,
        attached,
    })
}
