//! A row of the outbox, and the job that it becomes.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use conclave_client::{Bytes, Error, NewJob};
use serde::Deserialize;

pub(crate) struct Row {
    pub(crate) queue: String,
    pub(crate) id: i64,
    pub(crate) uuid: String,
    pub(crate) body: Bytes,
    /// [`Options`], as JSON.
    pub(crate) options: String,
}

/// Times are in milliseconds. A zero or an empty string means "not set".
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    group: String,
    headers: BTreeMap<String, String>,
    priority: i32,
    at: u64,
    unique: String,
    unique_for: u64,
    replace: bool,
    attempts: u32,
    timeout: u64,
    keep_result: u64,
}

impl Row {
    /// Fails, as Conclave does for an invalid job, if someone has edited the options wrongly.
    pub(crate) fn job(&self) -> Result<NewJob, Error> {
        let invalid = |error| Error::InvalidArgument {
            reason: "INVALID_ARGUMENT".to_owned(),
            message: format!("options: {error}"),
        };
        let options: Options = serde_json::from_str(&self.options).map_err(invalid)?;
        let mut job = NewJob::new(self.body.clone())
            .queue(&self.queue)
            .priority(options.priority)
            .due(UNIX_EPOCH + Duration::from_millis(options.at))
            .keep_key(Duration::from_millis(options.unique_for))
            .attempts(options.attempts)
            .attempt_timeout(Duration::from_millis(options.timeout))
            .keep_result(Duration::from_millis(options.keep_result));
        if !options.group.is_empty() {
            job = job.group(options.group);
        }
        if !options.unique.is_empty() {
            job = job.key(options.unique);
        }
        if options.replace {
            job = job.replace();
        }
        for (name, value) in options.headers {
            job = job.header(name, value);
        }
        Ok(job.header("outbox-id", &self.uuid))
    }
}

/// Splits a batch, in which the rows of a queue are adjacent.
pub(crate) fn by_queue(rows: &[Row]) -> impl Iterator<Item = &[Row]> {
    rows.chunk_by(|one, next| one.queue == next.queue)
}
