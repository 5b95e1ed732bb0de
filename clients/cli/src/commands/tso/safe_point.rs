//! `conclave tso safe-point`.

use std::{io, time::Duration};

use clap::{ArgGroup, Args, builder::NonEmptyStringValueParser};
use conclave_client::{Client, SafePointDetails, SafePointHold, SafePointInfo, SafePointPin};
use serde_json::{Value, json};

use crate::common::{
    duration,
    failure::Failure,
    output::{self, Format, session_hex, session_value},
    timestamp,
};

pub(super) const HELP: &str = "\
A safe point is a timestamp below which nobody reads, so a store with versioned data may
delete what only older reads would need. It moves only by --advance, never goes back, and
never passes a pin or a hold.

A pin covers the open transactions of a client's session. It moves every ten seconds, and ends
with the session. A hold covers one timestamp, as for a backup, until it is released or its
TTL has passed. BLOCKED is how far the oldest of them is behind what --advance has aimed at.
Without a hold, less than a minute is normal, and is not shown.

Examples:
  conclave tso safe-point                             list all
  conclave tso safe-point db                          show its pins and holds
  conclave tso safe-point db --advance --keep 10m     print the new safe point
  conclave tso safe-point db --hold backup --at $(conclave tso) --ttl 1h
  conclave tso safe-point db --release backup";

/// A healthy pin lags by up to ten seconds, however short its transactions are.
const BLOCKED_MS_MIN: u64 = 60_000;

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("change").requires("name"))]
pub(super) struct SafePointArgs {
    /// The safe point; without it, all are listed.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) name: Option<String>,
    /// Raise it to now minus --keep, or to the oldest pin or hold if that is lower.
    #[arg(long, group = "change", requires = "keep")]
    advance: bool,
    /// How much of the past stays readable even without a pin or hold.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    #[arg(requires = "advance", conflicts_with_all = ["hold", "release"])]
    keep: Option<Duration>,
    /// Create, renew or move the hold with this ID.
    #[arg(long, group = "change", value_name = "ID", requires_all = ["at", "ttl"])]
    hold: Option<String>,
    /// The timestamp to hold, which must not be below the safe point.
    #[arg(long, value_name = "TIMESTAMP", value_parser = timestamp::parse)]
    #[arg(requires = "hold", conflicts_with_all = ["advance", "release"])]
    at: Option<u64>,
    /// How long the hold lasts: 1s to 365d.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    #[arg(requires = "hold", conflicts_with_all = ["advance", "release"])]
    ttl: Option<Duration>,
    /// End the hold with this ID, if it exists.
    #[arg(long, group = "change", value_name = "ID")]
    release: Option<String>,
}

/// Opens no session, so that collection can continue in a cluster without space.
pub(super) async fn run(
    args: SafePointArgs,
    client: &Client,
    format: Format,
) -> Result<(), Failure> {
    let Some(name) = &args.name else {
        return Ok(list(&client.safe_points().await?, format)?);
    };
    let (value, text) = if let Some(keep) = args.keep {
        let at = client.advance_safe_point(name, keep).await?.to_string();
        (json!({ "name": name, "safe_point": at }), at)
    } else if let (Some(id), Some(at), Some(ttl)) = (&args.hold, args.at, args.ttl) {
        client.hold_safe_point(name, id, at, ttl).await?;
        let text = format!("`{id}` holds {at} ({})", timestamp::date(at));
        (
            json!({ "name": name, "id": id, "at": at.to_string() }),
            text,
        )
    } else if let Some(id) = &args.release {
        let released = client.release_safe_point(name, id).await?;
        let text = if released {
            format!("released `{id}`")
        } else {
            format!("`{name}` has no hold `{id}`; it may have expired")
        };
        (
            json!({ "name": name, "id": id, "released": released }),
            text,
        )
    } else {
        return Ok(show(&client.safe_point_details(name).await?, format)?);
    };
    Ok(super::print(format, &value, &text)?)
}

fn is_blocked(info: &SafePointInfo) -> bool {
    info.blocked_ms >= BLOCKED_MS_MIN || (info.blocked_ms > 0 && info.holds > 0)
}

fn list(all: &[SafePointInfo], format: Format) -> io::Result<()> {
    if format == Format::Json {
        return output::json(&json!({ "safe_points": Vec::from_iter(all.iter().map(summary)) }));
    }
    let row = |it: &SafePointInfo| {
        vec![
            it.name.clone(),
            it.safe_point.to_string(),
            timestamp::date(it.safe_point),
            it.pins.to_string(),
            it.holds.to_string(),
            if is_blocked(it) {
                duration::show(it.blocked_ms)
            } else {
                "-".to_owned()
            },
        ]
    };
    let header = ["NAME", "SAFE_POINT", "TIME", "PINS", "HOLDS", "BLOCKED"];
    output::table(&header, &Vec::from_iter(all.iter().map(row)))
}

fn show(details: &SafePointDetails, format: Format) -> io::Result<()> {
    if format == Format::Json {
        let mut value = summary(&details.info);
        value["pins"] = details.pins.iter().map(pin_value).collect();
        value["holds"] = details.holds.iter().map(hold_value).collect();
        return output::json(&value);
    }
    list(std::slice::from_ref(&details.info), format)?;
    if !details.pins.is_empty() {
        output::text("\n")?;
        let rows = Vec::from_iter(details.pins.iter().map(pin_row));
        output::table(&["PINNED_BY", "AT", "TIME", "SESSION"], &rows)?;
    }
    if !details.holds.is_empty() {
        output::text("\n")?;
        let rows = Vec::from_iter(details.holds.iter().map(hold_row));
        output::table(&["HOLD", "AT", "TIME", "EXPIRES_IN"], &rows)?;
    }
    if let Some(oldest) = oldest(details).filter(|_| is_blocked(&details.info)) {
        output::report_line(&format!("blocked by {oldest}"));
    }
    Ok(())
}

/// Describes the oldest pin or hold, and how to end it.
fn oldest(details: &SafePointDetails) -> Option<String> {
    let pin = details.pins.first().map(|it| {
        let name = &it.session_name;
        let id = session_hex(it.session_id);
        let remedy = format!("if it is stuck, end its session with `conclave lease revoke {id}`");
        (it.at, format!("the pin of `{name}`; {remedy}"))
    });
    let hold = details.holds.first().map(|it| {
        let remedy = "if it is no longer needed, end it with --release";
        (it.at, format!("the hold `{}`; {remedy}", it.id))
    });
    pin.into_iter().chain(hold).min().map(|(_, text)| text)
}

fn pin_row(pin: &SafePointPin) -> Vec<String> {
    vec![
        output::or_dash(&pin.session_name),
        pin.at.to_string(),
        timestamp::date(pin.at),
        session_hex(pin.session_id),
    ]
}

fn hold_row(hold: &SafePointHold) -> Vec<String> {
    vec![
        hold.id.clone(),
        hold.at.to_string(),
        timestamp::date(hold.at),
        duration::show(hold.expires_in_ms),
    ]
}

fn summary(info: &SafePointInfo) -> Value {
    json!({
        "name": info.name,
        "safe_point": info.safe_point.to_string(),
        "date_ms": timestamp::date_ms(info.safe_point),
        "pins_total": info.pins,
        "holds_total": info.holds,
        "blocked_ms": info.blocked_ms,
    })
}

fn pin_value(pin: &SafePointPin) -> Value {
    json!({
        "at": pin.at.to_string(),
        "date_ms": timestamp::date_ms(pin.at),
        "session_id": session_value(pin.session_id),
        "session_name": pin.session_name,
    })
}

fn hold_value(hold: &SafePointHold) -> Value {
    json!({
        "id": hold.id,
        "at": hold.at.to_string(),
        "date_ms": timestamp::date_ms(hold.at),
        "expires_in_ms": hold.expires_in_ms,
    })
}
