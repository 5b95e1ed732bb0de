//! Prints histories and changes.

use std::io;

use conclave_client::{
    Bytes, Event, EventKind,
    config::{CHANGES_MAX, Changes, Entries, History, HistoryEnd, Plan},
};
use serde_json::{Value, json};

use crate::{
    commands::kv::show,
    common::output::{self, Format},
};

pub(super) const RETENTION_HINT: &str =
    "; to keep history longer, set --auto-compaction-retention on the servers";
/// The default of `--max-request-bytes`. Clients cannot query the actual limit.
const REQUEST_BYTES_DEFAULT: usize = 3 << 19;
/// Generous bytes for a key's prefix and framing in a transaction.
const KEY_OVERHEAD_BYTES: usize = 64;

pub(super) fn history(history: &History, format: Format) -> io::Result<()> {
    if format == Format::Json {
        let (end, oldest) = match history.end {
            HistoryEnd::Complete => ("complete", None),
            HistoryEnd::Compacted { oldest } => ("compacted", Some(oldest)),
            HistoryEnd::Unknown => ("unknown", None),
            _ => ("limit", None),
        };
        return output::json(&json!({
            "revision": history.revision,
            "events": Vec::from_iter(history.events.iter().map(show::event)),
            "end": end,
            "compacted_revision": oldest,
        }));
    }
    let rows = Vec::from_iter(history.events.iter().map(row));
    if rows.is_empty() {
        Ok(())
    } else {
        output::table(&["REVISION", "EVENT", "VERSION", "LEASE", "VALUE"], &rows)
    }
}

fn row(event: &Event) -> Vec<String> {
    let kv = &event.kv;
    let mut row = vec![kv.mod_revision.to_string(), show::kind(event).to_owned()];
    if event.kind == EventKind::Put {
        let lease = output::session_hex(kv.lease);
        row.extend([kv.version.to_string(), lease, output::shown(&kv.value)]);
    }
    row
}

/// Says why a history is incomplete, if it is.
pub(super) fn history_end(history: &History) -> Option<String> {
    let next = history
        .events
        .last()
        .map_or(0, |last| last.kv.mod_revision - 1);
    match history.end {
        HistoryEnd::Complete => None,
        HistoryEnd::Compacted { oldest } => Some(format!(
            "history before revision {oldest} has been compacted, so earlier changes may be \
             missing{RETENTION_HINT}"
        )),
        HistoryEnd::Unknown => Some(
            "deletions, and the changes before them, may be missing: listing them needs etcd \
             3.4.31, 3.5.13 or later"
                .to_owned(),
        ),
        _ => Some(format!(
            "there may be earlier changes; raise --limit, or continue with --rev {next}"
        )),
    }
}

pub(super) fn plan(plan: &Plan, format: Format) -> io::Result<()> {
    changes(plan.changes(), true, format)?;
    if plan.bytes() > REQUEST_BYTES_DEFAULT {
        output::report_line(&format!(
            "the changes total {} bytes, which exceeds the default --max-request-bytes of servers",
            plan.bytes()
        ));
    }
    Ok(())
}

/// Lists the changed keys. Values are omitted, since they may be secrets and this ends up in logs.
pub(super) fn changes(changes: &Changes, is_dry_run: bool, format: Format) -> io::Result<()> {
    let mut keys: Vec<(&Bytes, &str)> = Vec::new();
    keys.extend(changes.created.iter().map(|key| (key, "create")));
    keys.extend(changes.updated.iter().map(|key| (key, "update")));
    keys.extend(changes.deleted.iter().map(|key| (key, "delete")));
    keys.sort_unstable();
    if format == Format::Json {
        return output::json(&changes_json(changes, &keys, is_dry_run));
    }
    let line = |(key, action): &(&Bytes, &str)| format!("{action}  {}\n", output::shown(key));
    let outcome = match changes.revision {
        Some(revision) => format!("revision {revision}"),
        None if is_dry_run => "dry run, nothing was written".to_owned(),
        None => "nothing was written".to_owned(),
    };
    output::text(&format!(
        "{}{} created, {} updated, {} deleted, {} unchanged; {outcome}\n",
        String::from_iter(keys.iter().map(line)),
        changes.created.len(),
        changes.updated.len(),
        changes.deleted.len(),
        changes.unchanged,
    ))?;
    leased(changes.leased);
    note(
        changes.kept,
        "kept that did not exist at that revision (--prune deletes them)",
    );
    note(
        changes.concurrently_deleted,
        "that another client deleted at the same time",
    );
    Ok(())
}

/// Says so if exported entries are too many or too large to be imported atomically.
pub(super) fn import_limits(entries: &Entries) {
    let sizes = entries.iter().map(|(key, value)| key.len() + value.len());
    let bytes = sizes.sum::<usize>() + entries.len() * KEY_OVERHEAD_BYTES;
    if entries.len() > CHANGES_MAX || bytes > REQUEST_BYTES_DEFAULT {
        output::report_line(
            "this may exceed the limits of one transaction; import it with --in-steps",
        );
    }
}

pub(super) fn leased(count: usize) {
    note(count, "skipped because of a lease");
}

fn note(count: usize, which: &str) {
    if count > 0 {
        output::report_line(&format!("keys {which}: {count}"));
    }
}

fn changes_json(changes: &Changes, keys: &[(&Bytes, &str)], is_dry_run: bool) -> Value {
    let change = |(key, action): &(&Bytes, &str)| {
        let mut change = json!({ "action": action });
        output::put_bytes(&mut change, "key", key);
        change
    };
    json!({
        "dry_run": is_dry_run,
        "base_revision": changes.base_revision,
        "revision": changes.revision,
        "changes": Vec::from_iter(keys.iter().map(change)),
        "created": changes.created.len(),
        "updated": changes.updated.len(),
        "deleted": changes.deleted.len(),
        "unchanged": changes.unchanged,
        "kept": changes.kept,
        "leased": changes.leased,
        "concurrently_deleted": changes.concurrently_deleted,
    })
}
