//! The ways in which a client takes space: its jobs, and its reports on them.

use conclave_primitives::queue::Taken;
use conclave_proto::internal::{JobResult, NewJob, QueueFinish};

use crate::{
    rng::Rng,
    sim::workloads::{dispatch::claim_of, flood::nack},
};

const KEPT_MS: u64 = 600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    Keys,
    Results,
    Errors,
    Replacements,
    KeptKeys,
    Batches,
    /// Each job moves to a second queue, and grows by a byte.
    Pipeline,
    /// The same, and then it returns.
    Cycle,
}

impl Style {
    /// The queue for a stage. The names of the two differ in length.
    pub(super) fn queue(self, stage: usize) -> String {
        match self {
            Self::Pipeline | Self::Cycle if stage % 2 == 1 => format!("{self:?}-next"),
            _ => format!("{self:?}"),
        }
    }

    /// A new job. The bytes of a body are its stage.
    pub(super) fn job(self, bytes: usize, rng: &mut Rng) -> NewJob {
        let mut job = self.job_of_stage(0, bytes);
        match self {
            Self::Results => job.result_kept_ms = 4_000,
            Self::Replacements => (job.key, job.replace) = (rng.below(500).to_string(), true),
            Self::KeptKeys => (job.key, job.key_kept_ms) = (rng.next().to_string(), KEPT_MS),
            Self::Batches => job.batch = rng.next().to_string(),
            _ => {}
        }
        job
    }

    pub(super) fn report(self, claimed: &[Taken]) -> QueueFinish {
        let (mut finish, claims) = (QueueFinish::default(), claimed.iter().map(claim_of));
        let result = |claim| JobResult {
            claim: Some(claim),
            result: vec![0; super::CALL_BYTES / claimed.len()].into(),
            dropped: false,
        };
        match self {
            Self::Results => finish.results = claims.map(result).collect(),
            Self::Errors => finish.nacks = claims.map(nack).collect(),
            _ => finish.acks = claims.collect(),
        }
        for job in claimed.iter().filter_map(|it| it.job.as_ref()) {
            if let (Self::Pipeline, stage @ 0) | (Self::Cycle, stage @ 0..2) = (self, job.body[0]) {
                finish
                    .jobs
                    .push(self.job_of_stage(stage + 1, job.body.len() + 1));
            }
        }
        finish
    }

    fn job_of_stage(self, stage: u8, bytes: usize) -> NewJob {
        NewJob {
            queue: self.queue(stage.into()),
            body: vec![stage; bytes].into(),
            ..NewJob::default()
        }
    }
}
