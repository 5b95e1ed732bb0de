//! The call that searches a queue.

use conclave_core::limits;
use conclave_primitives::{
    coordinator::{Query, QueryResult},
    queue::{Cursor, Found, JobNumber, Search, SearchStep},
};
use conclave_proto::{internal::JobHeader, v1};

use super::{UNEXPECTED_RESPONSE, bodies, convert::job_info};
use crate::{
    api::native::validate,
    node::{
        context::ServiceContext,
        replicated::{Header, query},
        status::{ApiError, Invalid},
    },
};

/// The longest text to search for in bodies and errors. A stored error is no longer than this, and
/// it bounds the cost of each comparison.
const SEARCHED_BYTES_MAX: usize = 1_024;

pub(crate) async fn find(
    context: &ServiceContext,
    request: v1::FindJobsRequest,
) -> Result<v1::FindJobsResponse, ApiError> {
    let range = (request.after, request.up_to);
    let search = search(request)?;
    let (header, found) = step(context, &search, range).await?;
    Ok(v1::FindJobsResponse {
        header,
        after: found.after,
        up_to: found.up_to,
        examined: found.examined as u64,
        total: found.total as u64,
        cursor: found.cursor.map(|it| it.to_string()).unwrap_or_default(),
        finished: search.finished,
        jobs: found.jobs.into_iter().map(job_info).collect(),
    })
}

/// One step of a search, which also covers the bodies on disk.
pub(super) async fn step(
    context: &ServiceContext,
    search: &Search,
    range: (JobNumber, JobNumber),
) -> Result<(Header, Found), ApiError> {
    let step = Query::Search(SearchStep::new(search.clone(), range));
    let (header, QueryResult::Search(mut found)) = query(context, step).await? else {
        return Err(UNEXPECTED_RESPONSE);
    };
    let body_bytes_max = Some(search.body_bytes_max).filter(|it| *it != 0);
    let body_bytes_max = body_bytes_max.unwrap_or(usize::MAX);
    let matches = |job: &_| search.has_contents(job);
    found.jobs = bodies::load_listed(context, found.jobs, body_bytes_max, matches).await?;
    if found.jobs.len() > search.matches_max() {
        found.jobs.truncate(search.matches_max());
        found.after = found.jobs.last().map_or(found.after, |it| it.number);
    }
    Ok((header, found))
}

pub(super) fn search(request: v1::FindJobsRequest) -> Result<Search, ApiError> {
    validate::lock_name(&request.queue)?;
    let headers = request.headers.iter();
    let header_bytes: usize = headers.map(|(name, value)| name.len() + value.len()).sum();
    let labels = [&request.group, &request.batch, &request.key];
    if request.body.len().max(request.error.len()) > SEARCHED_BYTES_MAX {
        return Err(Invalid::Argument("body, error: must be at most 1,024 bytes each").into());
    } else if labels
        .iter()
        .any(|it| it.len() > limits::JOB_LABEL_BYTES_MAX)
    {
        let long = "group, batch, key: must be at most 1,024 bytes each";
        return Err(Invalid::Argument(long).into());
    } else if header_bytes > limits::JOB_HEADERS_BYTES_MAX {
        return Err(Invalid::Argument("headers: must be at most 16 KiB in total").into());
    }
    Ok(Search {
        finished: request.finished,
        cursor: cursor(&request)?,
        queue: request.queue,
        body: request.body.into(),
        headers: request
            .headers
            .into_iter()
            .map(|(name, value)| JobHeader { name, value })
            .collect(),
        error: request.error,
        group: request.group,
        batch: request.batch,
        key: request.key,
        dead_only: request.dead_only,
        limit: request.limit as usize,
        body_bytes_max: request.body_bytes_max as usize,
    })
}

/// Checks what is special about a search of finished jobs, and returns where it continues.
fn cursor(request: &v1::FindJobsRequest) -> Result<Option<Cursor>, Invalid> {
    let has_others = !request.headers.is_empty()
        || !request.error.is_empty()
        || !request.batch.is_empty()
        || request.dead_only
        || (request.after, request.up_to) != (0, 0);
    if request.finished && has_others {
        let others = "finished: finished jobs can be searched only by body, group and key";
        return Err(Invalid::Argument(others));
    }
    match request.cursor.parse() {
        _ if request.cursor.is_empty() => Ok(None),
        Ok(cursor) if request.finished => Ok(Some(cursor)),
        _ => Err(Invalid::Argument(
            "cursor: must come from the previous step of a search of finished jobs",
        )),
    }
}
