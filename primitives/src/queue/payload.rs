//! A job's body and headers, once they are stored apart from its record, as a
//! [payload](conclave_core::payloads) whose ID is the job's number.
//!
//! Responses then have a job with `payload` set, and the server completes it with [`attach`].

use std::mem;

use bytes::Bytes;
use conclave_core::{
    keyspace::Record,
    payloads::{Payload, PayloadRef},
};
use conclave_proto::internal::{Job, JobHeader, JobPayload, PayloadInfo};
use prost::Message as _;

use super::{JobNumber, stored};

/// The size that decides whether a body and headers become a payload.
#[inline]
pub fn contents_bytes(body: &[u8], headers: &[JobHeader]) -> usize {
    let headers = headers.iter().map(|it| it.name.len() + it.value.len());
    body.len() + headers.sum::<usize>()
}

/// Moves the body and headers out of a new job.
pub(super) fn detach(number: JobNumber, job: &mut Job) -> Payload {
    let contents = JobPayload {
        body: mem::take(&mut job.body),
        headers: mem::take(&mut job.headers),
    };
    let payload = Payload::new(number, contents.encode_to_vec().into());
    let PayloadRef { bytes, hash, .. } = payload.reference();
    job.payload = Some(PayloadInfo {
        bytes,
        body_bytes: contents.body.len() as u32,
        hash,
    });
    payload
}

/// Puts the verified contents of its payload back into a job. Without them, it stays incomplete.
pub fn attach(job: &mut Job, data: Option<Bytes>) {
    if let Some(Ok(JobPayload { body, headers })) = data.map(JobPayload::decode) {
        (job.body, job.headers, job.payload) = (body, headers, None);
    }
}

/// The payload that a job lacks, if any.
pub fn reference(number: JobNumber, job: &Job) -> Option<PayloadRef> {
    let PayloadInfo { bytes, hash, .. } = job.payload?;
    let id = number;
    Some(PayloadRef { id, bytes, hash })
}

/// The payload that a record refers to, if any.
pub fn of_record(record: &Record) -> Option<PayloadRef> {
    let is_job = record.key.starts_with(stored::JOBS);
    let job = is_job.then(|| Job::decode(record.value.clone()).ok())??;
    reference(stored::number(&record.key), &job)
}

/// The size of a job's payload; 0 if it has none.
pub(super) fn bytes(job: &Job) -> u32 {
    job.payload.map_or(0, |it| it.bytes)
}

/// The full length of a job's body.
pub(super) fn body_bytes(job: &Job) -> usize {
    let stored = job.payload.map(|it| it.body_bytes as usize);
    stored.unwrap_or(job.body.len())
}

/// About how much [`attach`] adds to a job, if its body is then cut to this length.
pub(super) fn shown_bytes(job: &Job, body_bytes_max: usize) -> usize {
    let cut = |it: PayloadInfo| (it.body_bytes as usize).saturating_sub(body_bytes_max);
    (bytes(job) as usize).saturating_sub(job.payload.map_or(0, cut))
}
