//! Lists slots and their owners.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use conclave_client::{
    BlockedSlot, Client, Error, KeyRange, SlotMember, SlotsInfo, Watch, WatchStream,
};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    commands::list::bench,
    common::{
        connect::{connect, signals_after_prompt},
        duration,
        failure::{Failure, USAGE},
        global::Global,
        output::{self, Format, session_hex},
        process::signal_code,
    },
};

/// How long changes are gathered before the owners are listed again, since slots move one by one.
const GATHER: Duration = Duration::from_millis(250);
/// Members, benches and drains are not keys, so no watch reports their changes.
const LIST_INTERVAL: Duration = Duration::from_secs(1);
/// How many blocked slots the table explains.
const BLOCKED_SHOWN_MAX: usize = 3;

pub(super) async fn names(global: &Global) -> Result<u8, Failure> {
    let all = connect(global)?.all_slots().await?;
    let row = |slots: &SlotsInfo| {
        let numbers = [
            slots.count,
            slots.owned,
            slots.stepping_down,
            slots.members_total,
            slots.members_benched,
        ];
        let mut row = vec![slots.name.clone()];
        row.extend(numbers.map(|number| number.to_string()));
        row
    };
    match global.output {
        Format::Json => output::json(&json!({ "slots": Vec::from_iter(all.iter().map(summary)) }))?,
        Format::Table => {
            let header = [
                "NAME",
                "COUNT",
                "OWNED",
                "STEPPING DOWN",
                "MEMBERS",
                "BENCHED",
            ];
            output::table_with_optional(&header, &Vec::from_iter(all.iter().map(row)), &["0"])?;
        }
    }
    Ok(0)
}

pub(super) async fn owners(name: &str, global: &Global) -> Result<u8, Failure> {
    let slots = connect(global)?.slots_info(not_empty(name)?).await?;
    show(slots.as_ref(), global.output)?;
    Ok(0)
}

/// Shows the owners after each change, until a signal arrives or stdout is closed.
pub(super) async fn observe(name: &str, global: &Global) -> Result<u8, Failure> {
    let mut signals = signals_after_prompt(global)?;
    let client = connect(global)?;
    let following = pin!(follow(&client, not_empty(name)?, global.output));
    tokio::select! {
        failed = following => failed,
        () = output::unread() => Ok(0),
        signal = signals.end() => Ok(signal_code(signal.as_raw())),
    }
}

/// To the server, an empty name means all names.
fn not_empty(name: &str) -> Result<&str, Failure> {
    match name {
        "" => Err(Failure::new(USAGE, "the name is empty")),
        name => Ok(name),
    }
}

async fn follow(client: &Client, name: &str, format: Format) -> Result<u8, Failure> {
    let mut watching = None;
    let mut shown = None;
    loop {
        match list_after_change(client, name, &mut watching).await {
            Ok(slots) if shown == Some(slots.clone().map(without_countdowns)) => {}
            Ok(slots) => {
                if shown.is_some() && format == Format::Table {
                    output::text("\n")?;
                }
                show(slots.as_ref(), format)?;
                shown = Some(slots.map(without_countdowns));
            }
            Err(Error::Compacted { .. }) => watching = None,
            Err(error) if shown.is_some() && error.is_retryable() => {
                output::report_line(&error.to_string());
                watching = None;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// The passing of time is not a change.
fn without_countdowns(mut slots: SlotsInfo) -> SlotsInfo {
    for member in &mut slots.members {
        member.benched_ms = member.benched_ms.min(1);
    }
    for blocked in &mut slots.blocked {
        blocked.delay_left_ms = None;
    }
    slots
}

/// Without a watch, starts one and lists at once.
async fn list_after_change(
    client: &Client,
    name: &str,
    watching: &mut Option<WatchStream>,
) -> Result<Option<SlotsInfo>, Error> {
    if let Some(changes) = watching {
        if let Ok(changed) = timeout(LIST_INTERVAL, changes.next()).await {
            changed?;
            // An error is returned again by the next call.
            let gathered = async { while changes.next().await.is_ok() {} };
            timeout(GATHER, gathered).await.ok();
        }
    } else {
        let keys = KeyRange::prefix(format!("{name}/"));
        *watching = Some(client.watch(Watch::new(keys)).await?);
    }
    client.slots_info(name).await
}

fn show(slots: Option<&SlotsInfo>, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => output::json(&json!({ "slots": Vec::from_iter(slots.map(detailed)) }))?,
        Format::Table => {
            let header = [
                "VALUE",
                "SESSION",
                "NAME",
                "OWNS",
                "SLOTS",
                "STEPPING DOWN",
                "STATE",
            ];
            output::table_with_optional(&header, &slots.map(rows).unwrap_or_default(), &[""])?;
        }
    }
    Ok(())
}

fn rows(slots: &SlotsInfo) -> Vec<Vec<String>> {
    let row = |member: &SlotMember, state: String| {
        let leaving = if member.draining { " (leaving)" } else { "" };
        vec![
            output::or_dash(&output::shown(&member.value)),
            session_hex(member.session_id),
            output::or_dash(&member.session_name),
            member.slots.len().to_string(),
            ranges(&member.slots),
            ranges(&member.stepping_down) + leaving,
            state,
        ]
    };
    let mut rows = Vec::from_iter(slots.members.iter().map(|it| row(it, state(it))));
    for value in &slots.drained_absent {
        let absent = SlotMember {
            value: value.clone(),
            ..SlotMember::default()
        };
        rows.push(row(&absent, "drained; not running".to_owned()));
    }
    let nobody = SlotMember {
        value: "(no owner)".into(),
        slots: unowned(slots),
        ..SlotMember::default()
    };
    if !nobody.slots.is_empty() {
        rows.push(row(&nobody, blockers(&slots.blocked)));
    }
    rows
}

fn state(member: &SlotMember) -> String {
    let mut states = Vec::from_iter(member.drained.then(|| "drained".to_owned()));
    states.extend(bench(member.benched_ms, &member.bench_reason));
    states.join("; ")
}

fn blockers(blocked: &[BlockedSlot]) -> String {
    let describe = |slot: &BlockedSlot| {
        let index = slot.index;
        let key = output::shown(&slot.key);
        match slot.delay_left_ms.map(duration::show) {
            Some(left) => format!("{index} is blocked by a lock-delay for {left}"),
            None => format!("{index} is blocked by the key `{key}`"),
        }
    };
    let mut causes = Vec::from_iter(blocked.iter().take(BLOCKED_SHOWN_MAX).map(describe));
    if blocked.len() > BLOCKED_SHOWN_MAX {
        causes.push("-o json lists more".to_owned());
    }
    causes.join("; ")
}

fn unowned(slots: &SlotsInfo) -> Vec<u32> {
    let owned = BTreeSet::from_iter(slots.members.iter().flat_map(|it| &it.slots));
    (0..slots.count).filter(|it| !owned.contains(it)).collect()
}

/// Formats ascending indexes: `0-7,12`, or `-` for none.
pub(super) fn ranges(indexes: &[u32]) -> String {
    let runs = indexes.chunk_by(|one, next| one + 1 == *next);
    let runs = runs.map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    output::or_dash(&Vec::from_iter(runs).join(","))
}

fn summary(slots: &SlotsInfo) -> Value {
    json!({
        "name": slots.name,
        "count": slots.count,
        "owned": slots.owned,
        "stepping_down": slots.stepping_down,
        "members_total": slots.members_total,
        "members_benched": slots.members_benched,
    })
}

fn detailed(slots: &SlotsInfo) -> Value {
    let mut shown = summary(slots);
    shown["members"] = slots.members.iter().map(member).collect();
    shown["unowned"] = unowned(slots).into();
    shown["blocked"] = slots.blocked.iter().map(blocked).collect();
    shown["drained_absent"] = slots.drained_absent.iter().map(|it| absent(it)).collect();
    shown
}

fn blocked(slot: &BlockedSlot) -> Value {
    let mut shown = json!({ "index": slot.index, "delay_left_ms": slot.delay_left_ms });
    output::put_bytes(&mut shown, "key", &slot.key);
    shown
}

fn absent(value: &[u8]) -> Value {
    let mut shown = json!({});
    output::put_bytes(&mut shown, "value", value);
    shown
}

fn member(member: &SlotMember) -> Value {
    let mut shown = json!({
        "session_id": session_hex(member.session_id),
        "session_name": member.session_name,
        "owner": member.owner,
        "slots": member.slots,
        "stepping_down": member.stepping_down,
        "draining": member.draining,
        "drained": member.drained,
        "benched_ms": member.benched_ms,
        "bench_reason": member.bench_reason,
    });
    output::put_bytes(&mut shown, "value", &member.value);
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_shown_as_ranges() {
        assert_eq!(ranges(&[0, 1, 2, 4, 6, 7]), "0-2,4,6-7");
        assert_eq!(ranges(&[]), "-");
    }
}
