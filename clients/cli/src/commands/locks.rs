//! `conclave locks`: holders, waiters and deadlocks.

use std::fmt::Write as _;

use clap::Args;
use conclave_client::{Client, Contender, Deadlock, Deadlocks, Error, LockInfo};
use serde_json::{Value, json};

use crate::{
    child::blocker::minimum_hold_message,
    commands::list::contender,
    common::{
        connect::connect,
        duration,
        failure::Failure,
        global::Global,
        output::{self, Format, session_hex},
    },
};

pub(crate) const LOCKS_HELP: &str = "\
PLACE is one of:
  holder      it holds the lock
  1, 2, ...   it waits, in this order; TOKEN is the one that its grant will have
  reserved    it is next, but waits for another lock of the same request
  lost        another lock of its request was lost; this one is blocked until released
  delay 4.2s  the holder is gone or forced out, and the lock stays blocked for at most that long
MODE appears if a lock is shared; `2 of 4` is a semaphore's permits and limit.
Likewise, JSON has `shared`, `permits`, `limit`, `reserved`, `lost`, `other_holders`,
`at_least_left_ms` and `deadlocks` only where they apply. Minimum holds are explained on
stderr. Slots are listed by `conclave slots`.

Deadlocks among sessions are reported below the table. They are never broken: use
`conclave unlock`. Nested `conclave lock` commands have separate sessions, so a deadlock
among them cannot be seen; use --with instead.

Examples:
  conclave locks
  conclave locks deploy
  conclave locks -o json | jq '.locks[] | select(.waiters_total > 0) | .name'";

#[derive(Debug, Args)]
pub(crate) struct LocksArgs {
    /// Only this lock.
    pub(crate) name: Option<String>,
}

pub(crate) async fn run(args: LocksArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let locks = match &args.name {
        Some(name) => client.lock_info(name).await?.into_iter().collect(),
        None => client.locks().await?,
    };
    let mut deadlocks = deadlocks(&client, &locks).await?;
    if let Some(name) = &args.name {
        let involves = |cycle: &Deadlock| cycle.waits.iter().any(|wait| wait.lock == *name);
        deadlocks.cycles.retain(involves);
    }
    match global.output {
        Format::Json => {
            let mut shown = json!({ "locks": locks.iter().map(lock).collect::<Vec<_>>() });
            if !deadlocks.cycles.is_empty() || deadlocks.truncated {
                shown["deadlocks"] = deadlocks.cycles.iter().map(deadlock).collect();
                shown["deadlocks_truncated"] = deadlocks.truncated.into();
            }
            output::json(&shown)?;
        }
        Format::Table => {
            table(&locks)?;
            for message in locks.iter().filter_map(minimum_hold_message) {
                output::report_line(&message);
            }
            output::text(&deadlocks.cycles.iter().map(described).collect::<String>())?;
        }
    }
    if deadlocks.truncated {
        output::report_line("there are too many contenders to report all deadlocks");
    }
    Ok(0)
}

async fn deadlocks(client: &Client, locks: &[LockInfo]) -> Result<Deadlocks, Error> {
    let has_waits =
        |lock: &LockInfo| lock.waiters_total != 0 || contenders(lock).any(|it| it.reserved);
    if !locks.iter().any(has_waits) {
        return Ok(Deadlocks::default());
    }
    client.deadlocks().await
}

/// The listed contenders of a lock, in queue order.
pub(super) fn contenders(lock: &LockInfo) -> impl Iterator<Item = &Contender> {
    let holders = lock.holder.iter().chain(&lock.other_holders);
    holders.chain(&lock.waiters)
}

fn lock(lock: &LockInfo) -> Value {
    let mut shown = json!({
        "name": lock.name,
        "holder": lock.holder.as_ref().map(contender),
        "waiters": lock.waiters.iter().map(contender).collect::<Vec<_>>(),
        "waiters_total": lock.waiters_total,
    });
    if let Some(left_ms) = lock.at_least_left_ms {
        shown["at_least_left_ms"] = left_ms.into();
    }
    if lock.other_holders_total != 0 {
        shown["other_holders"] = lock.other_holders.iter().map(contender).collect();
        shown["other_holders_total"] = lock.other_holders_total.into();
    }
    shown
}

fn deadlock(cycle: &Deadlock) -> Value {
    let waits = cycle.waits.iter().map(|wait| {
        json!({
            "lock": wait.lock,
            "waiter": wait.waiter.as_ref().map(contender),
            "blocker": wait.blocker.as_ref().map(contender),
        })
    });
    json!({ "waits": waits.collect::<Vec<_>>() })
}

/// The MODE column is last and optional, so that scripts for exclusive locks see the same table.
fn table(locks: &[LockInfo]) -> Result<(), Failure> {
    let mut header = vec!["LOCK", "PLACE", "TOKEN", "SESSION", "NAME", "OWNER", "FOR"];
    let has_modes = locks.iter().flat_map(contenders).any(|it| it.shared);
    header.extend(has_modes.then_some("MODE"));
    let row = |lock: &LockInfo, contender: &Contender| {
        let mut row = vec![
            lock.name.clone(),
            place(contender),
            contender.token.to_string(),
            session_hex(contender.session_id),
            contender.session_name.clone(),
            contender.owner.clone(),
            duration::show(contender.since_ms),
        ];
        row.extend(has_modes.then(|| mode(contender)));
        row
    };
    let rows = locks
        .iter()
        .flat_map(|lock| contenders(lock).map(|it| row(lock, it)));
    Ok(output::table(&header, &rows.collect::<Vec<_>>())?)
}

fn place(contender: &Contender) -> String {
    match (contender.place, contender.delay_left_ms) {
        (_, Some(left_ms)) => format!("delay {}", duration::show(left_ms)),
        (0, None) if contender.candidate => "leader".to_owned(),
        (0, None) if contender.reserved => "reserved".to_owned(),
        (0, None) if contender.lost => "lost".to_owned(),
        (0, None) => "holder".to_owned(),
        (place, None) => place.to_string(),
    }
}

fn mode(contender: &Contender) -> String {
    match (contender.shared, contender.limit) {
        (false, _) => "exclusive".to_owned(),
        (true, 0) => "shared".to_owned(),
        (true, limit) => format!("{} of {limit}", contender.permits),
    }
}

fn described(cycle: &Deadlock) -> String {
    let mut text = "\ndeadlock:\n".to_owned();
    for wait in &cycle.waits {
        if let (Some(waiter), Some(blocker)) = (&wait.waiter, &wait.blocker) {
            let lock = &wait.lock;
            let token = blocker.token;
            let (waiter, blocker) = (party(waiter), party(blocker));
            let line = format!("{waiter} waits for `{lock}` behind {blocker}, token {token}");
            writeln!(text, "  {}", output::plain(&line)).expect("writing to a String cannot fail");
        }
    }
    text
}

fn party(contender: &Contender) -> String {
    let session = session_hex(contender.session_id);
    match (contender.session_name.as_str(), contender.owner.as_str()) {
        ("", "") => session,
        (name, "") => format!("{session} ({name})"),
        ("", owner) => format!("{session} (owner {owner})"),
        (name, owner) => format!("{session} ({name}, owner {owner})"),
    }
}
