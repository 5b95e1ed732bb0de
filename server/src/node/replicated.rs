//! Runs commands and queries on the primitives for the native API.

use std::{sync::Arc, time::Duration};

use conclave_core::{
    auth::Denied,
    ids::SessionId,
    limits,
    machine::View,
    replica::{AnswerBody, Failure, Query},
};
use conclave_primitives::{
    Coordinator,
    coordinator::{self, Guarded, Reply},
};
use conclave_proto::{
    internal::command::Body,
    internal::{LockCancel, primitive_command::Contention},
    v1,
};
use futures_util::FutureExt as _;
use tokio::{
    sync::oneshot,
    time::{self, Instant},
};

use crate::node::{
    caller,
    context::ServiceContext,
    status::{ApiError, Invalid},
};

/// How long to try withdrawing an abandoned call. It outlasts a change of leader, but attempts must
/// not pile up during a long outage. The call then stays queued until its session ends.
const WITHDRAW_FOR: Duration = Duration::from_secs(60);
/// Backoff between attempts: the default election timeout, since they fail while there is no leader
/// or the member is overloaded.
const WITHDRAW_PAUSE: Duration = Duration::from_millis(500);

/// The timeout of each local read in a scrape. Well below Prometheus' default of 10 s, since a
/// member that hangs must still report its other metrics.
pub(crate) const LOCAL_READ_WITHIN: Duration = Duration::from_secs(1);

const UNEXPECTED_RESPONSE: ApiError = ApiError::Internal("primitive");
/// The client reused a request ID for a different request.
pub(crate) const REQUEST_ID_REUSED: Invalid =
    Invalid::Argument("number: already used for a different request");

pub(crate) type Header = Option<v1::ResponseHeader>;

/// Replicates a command. Commands that release a resource have priority.
pub(crate) fn run(
    context: &ServiceContext,
    command: impl Into<Guarded>,
) -> impl Future<Output = Result<(Header, Reply), ApiError>> {
    run_renewing(context, command.into(), None)
}

/// Like [`run`], but also renews the given session. It is not `async`, since each waiting call
/// would keep a copy of the command's space.
fn run_renewing(
    context: &ServiceContext,
    command: Guarded,
    renews: Option<SessionId>,
) -> impl Future<Output = Result<(Header, Reply), ApiError>> {
    context.primitive_command(command, renews).map(|response| {
        let response = response?;
        let AnswerBody::Machine(Ok(reply)) = response.body else {
            return Err(UNEXPECTED_RESPONSE);
        };
        Ok((context.header(response.revision, response.term), reply))
    })
}

/// Runs a queueing command that has no request ID, so its client cannot cancel it. The server tags
/// it, and withdraws it by that tag if the call is dropped or its outcome is unknown.
pub(crate) async fn run_without_request_id(
    context: &Arc<ServiceContext>,
    (name, session_id, owner): (String, i64, String),
    renews: Option<SessionId>,
    tagged: impl FnOnce(u64) -> Contention,
) -> Result<(Header, Reply), ApiError> {
    let tag = context.tag();
    let mut abandoned = Abandoned {
        context: Arc::clone(context),
        cancel: Some(LockCancel {
            name,
            session_id,
            owner,
            hold: tag,
            request: None,
        }),
    };
    let outcome = run_renewing(context, tagged(tag).into(), renews).await;
    if outcome != Err(Failure::OutcomeUnknown.into()) {
        abandoned.cancel = None;
    }
    outcome
}

/// Withdraws a call in the background on drop, unless `cancel` is `None`.
struct Abandoned {
    context: Arc<ServiceContext>,
    cancel: Option<LockCancel>,
}

impl Drop for Abandoned {
    fn drop(&mut self) {
        if let Some(cancel) = self.cancel.take() {
            let withdrawn = withdraw(Arc::clone(&self.context), cancel);
            tokio::spawn(caller::as_member(withdrawn));
        }
    }
}

/// Retries a command that undoes an abandoned call. Returns false if it gives up. The command must
/// not overtake the call, so it avoids the priority queue; this member forwards both in order.
pub(crate) async fn clean_up(context: &ServiceContext, body: Body) -> bool {
    let until = Instant::now() + WITHDRAW_FOR;
    while Instant::now() < until {
        match context.command(body.clone()).await {
            Err(ApiError::Failed(Failure::ShuttingDown)) => return true,
            Err(ApiError::Failed(_)) => time::sleep(WITHDRAW_PAUSE).await,
            Ok(_) | Err(_) => return true,
        }
    }
    false
}

async fn withdraw(context: Arc<ServiceContext>, cancel: LockCancel) {
    let body = coordinator::command(Contention::LockCancel(cancel.clone()));
    if clean_up(&context, body).await {
        return;
    }
    tracing::warn!(lock = cancel.name, session = %format_args!("{:x}", cancel.session_id),
        "cannot cancel an abandoned call");
}

pub(crate) async fn query(
    context: &ServiceContext,
    query: coordinator::Query,
) -> Result<(Header, coordinator::QueryResult), ApiError> {
    let response = context.read(Query::Machine(query)).await?;
    let AnswerBody::Query(found) = response.body else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok((context.header(response.revision, response.term), found))
}

/// Runs a linearizable read that is no query. `read` runs on the node's thread, so its work must be
/// bounded, and it must check the permissions in its view.
pub(crate) async fn inspect<T: Send + 'static>(
    context: &ServiceContext,
    read: impl FnOnce(&Coordinator, View<'_>) -> Result<T, Denied> + Send + 'static,
) -> Result<(Header, T), ApiError> {
    let confirmed = context.read(Query::Barrier).await?;
    let header = context.header(confirmed.revision, confirmed.term);
    Ok((header, inspect_local(context, read).await?))
}

/// Like [`inspect`], on this member's applied state.
pub(crate) async fn inspect_local<T: Send + 'static>(
    context: &ServiceContext,
    read: impl FnOnce(&Coordinator, View<'_>) -> Result<T, Denied> + Send + 'static,
) -> Result<T, ApiError> {
    let caller = caller::current();
    let (sender, receiver) = oneshot::channel();
    context.handle.inspect(Box::new(move |state| {
        let found = state.map_err(ApiError::Failed).and_then(|(state, now)| {
            let reader = state.system().auth().permit(&caller)?;
            let view = View {
                now,
                reader,
                ..state.view()
            };
            Ok(read(state.machine(), view)?)
        });
        sender.send(found).ok();
    }))?;
    receiver.await.unwrap_or(Err(Failure::ShuttingDown.into()))
}

/// Reads a list from this member's applied state, until it ends, a read fails or `within` has
/// passed. `add` takes each page, and returns the name after which the next one begins.
pub(crate) async fn local_pages(
    context: &ServiceContext,
    within: Duration,
    ask: impl Fn(String) -> coordinator::Query,
    mut add: impl FnMut(coordinator::QueryResult) -> Option<String>,
) {
    let mut next = Some(String::new());
    let until = Instant::now() + within;
    while let Some(after) = next.take().filter(|_| Instant::now() < until) {
        let read = context.read_local(Query::Machine(ask(after)));
        if let Ok(Ok(response)) = time::timeout(LOCAL_READ_WITHIN, read).await
            && let AnswerBody::Query(page) = response.body
        {
            next = add(page);
        }
    }
}

/// Reads pages until one is non-empty or the list ends, since clients resume after their last
/// entry. `read` returns a page and the next cursor. Truncates the page to the size that gRPC
/// clients accept, and returns whether more entries may follow.
pub(crate) async fn filled_page<C, T: prost::Message, F>(
    mut after: C,
    read: impl Fn(C) -> F,
) -> Result<(Header, Vec<T>, bool), ApiError>
where
    F: Future<Output = Result<(Header, Vec<T>, Option<C>), ApiError>>,
{
    loop {
        match read(after).await? {
            (_, entries, Some(next)) if entries.is_empty() => after = next,
            (header, mut entries, next) => {
                let mut bytes = entries.first().map_or(0, T::encoded_len);
                let too_many = entries.iter().skip(1).position(|entry| {
                    bytes += entry.encoded_len();
                    bytes > limits::LIST_BYTES_MAX
                });
                entries.truncate(too_many.map_or(usize::MAX, |at| at + 1));
                return Ok((header, entries, next.is_some() || too_many.is_some()));
            }
        }
    }
}
