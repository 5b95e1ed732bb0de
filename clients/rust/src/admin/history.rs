//! Past events, and the current load by caller.

use std::time::{SystemTime, UNIX_EPOCH};

use conclave_proto::v1::{
    self, CallerLoad, HistoryEvent, HistoryGap, history_client::HistoryClient,
    history_event::Subject, inspect_client::InspectClient,
};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{
    client::Client,
    error::{Error, Failure},
    transport::{
        ATTEMPT_TIMEOUT, CALL_TIMEOUT, LIST_TIMEOUT, RESPONSE_BYTES_MAX, impl_with_header,
        login::Channel,
    },
};

impl_with_header! {
    Native, v1: ListHistoryResponse,
}

/// Selects events for [`Client::history`]. The default selects all; each method adds a condition.
#[derive(Clone, Debug, Default)]
pub struct HistoryQuery(v1::ListHistoryRequest);

impl HistoryQuery {
    /// The events of a subject with this name, or with any if it is empty. The name of keys is a
    /// prefix, and that of a session is its ID in hex.
    pub fn about(mut self, subject: Subject, name: impl Into<Vec<u8>>) -> HistoryQuery {
        (self.0.subject, self.0.name) = (subject.into(), name.into().into());
        self
    }

    /// The events of one job.
    pub fn job(mut self, number: u64) -> HistoryQuery {
        self.0.job = number;
        self
    }

    /// What this user's calls caused.
    pub fn by(mut self, user: impl Into<String>) -> HistoryQuery {
        self.0.user = user.into();
        self
    }

    /// Only administrative and destructive calls.
    pub fn calls_only(mut self) -> HistoryQuery {
        self.0.calls_only = true;
        self
    }

    /// Events at or after this time, and grants that lasted until then.
    pub fn since(mut self, time: SystemTime) -> HistoryQuery {
        self.0.since_ms = unix_ms(time);
        self
    }

    /// Events at or before this time, and grants that had begun by then.
    pub fn until(mut self, time: SystemTime) -> HistoryQuery {
        self.0.until_ms = unix_ms(time).max(1);
        self
    }
}

/// The result of [`Client::history`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct History {
    /// Newest first. Up to 100 matching grants that are still held come first, beyond the limit.
    pub events: Vec<HistoryEvent>,
    /// Whether there are older matches.
    pub has_more: bool,
    /// Matches up to this time, in Unix milliseconds, may have been dropped or never recorded.
    pub complete_since_ms: u64,
    /// The intervals up to then for which matches may be missing, oldest first.
    pub gaps: Vec<HistoryGap>,
    /// Whether further matching grants may be held.
    pub has_more_grants: bool,
}

/// The busiest callers of one server; see [`Client::callers`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Callers {
    /// The server's member ID.
    pub member_id: u64,
    /// The recent interval that the counts cover.
    pub interval_ms: u64,
    /// Up to 100, busiest first.
    pub callers: Vec<CallerLoad>,
    /// What the server has learned from the other members, which the client may be unable to reach.
    pub others: Vec<Callers>,
}

impl Client {
    /// Returns up to `limit` of the newest matching events that the user may see. Linearizable for
    /// up to 1,000. In a namespace, only a named lock or election, or keys, can be selected, and
    /// events have their full names.
    ///
    /// ```no_run
    /// # async fn example(client: conclave_client::Client) -> Result<(), conclave_client::Error> {
    /// use conclave_client::{HistoryQuery, HistorySubject};
    ///
    /// let deploys = HistoryQuery::default().about(HistorySubject::Lock, "deploy");
    /// for event in client.history(deploys, 10).await?.events {
    ///     println!("{}", event.summary);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn history(&self, query: HistoryQuery, limit: usize) -> Result<History, Error> {
        let mut request = self.in_namespace(query.0)?;
        let mut history = History::default();
        let mut left = limit.max(1);
        loop {
            request.limit = u32::try_from(left).unwrap_or(0);
            let page = self.history_page(&request).await?;
            left = left.saturating_sub(page.events.iter().filter(|it| it.number != 0).count());
            history.events.extend(page.events);
            history.has_more = page.next != 0;
            history.has_more_grants |= page.has_more_grants;
            history.complete_since_ms = page.complete_since_ms;
            history.gaps = page.gaps;
            if left == 0 || page.next == 0 {
                return Ok(history);
            }
            request.before = page.next;
        }
    }

    /// Asks every member once, concurrently, which clients have sent it the most requests.
    /// Each result comes with the server's address.
    pub async fn callers(&self) -> Vec<(String, Result<Callers, Error>)> {
        for (index, server) in self.status().await.into_iter().enumerate() {
            if let Ok(status) = server.status {
                self.transport.note_members(index, &status);
            }
        }
        let query = |(endpoint, channel)| async move { (endpoint, callers(channel).await) };
        join_all(self.transport.all().into_iter().map(query)).await
    }

    fn in_namespace(
        &self,
        request: v1::ListHistoryRequest,
    ) -> Result<v1::ListHistoryRequest, Error> {
        let prefix = self.namespace.after("");
        let is_lock = matches!(request.subject(), Subject::Lock | Subject::Election);
        let is_inside = request.subject() == Subject::Keys || is_lock && !request.name.is_empty();
        if !prefix.is_empty() && !is_inside {
            return Err(self.namespace.rejects("this history is cluster-wide"));
        }
        let name = [prefix.as_bytes(), &request.name].concat().into();
        Ok(v1::ListHistoryRequest { name, ..request })
    }

    async fn history_page(
        &self,
        request: &v1::ListHistoryRequest,
    ) -> Result<v1::ListHistoryResponse, Error> {
        let call = |line| {
            let request = request.clone();
            let mut client = HistoryClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
            async move { client.list(request).await }
        };
        self.transport.read(CALL_TIMEOUT, LIST_TIMEOUT, call).await
    }
}

async fn callers(channel: Channel) -> Result<Callers, Error> {
    let mut client = InspectClient::new(channel);
    let response = timeout(
        ATTEMPT_TIMEOUT,
        client.callers(v1::InspectCallersRequest {}),
    )
    .await;
    let response = response.map_err(|_| Error::Unreachable {
        message: "no response".to_owned(),
    })?;
    let failed = |status| Failure::from(status).into_error(false);
    let response = response.map_err(failed)?.into_inner();
    let member_id = response.header.map_or(0, |header| header.member_id);
    let others = response.members.into_iter();
    let others = others
        .filter(|it| it.member_id != member_id)
        .map(|it| Callers {
            member_id: it.member_id,
            interval_ms: it.interval_ms,
            callers: it.callers,
            others: Vec::new(),
        });
    Ok(Callers {
        member_id,
        interval_ms: response.interval_ms,
        callers: response.callers,
        others: others.collect(),
    })
}

fn unix_ms(time: SystemTime) -> u64 {
    let since_1970 = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)
}
