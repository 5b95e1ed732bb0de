//! The calls that change and list the groups of a queue.

use std::cmp::Reverse;

use conclave_core::limits;
use conclave_primitives::{
    coordinator::{Query, QueryResult},
    queue::{GroupPage, GroupQuery},
};
use conclave_proto::{
    internal::{QueueConfigureGroup, queue_command::Command},
    v1,
};

use super::{
    NOBODY, UNEXPECTED_RESPONSE,
    convert::{group_info, group_rate},
    execute,
};
use crate::{
    api::native::validate,
    node::{
        context::ServiceContext,
        replicated::{Header, query},
        status::{ApiError, Invalid},
    },
};

pub(crate) async fn configure_group(
    context: &ServiceContext,
    request: v1::ConfigureGroupRequest,
) -> Result<v1::ConfigureGroupResponse, ApiError> {
    validate::lock_name(&request.queue)?;
    if !(1..=limits::JOB_LABEL_BYTES_MAX).contains(&request.group.len()) {
        return Err(Invalid::Argument("group: must be 1 to 1,024 bytes").into());
    }
    if request.pause_ms.is_some() && request.paused != Some(true) {
        return Err(Invalid::Argument("pause_ms: only allowed if `paused` is true").into());
    }
    let change = Command::ConfigureGroup(QueueConfigureGroup {
        queue: request.queue,
        group: request.group,
        paused: request.paused,
        pause_ms: request.pause_ms,
        rate: request.rate.map(group_rate).transpose()?,
        concurrency: request.concurrency,
    });
    let (header, _) = execute(context, NOBODY, change).await?;
    Ok(v1::ConfigureGroupResponse { header })
}

pub(crate) async fn list_groups(
    context: &ServiceContext,
    request: v1::ListGroupsRequest,
) -> Result<v1::ListGroupsResponse, ApiError> {
    let (mut query, limit) = first_step(request)?;
    let mut groups = Vec::new();
    loop {
        let (header, page) = step(context, query.clone()).await?;
        groups.extend(page.groups);
        if query.by_backlog {
            // The sort is stable, so names break ties.
            groups.sort_by_key(|group| Reverse(group.waiting));
        }
        groups.truncate(query.limit);
        let more = groups.len() > limit;
        match page.next {
            Some(after) if query.by_backlog || !more => query.after = after,
            _ => {
                return Ok(v1::ListGroupsResponse {
                    header,
                    groups: groups.into_iter().take(limit).map(group_info).collect(),
                    more,
                    total: page.total,
                });
            }
        }
    }
}

/// Also returns how many groups to list. The query asks for one more, which shows whether more follow.
fn first_step(request: v1::ListGroupsRequest) -> Result<(GroupQuery, usize), Invalid> {
    validate::lock_name(&request.queue)?;
    if request.group.len().max(request.after.len()) > limits::JOB_LABEL_BYTES_MAX {
        let long = "group, after: must be at most 1,024 bytes each";
        return Err(Invalid::Argument(long));
    }
    if request.by_backlog && !request.after.is_empty() {
        return Err(Invalid::Argument("by_backlog, after: only one may be set"));
    }
    let limit = match request.limit as usize {
        0 => limits::LIST_QUEUES_MAX,
        limit => limit.min(limits::LIST_QUEUES_MAX),
    };
    let query = GroupQuery {
        queue: request.queue,
        group: request.group,
        paused_only: request.paused_only,
        by_backlog: request.by_backlog,
        after: request.after,
        limit: limit + 1,
    };
    Ok((query, limit))
}

async fn step(context: &ServiceContext, step: GroupQuery) -> Result<(Header, GroupPage), ApiError> {
    match query(context, Query::Groups(step)).await? {
        (header, QueryResult::Groups(page)) => Ok((header, page)),
        _ => Err(UNEXPECTED_RESPONSE),
    }
}
