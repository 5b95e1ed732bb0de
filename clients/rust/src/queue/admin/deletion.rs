//! Deletes jobs by number, in an order that starts none of them.

use std::cmp::Reverse;

use conclave_proto::v1::{self, queue_client::QueueClient};

use super::{JOBS_MAX, QueueAdmin};
use crate::{
    error::Error,
    transport::{CALL_TIMEOUT, LIST_TIMEOUT, impl_with_header},
};

impl_with_header! {
    Native, v1: RankJobsResponse,
}

/// Which of the given jobs to delete.
#[derive(Clone, Copy, PartialEq)]
enum Which {
    Dead,
    Unclaimed,
    Unfinished,
}

impl QueueAdmin {
    /// Deletes jobs that are not claimed, which frees a key that a completed job retains. Returns the
    /// numbers of the deleted jobs, in ascending order. More than 1,000 take several calls, in the
    /// [order](QueueAdmin::deletion_order) that starts none of them.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if no server responded: some jobs may have been deleted. Finding
    /// the order takes reads, which fail with [`Error::Overloaded`] sooner than a delete.
    pub async fn delete_jobs(&self, numbers: &[u64]) -> Result<Vec<u64>, Error> {
        self.remove(numbers, Which::Unclaimed).await
    }

    /// Like [`QueueAdmin::delete_jobs`], but spares the jobs that are not dead, such as one that was
    /// redriven since it was listed.
    ///
    /// # Errors
    /// As [`QueueAdmin::delete_jobs`].
    pub async fn delete_dead(&self, numbers: &[u64]) -> Result<Vec<u64>, Error> {
        self.remove(numbers, Which::Dead).await
    }

    /// Like [`QueueAdmin::delete_jobs`], but includes claimed jobs, whose workers are notified to
    /// stop, and spares completed ones. The jobs may be in any queue;
    /// [`Queue::job`](crate::Queue::job) reaches only those of one.
    ///
    /// # Errors
    /// As [`QueueAdmin::delete_jobs`].
    pub async fn cancel(&self, numbers: &[u64]) -> Result<Vec<u64>, Error> {
        self.remove(numbers, Which::Unfinished).await
    }

    /// Sorts jobs so that they can be deleted 1,000 at a time, and no worker gets one because the job
    /// that held it back went first.
    pub async fn deletion_order(&self, numbers: &[u64]) -> Result<Vec<u64>, Error> {
        if numbers.len() <= JOBS_MAX {
            return Ok(numbers.to_vec());
        }
        let ranks = self.ranks(numbers).await?;
        let mut ranked = Vec::from_iter(ranks.into_iter().zip(numbers.iter().copied()));
        ranked.sort_unstable_by_key(|(rank, number)| (*rank, Reverse(*number)));
        Ok(ranked.into_iter().map(|(_, number)| number).collect())
    }

    async fn ranks(&self, numbers: &[u64]) -> Result<Vec<u64>, Error> {
        let mut ranks = Vec::with_capacity(numbers.len());
        for numbers in numbers.chunks(JOBS_MAX) {
            let call = |line| {
                let numbers = numbers.to_vec();
                let request = v1::RankJobsRequest { numbers };
                async move { QueueClient::new(line).rank(request).await }
            };
            let ranked = self.transport()?.read(CALL_TIMEOUT, LIST_TIMEOUT, call);
            ranks.extend(ranked.await?.ranks);
        }
        Ok(ranks)
    }

    async fn remove(&self, numbers: &[u64], which: Which) -> Result<Vec<u64>, Error> {
        let mut deleted = Vec::new();
        for numbers in self.deletion_order(numbers).await?.chunks(JOBS_MAX) {
            let call = |line| {
                let request = v1::DeleteJobsRequest {
                    numbers: numbers.to_vec(),
                    dead_only: which == Which::Dead,
                };
                async move {
                    match which {
                        Which::Unfinished => QueueClient::new(line).cancel(request).await,
                        _ => QueueClient::new(line).delete(request).await,
                    }
                }
            };
            let done = self.transport()?.once(CALL_TIMEOUT, call).await;
            deleted.extend(done?.numbers);
        }
        deleted.sort_unstable();
        Ok(deleted)
    }
}
