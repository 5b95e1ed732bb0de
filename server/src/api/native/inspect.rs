//! `conclave.v1.Inspect`.

use bytes::Bytes;
use conclave_core::{
    browse::{Browse, Entry},
    ids::SessionId,
    keyspace::RESERVED_PREFIX,
    limits,
    replica::{AnswerBody, Query},
};
use conclave_primitives::{contention, coordinator, name};
use conclave_proto::v1::{self, inspect_server::Inspect};

use super::{
    cluster, convert,
    dispatch::service,
    queue::{claimed_by, in_stage as jobs},
    validate,
};
use crate::node::{
    caller,
    context::ServiceContext,
    load::{Load, latencies},
    replicated::query,
    status::{ApiError, Invalid},
};

const UNEXPECTED_RESPONSE: ApiError = ApiError::Internal("inspect");
/// The longest text to search for in keys. It fits any fragment that a person would type, and
/// bounds the cost of each comparison.
const SEARCHED_BYTES_MAX: usize = 256;
/// The longest preview of a value, with which the values of a full page take about 1 MiB.
const VALUE_BYTES_MAX: usize = 1_024;
/// How many reads one call may spend on a search that finds nothing. More would save the client
/// round trips, but keep it longer without a response.
const READS_MAX: usize = 16;
/// Entries per list of a session. The response is an overview for a person, so longer lists are
/// truncated and not paged.
const HOLDINGS_MAX: usize = 100;
/// Total bytes of the listed keys. One key can be as large as a request, so their number does not
/// bound the response.
const KEYS_BYTES_MAX: usize = 256 << 10;
/// A session with more keys is shown without its grants and keys, since listing those visits them
/// all in one step of the event loop.
const SESSION_KEYS_MAX: u64 = 10_000;

service! {
    InspectService: Inspect {
        member(InspectMemberRequest) -> InspectMemberResponse: InspectMember,
        keys(InspectKeysRequest) -> InspectKeysResponse: InspectKeys,
        session(InspectSessionRequest) -> InspectSessionResponse: InspectSession,
        jobs(InspectJobsRequest) -> ShowJobsResponse: InspectJobs,
        callers(InspectCallersRequest) -> InspectCallersResponse: InspectCallers,
    }
}

async fn member(
    context: &ServiceContext,
    _: v1::InspectMemberRequest,
) -> Result<v1::InspectMemberResponse, ApiError> {
    let status = context.handle.status();
    let caller = caller::current();
    let peers = context
        .peers
        .reports()
        .into_iter()
        .map(|link| v1::PeerStatus {
            member_id: link.id.0,
            reachable: link.is_reachable(),
            stored_index: status
                .stored
                .iter()
                .find_map(|(id, index)| (*id == link.id).then_some(*index)),
        });
    let user = caller.user().filter(|_| status.auth.is_enabled());
    Ok(v1::InspectMemberResponse {
        status: Some(cluster::status(context)),
        user: user.unwrap_or_default().to_owned(),
        is_root: status.auth.permit(&caller)?.administer().is_ok(),
        quota_bytes: context.settings.quota_bytes,
        peers: peers.collect(),
        requests: context.metrics.requests(),
        latencies: latencies(&context.metrics),
        now_ms: crate::wall_clock::now_ms(),
    })
}

async fn callers(
    context: &ServiceContext,
    _: v1::InspectCallersRequest,
) -> Result<v1::InspectCallersResponse, ApiError> {
    let status = context.handle.status();
    let caller = caller::current();
    let is_root = status.auth.permit(&caller)?.administer().is_ok();
    let only = (!is_root).then(|| caller.user().unwrap_or_default().to_owned());
    let own = Load::of(context).report(only.as_deref());
    let others = context.peers.loads(only).await;
    Ok(v1::InspectCallersResponse {
        header: context.header(status.revision, status.term),
        callers: own.callers.clone(),
        interval_ms: own.interval_ms,
        members: [own].into_iter().chain(others).collect(),
    })
}

async fn keys(
    context: &ServiceContext,
    request: v1::InspectKeysRequest,
) -> Result<v1::InspectKeysResponse, ApiError> {
    let value_bytes_max = request.value_bytes_max as usize;
    if request.contains.len() > SEARCHED_BYTES_MAX {
        return Err(Invalid::Argument("contains: must be at most 256 bytes").into());
    } else if value_bytes_max > VALUE_BYTES_MAX {
        return Err(Invalid::Argument("value_bytes_max: must be at most 1,024").into());
    }
    let mut browse = Browse {
        has_folders: !request.flat && request.contains.is_empty(),
        prefix: request.prefix,
        from: request.from,
        contains: request.contains,
        limit: match request.limit as usize {
            0 => limits::LIST_KEYS_MAX,
            limit => limit.min(limits::LIST_KEYS_MAX),
        },
    };
    let mut response = v1::InspectKeysResponse::default();
    for _ in 0..READS_MAX {
        let read = context.read(Query::Browse(browse.clone())).await?;
        let AnswerBody::Listing(listing) = read.body else {
            return Err(UNEXPECTED_RESPONSE);
        };
        let entries = listing.entries.into_iter();
        response = v1::InspectKeysResponse {
            header: context.header(read.revision, read.term),
            entries: entries
                .map(|entry| key_entry(entry, value_bytes_max))
                .collect(),
            next: listing.next.unwrap_or_default(),
        };
        if !response.entries.is_empty() || response.next.is_empty() {
            break;
        }
        browse.from = response.next.clone();
    }
    Ok(response)
}

fn key_entry(entry: Entry, value_bytes_max: usize) -> v1::KeyEntry {
    match entry {
        Entry::Folder(key) => v1::KeyEntry {
            key,
            folder: true,
            ..v1::KeyEntry::default()
        },
        Entry::Key(record) => v1::KeyEntry {
            key: record.key,
            folder: false,
            value: record
                .value
                .slice(..record.value.len().min(value_bytes_max)),
            value_bytes: record.value.len() as u64,
            mod_revision: record.mod_revision,
            lease: record.lease.map_or(0, |lease| lease.0),
        },
    }
}

async fn session(
    context: &ServiceContext,
    request: v1::InspectSessionRequest,
) -> Result<v1::InspectSessionResponse, ApiError> {
    let id = validate::session(request.session_id)?;
    let Some(info) = session_info(context, id).await? else {
        return Ok(v1::InspectSessionResponse::default());
    };
    let claimed = claimed_by(context, id, HOLDINGS_MAX).await?;
    let is_huge = info.keys > SESSION_KEYS_MAX;
    let mut response = v1::InspectSessionResponse {
        header: claimed.header,
        session: Some(info),
        jobs: claimed.jobs,
        truncated: claimed.more || is_huge,
        ..v1::InspectSessionResponse::default()
    };
    if !is_huge {
        add_holdings(context, id, &mut response).await?;
    }
    Ok(response)
}

/// Reads it from the list, which hides the sessions of other users.
async fn session_info(
    context: &ServiceContext,
    id: SessionId,
) -> Result<Option<v1::SessionInfo>, ApiError> {
    let after = id.0.checked_sub(1).map(SessionId);
    let AnswerBody::Sessions {
        log_time_ms,
        mut sessions,
        ..
    } = context
        .read(Query::Sessions { after, limit: 1 })
        .await?
        .body
    else {
        return Err(UNEXPECTED_RESPONSE);
    };
    sessions.retain(|(found, _)| *found == id);
    Ok(convert::session_infos(context, sessions, log_time_ms)
        .await?
        .pop())
}

async fn add_holdings(
    context: &ServiceContext,
    id: SessionId,
    response: &mut v1::InspectSessionResponse,
) -> Result<(), ApiError> {
    let grants = coordinator::Query::Contention(contention::Query::GrantsOf(id));
    let (
        _,
        coordinator::QueryResult::Contention(contention::QueryResult::Grants {
            mut grants,
            mut waiting,
            ..
        }),
    ) = query(context, grants).await?
    else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let mut keys = match context.read(Query::KeysOf(id)).await.map(|read| read.body) {
        Ok(AnswerBody::Keys(keys)) => keys,
        Ok(_) => return Err(UNEXPECTED_RESPONSE),
        // Omit the keys if the session's owner may write but not read them, or if the session has just
        // ended.
        Err(ApiError::Denied(_) | ApiError::SessionEnded(_)) => {
            response.truncated = true;
            Vec::new()
        }
        Err(error) => return Err(error),
    };
    // Any key with a `/` contends for a lock, but only one that is named after its session means to.
    let is_place = |key: &Bytes| name::is_of(key, id);
    grants.retain(|held| is_place(&held.grant.key));
    waiting.retain(|waiting| is_place(&waiting.contends.key));
    keys.retain(|key| !is_place(key) && !key.starts_with(RESERVED_PREFIX));
    response.truncated |= grants.len().max(waiting.len()).max(keys.len()) > HOLDINGS_MAX;
    let count = keys.len();
    let mut bytes = 0;
    keys.retain(|key| {
        bytes += key.len();
        bytes <= KEYS_BYTES_MAX
    });
    response.truncated |= keys.len() < count;
    response.keys = keys.into_iter().take(HOLDINGS_MAX).collect();
    response.grants = grants
        .into_iter()
        .take(HOLDINGS_MAX)
        .map(convert::held)
        .collect();
    response.places = waiting
        .into_iter()
        .take(HOLDINGS_MAX)
        .map(convert::place)
        .collect();
    Ok(())
}
