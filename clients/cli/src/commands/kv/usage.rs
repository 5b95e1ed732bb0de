//! `conclave kv usage`: shows which prefixes take the space.

mod pages;
mod tally;

use std::{
    os::unix::ffi::OsStringExt as _,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use conclave_client::{Client, Error, KeyRange};
use serde_json::{Value, json};

use self::{
    pages::Pages,
    tally::{Entry, Tally, Usage},
};
use super::args::UsageArgs;
use crate::common::{
    failure::Failure,
    namespace,
    output::{self, Format},
    progress::Progress,
};

/// What the quota counts for a key, besides its name and value. A test compares it with a server.
const OVERHEAD_BYTES: usize = 380;
/// The prefix of the servers' internal keys.
const RESERVED: &[u8] = b"_conclave/";
/// A range includes those if it starts with this, as a page may although the whole range does not.
const SHOWS_RESERVED: &[u8] = b"_conclave";

pub(super) async fn run(client: &Client, args: UsageArgs, format: Format) -> Result<u8, Failure> {
    let prefix = args.prefix.unwrap_or_default().into_vec();
    let usage = measure(client, &prefix, args.limit).await;
    let usage = usage.map_err(failure)?;
    match format {
        Format::Json => output::json(&usage_json(&usage))?,
        Format::Table => show(&usage)?,
    }
    Ok(0)
}

async fn measure(client: &Client, prefix: &[u8], limit: usize) -> Result<Usage, Error> {
    let read = Arc::new(AtomicU64::new(0));
    let shown = Arc::clone(&read);
    let _progress = Progress::show(move || format!("read {} keys", shown.load(Ordering::Relaxed)));
    let namespace = namespace::get().as_bytes();
    let has_prefix = |key: &[u8], prefix: &[u8]| {
        let stored = namespace.iter().chain(key);
        stored.take(prefix.len()).eq(prefix)
    };
    let wants_reserved = has_prefix(prefix, SHOWS_RESERVED);
    let mut pages = Pages::new(client.kv(), KeyRange::prefix(prefix.to_vec()));
    let mut tally = Tally::new(prefix.len(), limit);
    while let Some(page) = pages.next().await? {
        read.fetch_add(page.len() as u64, Ordering::Relaxed);
        for kv in page {
            if wants_reserved || !has_prefix(&kv.key, RESERVED) {
                let bytes = namespace.len() + kv.key.len() + kv.value.len() + OVERHEAD_BYTES;
                tally.add(&kv.key, bytes as u64);
            }
        }
    }
    Ok(tally.finish())
}

fn failure(error: Error) -> Failure {
    let is_denied = matches!(&error, Error::Server { reason, .. } if reason == "PERMISSION_DENIED");
    let mut failure = Failure::from(error);
    if is_denied {
        failure.message += "; name a prefix under which you may read all keys";
    }
    failure
}

fn usage_json(usage: &Usage) -> Value {
    let entry = |it: &Entry| {
        let mut shown = json!({ "is_prefix": it.is_prefix, "keys": it.keys, "bytes": it.bytes });
        output::put_bytes(&mut shown, "name", &it.name);
        shown
    };
    json!({
        "keys": usage.keys,
        "bytes": usage.bytes,
        "entries": Vec::from_iter(usage.largest.iter().map(entry)),
        "omitted": usage.omitted,
    })
}

fn show(usage: &Usage) -> Result<(), Failure> {
    if usage.keys == 0 {
        output::report_line("there are no such keys; check the prefix and the namespace");
        return Ok(());
    }
    let row = |it: &Entry| {
        let share = format!("{:.0}%", 100.0 * it.bytes as f64 / usage.bytes as f64);
        vec![
            size(it.bytes),
            share,
            it.keys.to_string(),
            output::shown(&it.name),
        ]
    };
    let rows = Vec::from_iter(usage.largest.iter().map(row));
    // The name comes last, so that a long one does not push the other rows apart.
    output::table(&["SIZE", "SHARE", "KEYS", "NAME"], &rows)?;
    let keys = if usage.keys == 1 { "key" } else { "keys" };
    output::text(&format!(
        "\n{} in {} {keys}\n",
        size(usage.bytes),
        usage.keys
    ))?;
    if usage.omitted > 0 {
        let all = rows.len() + usage.omitted;
        output::report_line(&format!("{} of {all} rows; --limit shows more", rows.len()));
    }
    Ok(())
}

fn size(bytes: u64) -> String {
    let in_unit = |shift: u32| bytes as f64 / f64::from(1 << shift);
    match bytes.checked_ilog2().unwrap_or(0) {
        ..10 => format!("{bytes} B"),
        10..20 => format!("{:.1} KiB", in_unit(10)),
        20..30 => format!("{:.1} MiB", in_unit(20)),
        30.. => format!("{:.1} GiB", in_unit(30)),
    }
}
