//! Cancels or redrives the matches of a search. The server does the work, and streams its progress.

use std::time::Duration;

use conclave_proto::v1::{
    ChangeMatchingRequest, ChangeMatchingResponse, FindJobsRequest, queue_client::QueueClient,
};
use tokio::time::timeout;
use tonic::{Response, Status, Streaming};

use super::QueueAdmin;
use crate::{
    error::{Error, Failure},
    transport::{CALL_TIMEOUT, RESPONSE_BYTES_MAX, Sender, WithHeader, connections::Api},
};

/// A server that makes progress responds several times a second.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// What [`JobSearch::cancel_with`](crate::JobSearch::cancel_with) or
/// [`JobSearch::redrive_with`](crate::JobSearch::redrive_with) has done so far. Its lists of job
/// numbers are in ascending order once it is complete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeProgress {
    /// The jobs that were cancelled or redriven.
    pub changed: Vec<u64>,
    /// The matches that were changed since they were found, or whose key another job has taken.
    pub skipped: Vec<u64>,
    /// How many jobs were examined.
    pub examined: u64,
    /// How many jobs there were to examine.
    pub total: u64,
    /// How many matches were found, up to the limit.
    pub matched: u64,
    /// How many of the cancelled jobs were dead and halted their groups.
    pub lifted_halts: u64,
    /// Whether there are matches beyond the limit.
    pub has_more: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Change {
    Cancel,
    Redrive,
}

/// A call with its latest response.
struct Responses {
    latest: ChangeMatchingResponse,
    rest: Streaming<ChangeMatchingResponse>,
}

impl WithHeader for Responses {
    const API: Api = Api::Native;

    fn sender(&self) -> Option<Sender> {
        self.latest.header.as_ref().map(Sender::from)
    }
}

impl QueueAdmin {
    pub(super) async fn change_matching(
        &self,
        change: Change,
        search: FindJobsRequest,
        mut report: impl FnMut(&ChangeProgress),
    ) -> Result<ChangeProgress, Error> {
        let Responses {
            mut latest,
            mut rest,
        } = self.begin_change(change, search).await?;
        let mut progress = ChangeProgress::default();
        loop {
            progress.add(&latest);
            report(&progress);
            if latest.done {
                return Ok(progress);
            }
            let response = next(&mut rest).await;
            latest = response.map_err(|status| Failure::from(status).into_error(true))?;
        }
    }

    /// Fails over only as long as the call has certainly not begun.
    async fn begin_change(
        &self,
        change: Change,
        search: FindJobsRequest,
    ) -> Result<Responses, Error> {
        let call = |line| {
            let request = ChangeMatchingRequest {
                search: Some(search.clone()),
                numbers: Vec::new(),
            };
            let mut client = QueueClient::new(line).max_decoding_message_size(RESPONSE_BYTES_MAX);
            async move {
                let opened = match change {
                    Change::Cancel => client.cancel_matching(request).await,
                    Change::Redrive => client.redrive_matching(request).await,
                };
                let mut rest = opened?.into_inner();
                let latest = next(&mut rest).await?;
                Ok::<_, Status>(Response::new(Responses { latest, rest }))
            }
        };
        Box::pin(self.transport()?.once(CALL_TIMEOUT, call)).await
    }
}

async fn next(
    responses: &mut Streaming<ChangeMatchingResponse>,
) -> Result<ChangeMatchingResponse, Status> {
    let response = timeout(SILENCE_MAX, responses.message()).await;
    let response = response.map_err(|_| Status::deadline_exceeded("no response"))??;
    response.ok_or_else(|| Status::unavailable("the server ended the stream"))
}

impl ChangeProgress {
    fn add(&mut self, response: &ChangeMatchingResponse) {
        self.changed.extend(&response.numbers);
        self.skipped.extend(&response.skipped);
        (self.examined, self.total) = (response.examined, response.total);
        (self.matched, self.has_more) = (response.matched, response.more);
        self.lifted_halts = response.lifted_halts;
        if response.done {
            self.changed.sort_unstable();
            self.skipped.sort_unstable();
        }
    }
}
