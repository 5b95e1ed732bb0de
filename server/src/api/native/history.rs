//! `conclave.v1.History`.

mod filter;
mod gaps;
mod summary;

use std::{cmp::Reverse, sync::Arc};

use bytes::Bytes;
use conclave_core::{
    auth::{Auth, Caller, Denied},
    history::{Event, Events, Holder, Restore, Subject, limit_fields},
    limits,
    machine::View,
    state::describe_deleted,
};
use conclave_primitives::{Coordinator, visible_part};
use conclave_proto::v1::{self, history_server::History};
use prost::Message as _;

use self::filter::Filter;
use super::dispatch::service;
use crate::{
    node::{caller, context::ServiceContext, replicated::inspect, status::ApiError},
    wall_clock::now_ms,
    worker,
};

/// Current grants per response. They are copied on the node's thread, and only supplement the past
/// events, so a short list suffices.
const HELD_MAX: usize = 100;

service! {
    HistoryService: History {
        list(ListHistoryRequest) -> ListHistoryResponse: HistoryList,
    }
}

/// What a search needs from the state. It is copied quickly, and searched on another thread.
struct Copied {
    events: Events,
    auth: Arc<Auth>,
    /// The matching current grants.
    held: Vec<Event>,
    has_more_grants: bool,
    /// The queue of the job that was asked for, if that still exists.
    queue: Option<Bytes>,
}

async fn list(
    context: &ServiceContext,
    request: v1::ListHistoryRequest,
) -> Result<v1::ListHistoryResponse, ApiError> {
    let filter = Filter::new(request)?;
    let caller = caller::current();
    let asked = (filter.clone(), caller.clone());
    let read = move |machine: &_, view: View<'_>| Ok(copy(machine, view, &asked.0, &asked.1));
    let (header, copied) = inspect(context, read).await?;
    let found = worker::run(search(copied, filter, caller)).await?;
    Ok(v1::ListHistoryResponse { header, ..found })
}

fn copy(machine: &Coordinator, view: View<'_>, filter: &Filter, caller: &Caller) -> Copied {
    let scope = filter.grant_scope();
    let mut grants = scope.iter().flat_map(|it| machine.grants(view, it));
    let visited = grants.by_ref().take(limits::LIST_NAMES_MAX).flatten();
    let visible = visited.filter_map(|it| visible_part(&view.reader, caller.user(), it));
    let mut held = Vec::from_iter(visible.filter(|it| filter.matches(it)).take(HELD_MAX + 1));
    let has_more_grants = held.len() > HELD_MAX || grants.next().is_some();
    held.truncate(HELD_MAX);
    Copied {
        events: view.system.history().events().clone(),
        auth: Arc::clone(view.system.auth()),
        held,
        has_more_grants,
        queue: machine
            .queue_of(filter.job)
            .map(|it| Bytes::copy_from_slice(it.as_bytes())),
    }
}

async fn search(
    copied: Copied,
    mut filter: Filter,
    caller: Caller,
) -> Result<v1::ListHistoryResponse, Denied> {
    let Copied { events, held, .. } = copied;
    let permit = copied.auth.permit(&caller)?;
    let visible = |event| visible_part(&permit, caller.user(), event);
    if filter.example().is_some_and(|it| visible(it).is_none()) {
        return Err(Denied::NotPermitted);
    }
    filter.locate_job(copied.queue, &events);
    let restores = events.restores();
    let found = newest_matches(&events, &filter, visible).await;
    let (page, next) = page(found, filter.limit, &restores);
    let dropped_ms = filter.complete_since_ms(&events);
    let gaps = gaps::all(dropped_ms, &restores);
    let current = held.into_iter().map(|it| public(it, &restores));
    Ok(v1::ListHistoryResponse {
        header: None,
        events: current.chain(page).collect(),
        next,
        complete_since_ms: gaps.iter().map(|it| it.until_ms).max().unwrap_or(0),
        now_ms: now_ms(),
        gaps,
        has_more_grants: copied.has_more_grants,
    })
}

/// The newest matches that the caller may see: one more than the limit, if there are so many.
async fn newest_matches(
    events: &Events,
    filter: &Filter,
    visible: impl Fn(Event) -> Option<Event>,
) -> Vec<Event> {
    let mut found = Vec::new();
    for category in filter.categories() {
        let needle = filter.needle(category);
        let all = events.newest_first(category, filter.before, &needle);
        // Match again after `visible`, so that a condition reveals nothing about a hidden field.
        let matches = all.filter(|it| filter.matches(it)).filter_map(&visible);
        let matches = matches.filter(|it| filter.matches(it));
        found.extend(matches.take(filter.limit + 1));
        found.sort_unstable_by_key(|event: &Event| Reverse(event.number));
        found.truncate(filter.limit + 1);
        // Yield after each category, since TLS handshakes share this thread.
        tokio::task::yield_now().await;
    }
    found
}

/// The events that fit in a response, and where to continue.
fn page(found: Vec<Event>, limit: usize, restores: &[Restore]) -> (Vec<v1::HistoryEvent>, u64) {
    let count = found.len();
    let mut bytes = 0;
    let fits = |event: &v1::HistoryEvent| {
        bytes += event.encoded_len();
        bytes <= limits::LIST_VALUES_BYTES_MAX
    };
    let page = found.into_iter().take(limit).map(|it| public(it, restores));
    let page = Vec::from_iter(page.take_while(fits));
    let last = page.last().filter(|_| page.len() < count);
    let next = last.map_or(0, |event| event.number);
    (page, next)
}

fn public(mut event: Event, restores: &[Restore]) -> v1::HistoryEvent {
    // Apply version 6 stored owners of any length, and current grants are not stored.
    limit_fields(&mut event);
    let uncertainty = gaps::uncertainty(&event, restores);
    v1::HistoryEvent {
        summary: summary::of(&event, uncertainty.as_ref()),
        name: match event.subject() {
            Subject::Keys => event.name.escape_ascii().to_string(),
            _ => String::from_utf8_lossy(&event.name).into_owned(),
        },
        detail: match event.subject() {
            Subject::Keys => describe_deleted(&event),
            _ => event.detail,
        },
        number: event.number,
        time_ms: event.time_ms,
        subject: event.subject,
        action: event.action,
        user: event.user,
        address: event.address,
        holder: event.holder.map(holder),
        token: event.token,
        since_ms: event.since_ms,
        jobs: event.jobs,
        attempt: event.attempt,
        schedule: event.schedule,
        count: event.count,
        unknown: uncertainty.map(|it| it.gap),
        first_job: event.first_job,
        last_job: event.last_job,
    }
}

fn holder(holder: Holder) -> v1::HistoryHolder {
    v1::HistoryHolder {
        session_id: holder.session_id,
        name: holder.name,
        user: holder.user,
        address: holder.address,
        owner: holder.owner,
    }
}
