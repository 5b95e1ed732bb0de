//! Lists slots and their owners.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use conclave_client::{Client, Error, KeyRange, SlotMember, SlotsInfo, Watch, WatchStream};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::common::{
    connect::connect,
    failure::{Failure, USAGE},
    global::Global,
    output::{self, Format, session_hex},
    process::{Signals, signal_code},
};

/// How long changes are gathered before the owners are listed again, since slots move one by one.
const GATHER: Duration = Duration::from_millis(250);

pub(super) async fn names(global: &Global) -> Result<u8, Failure> {
    let all = connect(global)?.all_slots().await?;
    let row = |slots: &SlotsInfo| {
        let numbers = [
            slots.count,
            slots.owned,
            slots.stepping_down,
            slots.members_total,
        ];
        let mut row = vec![slots.name.clone()];
        row.extend(numbers.map(|number| number.to_string()));
        row
    };
    match global.output {
        Format::Json => output::json(&json!({ "slots": Vec::from_iter(all.iter().map(summary)) }))?,
        Format::Table => {
            let header = ["NAME", "COUNT", "OWNED", "STEPPING DOWN", "MEMBERS"];
            output::table(&header, &Vec::from_iter(all.iter().map(row)))?;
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
    let mut signals = Signals::new()?;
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
    let (mut watching, mut shown) = (None, None);
    loop {
        match list_after_change(client, name, &mut watching).await {
            Ok(slots) if shown.as_ref() == Some(&slots) => {}
            Ok(slots) => {
                if shown.is_some() && format == Format::Table {
                    output::text("\n")?;
                }
                show(slots.as_ref(), format)?;
                shown = Some(slots);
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

/// Without a watch, starts one and lists at once.
async fn list_after_change(
    client: &Client,
    name: &str,
    watching: &mut Option<WatchStream>,
) -> Result<Option<SlotsInfo>, Error> {
    if let Some(changes) = watching {
        changes.next().await?;
        // An error is returned again by the next call.
        let gathered = async { while changes.next().await.is_ok() {} };
        timeout(GATHER, gathered).await.ok();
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
            let header = ["VALUE", "SESSION", "NAME", "OWNS", "SLOTS", "STEPPING DOWN"];
            output::table(&header, &slots.map(rows).unwrap_or_default())?;
        }
    }
    Ok(())
}

fn rows(slots: &SlotsInfo) -> Vec<Vec<String>> {
    let row = |member: &SlotMember| {
        let leaving = if member.draining { " (leaving)" } else { "" };
        vec![
            output::or_dash(&output::shown(&member.value)),
            session_hex(member.session_id),
            output::or_dash(&member.session_name),
            member.slots.len().to_string(),
            ranges(&member.slots),
            ranges(&member.stepping_down) + leaving,
        ]
    };
    let nobody = SlotMember {
        value: "(no owner)".into(),
        slots: unowned(slots),
        ..SlotMember::default()
    };
    let nobody = Some(&nobody).filter(|it| !it.slots.is_empty());
    slots.members.iter().chain(nobody).map(row).collect()
}

fn unowned(slots: &SlotsInfo) -> Vec<u32> {
    let owned = BTreeSet::from_iter(slots.members.iter().flat_map(|it| &it.slots));
    (0..slots.count).filter(|it| !owned.contains(it)).collect()
}

/// Formats ascending indexes: `0-7,12`, or `-` for none.
fn ranges(indexes: &[u32]) -> String {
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
    })
}

fn detailed(slots: &SlotsInfo) -> Value {
    let mut shown = summary(slots);
    shown["members"] = slots.members.iter().map(member).collect();
    shown["unowned"] = unowned(slots).into();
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
