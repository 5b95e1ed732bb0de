//! Pauses, limits and lists the groups of a queue.

use std::time::Duration;

use conclave_proto::v1::{
    self, ConfigureGroupRequest, GroupInfo, GroupRate, ListGroupsRequest, queue_client::QueueClient,
};

use super::QueueAdmin;
use crate::{
    error::{Error, invalid},
    queue::ms,
    transport::{
        CALL_TIMEOUT, LIST_TIMEOUT, RESPONSE_BYTES_MAX, impl_with_header, multiplexer::named_calls,
        pages,
    },
};

named_calls! {
    "Queue/ConfigureGroup": ConfigureGroupRequest => ConfigureGroupResponse,
}

impl_with_header! {
    Native, v1: ConfigureGroupResponse,
    ListGroupsResponse,
}

/// A change to a group's own limits, for [`QueueAdmin::limit_group`]. What is not set is unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use = "it changes nothing until it is passed to `limit_group`"]
pub struct GroupLimits {
    rate: Option<GroupRate>,
    concurrency: Option<u32>,
}

impl GroupLimits {
    /// Starts at most this many jobs per period, in place of the queue's group rate. 0 jobs removes
    /// the group's own rate.
    pub fn rate(mut self, jobs: u32, period: Duration) -> GroupLimits {
        let rate = self.rate.get_or_insert_default();
        rate.rate_max = Some(jobs);
        rate.rate_period_ms = Some(ms(period));
        self
    }

    /// How many jobs may start at once after an idle time; 0 selects the default. It is kept only
    /// while the group has a rate of its own.
    pub fn burst(mut self, jobs: u32) -> GroupLimits {
        self.rate.get_or_insert_default().burst_max = Some(jobs);
        self
    }

    /// Runs at most this many jobs at a time, in place of the queue's group concurrency; 0 removes
    /// the group's own. Jobs that halt their group when they are dead still run one at a time.
    pub fn concurrency(mut self, jobs: u32) -> GroupLimits {
        self.concurrency = Some(jobs);
        self
    }
}

/// A request for the groups of a queue that have jobs, a pause or limits of their own. Created by
/// [`QueueAdmin::groups`]. The groups are read in steps, so a long list is not a snapshot.
#[derive(Clone, Debug)]
#[must_use = "it lists only in `largest` or `all`"]
pub struct GroupSearch {
    queues: QueueAdmin,
    request: ListGroupsRequest,
}

/// The result of [`GroupSearch::largest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LargestGroups {
    /// The group with the most waiting jobs comes first.
    pub groups: Vec<GroupInfo>,
    /// How many groups the list would have without its limit.
    pub total: u64,
}

impl GroupSearch {
    /// Lists only the paused groups.
    pub fn paused_only(mut self) -> GroupSearch {
        self.request.paused_only = true;
        self
    }

    /// Returns up to `limit` groups with the most waiting jobs. The maximum is 1,000, which 0 selects
    /// too.
    pub async fn largest(&self, limit: u32) -> Result<LargestGroups, Error> {
        let request = ListGroupsRequest {
            limit,
            by_backlog: true,
            ..self.request.clone()
        };
        let page = self.queues.list_groups(request).await?;
        Ok(LargestGroups {
            groups: page.groups,
            total: page.total,
        })
    }

    /// Returns all groups, sorted by name.
    pub async fn all(&self) -> Result<Vec<GroupInfo>, Error> {
        let page = |after| async {
            let request = ListGroupsRequest {
                after,
                ..self.request.clone()
            };
            let page = self.queues.list_groups(request).await?;
            Ok((page.groups, page.more))
        };
        pages::all(|group: &GroupInfo| group.name.clone(), page).await
    }
}

impl QueueAdmin {
    /// Starts no job of this group until [`QueueAdmin::resume_group`]. The group still accepts puts,
    /// and its running jobs go on. It need not have jobs, and the queue then exists even when empty.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] unless the group has 1 to 1,024 bytes, and [`Error::QueueFull`] if
    /// there is no space for the pause.
    pub async fn pause_group(&self, queue: &str, group: &str) -> Result<(), Error> {
        let request = ConfigureGroupRequest {
            paused: Some(true),
            ..unchanged(queue, group)?
        };
        self.configure_group(request).await
    }

    /// Like [`QueueAdmin::pause_group`], but the pause ends after this time. It never shortens an
    /// earlier pause, and zero pauses nothing.
    ///
    /// # Errors
    /// As [`QueueAdmin::pause_group`].
    pub async fn pause_group_for(
        &self,
        queue: &str,
        group: &str,
        duration: Duration,
    ) -> Result<(), Error> {
        let request = ConfigureGroupRequest {
            paused: Some(true),
            pause_ms: Some(ms(duration)),
            ..unchanged(queue, group)?
        };
        self.configure_group(request).await
    }

    /// Ends any pause of this group, also one from a [snooze](crate::Claim::snooze_group).
    ///
    /// # Errors
    /// As [`QueueAdmin::pause_group`], but it needs no space.
    pub async fn resume_group(&self, queue: &str, group: &str) -> Result<(), Error> {
        let request = ConfigureGroupRequest {
            paused: Some(false),
            ..unchanged(queue, group)?
        };
        self.configure_group(request).await
    }

    /// Gives a group a rate or a concurrency of its own. They also apply to jobs that already wait,
    /// and stay until they are set to 0 or the queue is deleted.
    ///
    /// ```no_run
    /// # async fn example(queues: conclave_client::QueueAdmin) -> Result<(), conclave_client::Error> {
    /// use std::time::Duration;
    ///
    /// use conclave_client::GroupLimits;
    ///
    /// let large_plan = GroupLimits::default().rate(50, Duration::from_secs(1)).concurrency(16);
    /// queues.limit_group("hooks", "bolt", large_plan).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`QueueAdmin::pause_group`].
    pub async fn limit_group(
        &self,
        queue: &str,
        group: &str,
        limits: GroupLimits,
    ) -> Result<(), Error> {
        let request = ConfigureGroupRequest {
            rate: limits.rate,
            concurrency: limits.concurrency,
            ..unchanged(queue, group)?
        };
        self.configure_group(request).await
    }

    /// Returns a group, or `None` if it has no jobs, no pause and no limits of its own.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for an empty name.
    pub async fn group(&self, queue: &str, group: &str) -> Result<Option<GroupInfo>, Error> {
        let request = ListGroupsRequest {
            queue: queue.to_owned(),
            group: named(group)?,
            ..ListGroupsRequest::default()
        };
        Ok(self.list_groups(request).await?.groups.pop())
    }

    /// Prepares a list of a queue's groups.
    ///
    /// ```no_run
    /// # async fn example(queues: conclave_client::QueueAdmin) -> Result<(), conclave_client::Error> {
    /// for group in queues.groups("hooks").largest(10).await?.groups {
    ///     println!("{}: {} jobs wait", group.name, group.waiting);
    /// }
    /// let paused = queues.groups("hooks").paused_only().all().await?;
    /// # Ok(()) }
    /// ```
    pub fn groups(&self, queue: &str) -> GroupSearch {
        GroupSearch {
            queues: self.clone(),
            request: ListGroupsRequest {
                queue: queue.to_owned(),
                ..ListGroupsRequest::default()
            },
        }
    }

    async fn configure_group(&self, request: ConfigureGroupRequest) -> Result<(), Error> {
        self.transport.allow_write()?;
        let call = || request.clone();
        self.transport()?.retry_call(CALL_TIMEOUT, call).await?;
        Ok(())
    }

    async fn list_groups(
        &self,
        request: ListGroupsRequest,
    ) -> Result<v1::ListGroupsResponse, Error> {
        let call = |line| {
            let request = request.clone();
            async move {
                let mut client =
                    QueueClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.list_groups(request).await
            }
        };
        let listed = self.transport()?.read(CALL_TIMEOUT, LIST_TIMEOUT, call);
        listed.await
    }
}

/// A request that names a group, and changes nothing yet.
fn unchanged(queue: &str, group: &str) -> Result<ConfigureGroupRequest, Error> {
    Ok(ConfigureGroupRequest {
        queue: queue.to_owned(),
        group: named(group)?,
        ..ConfigureGroupRequest::default()
    })
}

/// Rejects an empty name, which in a list would select all groups.
fn named(group: &str) -> Result<String, Error> {
    if group.is_empty() {
        return Err(invalid("the name of the group is empty".to_owned()));
    }
    Ok(group.to_owned())
}
