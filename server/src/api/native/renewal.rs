//! `Session.Renew`, which also tells a client what it holds if it may have missed an event.
//!
//! A client learns on its session's event stream that it was granted a slot, has lost a lock, or
//! should step down. That stream can hang without an error, while renewals still succeed over
//! another connection. The client would then go on trusting a lost lock, or never serve its slot.
//!
//! For example, a session with a TTL of 10 s loses a lock by force at 12:00:00, and the event never
//! arrives. To keep the session, the client must get a response to some renewal by 12:00:10. Every
//! response until then lists what the session holds, so the client sees that the lock is gone.
//!
//! The rule: for one TTL after a session's event, the leader flags its responses to renewals. If
//! the client has sent the header `conclave-renewal-events: 1`, this member then reads the
//! session's grants, waits, claims and requests to step down, and adds them as `attached`. The
//! events themselves are not repeated. See `docs/internals/decisions/succession.md`.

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

/// Whether the client has asked for `attached`. The renewals of a client that ignores it must not
/// depend on the read that it needs.
pub(super) fn wants_events<T>(request: &Request<T>) -> bool {
    request
        .metadata()
        .get(RENEWAL_EVENTS_HEADER)
        .is_some_and(|it| it == "1")
}

/// Serves a unary call. Its response never waits for the budget, even if it lists many grants.
pub(super) async fn unary(
    context: &ServiceContext,
    request: Request<v1::RenewSessionRequest>,
) -> Result<Response<v1::RenewSessionResponse>, Status> {
    let wants = wants_events(&request);
    let target = request.get_ref().target();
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
    let AnswerBody::Renewed { ttl_ms, has_news } = response.body else {
        return Err(ApiError::Internal("renewal"));
    };
    let mut header = context.header(response.revision, response.term);
    let mut attached = None;
    if has_news && WANTS_EVENTS.try_with(|it| *it).unwrap_or(false) {
        // If reading the grants fails, so must the renewal: the client would go on trusting a lost
        // grant.
        let (at, details) = Box::pin(detailed(context, Query::GrantsOf(of.session))).await?;
        (header, attached) = (at, Some(convert::attached(details)?));
    }
    Ok(v1::RenewSessionResponse {
        header,
        ttl_ms,
        attached,
    })
}
