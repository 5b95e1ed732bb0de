//! Translates commands and records for the checker of groups.

use conclave_core::{
    keyspace::KeyRange,
    machine::Outcome,
    replica::AnswerBody,
    state::{Applied, State},
};
use conclave_primitives::{Coordinator, coordinator, queue::Reply};
use conclave_proto::internal::{
    Entry, GroupRate, PrimitiveCommand, QueueConfigureGroup, command::Body,
    primitive_command::Other,
};
use prost::Message as _;

use crate::{
    checkers::{
        Verdict,
        groups::{Change, Rate, claimed_in_reserved_space},
    },
    sim::workloads::tenants::QUEUES,
};

/// `None` if it removes the limit. The workload sets all fields.
pub(super) fn rate(rate: GroupRate) -> Option<Rate> {
    (rate.rate_max() != 0).then(|| Rate {
        starts: rate.rate_max(),
        period_ms: rate.rate_period_ms(),
        burst: rate.burst_max(),
    })
}

pub(super) fn changes(command: &QueueConfigureGroup) -> impl Iterator<Item = Change> {
    let pause = command.paused.map(|is_paused| {
        if is_paused {
            Change::Pause(command.pause_ms)
        } else {
            Change::Resume
        }
    });
    let own_rate = command.rate.map(|own| Change::Rate(rate(own)));
    let limit = |own: u32| Change::Concurrency((own != 0).then_some(own as usize));
    let concurrency = command.concurrency.map(limit);
    [pause, own_rate, concurrency].into_iter().flatten()
}

/// The groups of a queue that have a record.
pub(super) fn with_records(state: &State<Coordinator>, queue: &str) -> Vec<String> {
    let prefix = format!("job-group/{queue}\0");
    let range = KeyRange::prefix(prefix.as_bytes());
    let records = state.records().range(&range);
    let names = records.map(|record| String::from_utf8_lossy(&record.key[prefix.len()..]));
    names.map(String::from).collect()
}

/// Judges only entries with one take that has claimed jobs of tenants, and whose response is not stored.
pub(super) fn check_claims(
    entry: &Entry,
    applied: &Applied<Coordinator>,
    [before, after]: [u64; 2],
) -> Verdict {
    if let ([command], [(_, Outcome::Done(response))]) =
        (&entry.commands[..], &applied.outcomes[..])
        && let AnswerBody::Machine(Ok(coordinator::Reply::Queue(Reply::Taken(taken)))) =
            &response.body
        && let Some(job) = taken.first().and_then(|taken| taken.job.as_ref())
        && QUEUES.contains(&job.queue.as_str())
        && !has_request_id(command.body.as_ref())
    {
        return claimed_in_reserved_space(before, after);
    }
    Ok(())
}

fn has_request_id(body: Option<&Body>) -> bool {
    let Some(Body::Machine(bytes)) = body else {
        return false;
    };
    let whole = PrimitiveCommand::decode(bytes.clone()).expect("it was applied");
    matches!(whole.other, Some(Other::Queue(command)) if command.request.is_some())
}
