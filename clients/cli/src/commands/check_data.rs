//! `conclave check-data`: inspects and verifies a data directory.

use clap::Args;
use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use conclave_server::storage::inspect::{BodyCheck, Checkpoint, Inspection, inspect, log};
use serde_json::{Value, json};

use crate::common::{
    failure::{CORRUPT, Failure, GENERAL, chain},
    global::Global,
    output::{self, Format, hex},
    progress::Progress,
};

pub(crate) const CHECK_DATA_HELP: &str = "\
Reports the directory's contents and integrity, and whether a server could start
from it. Nothing is modified. Stop the server first; the directory is locked during
the check. Each checkpoint is verified in a copy under $TMPDIR (default /tmp), one
at a time: leave space for the largest. The body of every job is read too. A server
starts even if some are missing, and fetches them from the other members.

Corruption in bytes reported as not attested is indistinguishable from a torn write;
a majority of members holds the acknowledged data. A file rolled back to an older
copy, along with all that follows it, is also undetectable.

To find the member with the newest data, compare their `log` lines: take the highest last
term, and among those the highest last index.

Example:
  conclave check-data /var/lib/conclave/default
  conclave check-data /var/lib/conclave/default -o json | jq .start

Exit codes:
  0 data is intact
  1 startup would fail, or the directory is unreadable
  2 data is corrupt, but startup would succeed
  64 usage";

#[derive(Debug, Args)]
pub(crate) struct CheckDataArgs {
    /// The server's --data-dir.
    #[arg(value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
}

pub(crate) fn run(args: &CheckDataArgs, global: &Global) -> Result<u8, Failure> {
    let read_bytes = Arc::new(AtomicU64::new(0));
    let progress = show_progress(Arc::clone(&read_bytes));
    let inspected = inspect(&args.data_dir, &read_bytes);
    drop(progress);
    let (inspection, bodies) = inspected.map_err(|error| Failure::new(GENERAL, chain(&error)))?;
    let bodies = bodies.as_ref();
    let is_whole = inspection.is_whole() && bodies.is_none_or(|it| it.missing.is_empty());
    match global.output {
        Format::Json => output::json(&as_json(&inspection, bodies, is_whole))?,
        Format::Table => output::table(&["WHAT", "STATE", "DETAILS"], &rows(&inspection, bodies))?,
    }
    match &inspection.start {
        Err(error) => {
            let message = format!("a server would fail to start: {}", chain(error));
            Err(Failure::new(GENERAL, message))
        }
        Ok(_) if is_whole => Ok(0),
        Ok(_) => Ok(CORRUPT),
    }
}

fn show_progress(read_bytes: Arc<AtomicU64>) -> Progress {
    Progress::show(move || match read_bytes.load(Ordering::Relaxed) {
        0 => "checking the log and the checkpoints".to_owned(),
        bytes => format!("checking the bodies of jobs: {} MiB", bytes >> 20),
    })
}

type Row = Vec<String>;

fn row(what: &str, state: &str, details: String) -> Row {
    vec![what.to_owned(), state.to_owned(), details]
}

fn rows(inspection: &Inspection, bodies: Option<&BodyCheck>) -> Vec<Row> {
    let mut rows = match &inspection.log {
        Some(log) => log_rows(log, &inspection.checkpoints),
        None if inspection.start.is_ok() => {
            vec![row("log", "none", "an empty directory".to_owned())]
        }
        None => vec![row("log", "damaged", "see start".to_owned())],
    };
    rows.extend(inspection.checkpoints.iter().map(checkpoint_row));
    rows.extend(bodies.filter(|it| it.jobs > 0).map(bodies_row));
    rows.push(match &inspection.start {
        Ok(start) => {
            let from = match start.checkpoint {
                Some(at) => format!("checkpoint {at} and "),
                None if start.needs_leader => "a checkpoint from the leader and ".to_owned(),
                None => String::new(),
            };
            let details = format!("from {from}{} log entries", start.entries);
            row("start", "ok", details)
        }
        Err(_) => row("start", "refused", "see the error below".to_owned()),
    });
    rows
}

/// The term and the index of the newest entry. After a transfer or a restore, only a checkpoint may
/// contain it.
fn last_entry(log: &log::Recovered, checkpoints: &[Checkpoint]) -> (u64, u64) {
    let (index, term) = log.last_included;
    let logged = log
        .entries
        .last()
        .map_or((term, index), |entry| (entry.term, entry.index));
    let position =
        |checkpoint: &Checkpoint| Some((checkpoint.content.as_ref().ok()?.term, checkpoint.at));
    checkpoints
        .iter()
        .filter_map(position)
        .fold(logged, Ord::max)
}

fn log_rows(log: &log::Inspection, checkpoints: &[Checkpoint]) -> Vec<Row> {
    let recovered = &log.recovered;
    let identity = &recovered.identity;
    let hard_state = &recovered.hard_state;
    let identity = format!(
        "cluster {}, member {}, incarnation {}",
        hex(identity.cluster),
        hex(identity.node.0),
        hex(identity.incarnation)
    );
    let voters: Vec<String> = recovered
        .membership
        .voters
        .iter()
        .map(|n| hex(n.0))
        .collect();
    let admitted = if recovered.membership.admitted {
        "may vote"
    } else {
        "may not vote yet"
    };
    let vote = match hard_state.vote {
        0 => "nobody".to_owned(),
        node => hex(node),
    };
    let (term, commit) = (hard_state.term, hard_state.commit);
    let next = recovered.first + recovered.entries.len() as u64;
    let entries = if recovered.entries.is_empty() {
        format!("no entries; the next is {next}")
    } else {
        format!("entries {} to {}", recovered.first, next - 1)
    };
    let (last_term, last_index) = last_entry(recovered, checkpoints);
    let last = format!("last term {last_term}, last index {last_index}");
    let attested = match log.unattested_bytes {
        0 => "all attested".to_owned(),
        bytes => format!("the last {bytes} bytes are not attested"),
    };
    let segments = log.segments.iter();
    let segments =
        segments.map(|(name, bytes)| row("segment", "ok", format!("{name}, {bytes} bytes")));
    let mut rows = vec![
        row("identity", "ok", identity),
        row(
            "membership",
            "ok",
            format!("{admitted}; voters {}", voters.join(", ")),
        ),
        row(
            "term",
            "ok",
            format!("{term}, vote for {vote}, commit {commit}"),
        ),
        row("log", "ok", format!("{entries}; {attested}; {last}")),
    ];
    rows.extend(segments);
    rows
}

fn checkpoint_row(checkpoint: &Checkpoint) -> Vec<String> {
    let Checkpoint { at, bytes, content } = checkpoint;
    let (state, details) = match content {
        Ok(content) => (
            "ok",
            format!(
                "term {}, {} versions, {} sessions, digest {:016x}, {bytes} bytes",
                content.term, content.versions, content.sessions, content.digest
            ),
        ),
        Err(reason) => ("damaged", reason.clone()),
    };
    vec![format!("checkpoint {at}"), state.to_owned(), details]
}

fn bodies_row(bodies: &BodyCheck) -> Row {
    let all = format!("{} jobs, {} bytes", bodies.jobs, bodies.bytes);
    match &bodies.missing[..] {
        [] => row("job bodies", "ok", all),
        missing @ [first, ..] => {
            let count = missing.len();
            let details = format!("{all}; {count} missing or corrupt, the first of job {first}");
            row("job bodies", "damaged", details)
        }
    }
}

fn as_json(inspection: &Inspection, bodies: Option<&BodyCheck>, is_whole: bool) -> Value {
    let checkpoints = inspection.checkpoints.iter().map(checkpoint_json);
    let start = match &inspection.start {
        Ok(start) => json!({
            "ok": true,
            "checkpoint": start.checkpoint,
            "entries": start.entries,
            "needs_leader": start.needs_leader,
        }),
        Err(error) => json!({ "ok": false, "error": chain(error) }),
    };
    json!({
        "whole": is_whole,
        "log": inspection.log.as_ref().map(|log| log_json(log, &inspection.checkpoints)),
        "checkpoints": checkpoints.collect::<Vec<_>>(),
        "job_bodies": bodies.map(|it| json!({ "jobs": it.jobs, "bytes": it.bytes, "missing": it.missing })),
        "start": start,
    })
}

fn log_json(log: &log::Inspection, checkpoints: &[Checkpoint]) -> Value {
    let recovered = &log.recovered;
    let (last_term, last_index) = last_entry(recovered, checkpoints);
    let segment = |(name, bytes): &(String, u64)| json!({ "file": name, "bytes": bytes });
    let voters = recovered.membership.voters.iter().map(|node| hex(node.0));
    json!({
        "cluster_id": hex(recovered.identity.cluster),
        "member_id": hex(recovered.identity.node.0),
        "incarnation": hex(recovered.identity.incarnation),
        "term": recovered.hard_state.term,
        "vote": hex(recovered.hard_state.vote),
        "commit": recovered.hard_state.commit,
        "admitted": recovered.membership.admitted,
        "voters": voters.collect::<Vec<_>>(),
        "first_index": recovered.first,
        "next_index": recovered.first + recovered.entries.len() as u64,
        "last_term": last_term,
        "last_index": last_index,
        "end": log.end,
        "unattested_bytes": log.unattested_bytes,
        "segments": log.segments.iter().map(segment).collect::<Vec<_>>(),
    })
}

fn checkpoint_json(checkpoint: &Checkpoint) -> Value {
    let Checkpoint { at, bytes, content } = checkpoint;
    match content {
        Ok(content) => json!({
            "index": at,
            "bytes": bytes,
            "ok": true,
            "cluster_id": hex(content.cluster),
            "term": content.term,
            "digest": hex(content.digest),
            "versions": content.versions,
            "sessions": content.sessions,
        }),
        Err(reason) => json!({
            "index": at,
            "bytes": bytes,
            "ok": false,
            "error": reason,
        }),
    }
}
