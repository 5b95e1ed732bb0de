//! `conclave queue batch`.

use conclave_client::{BatchProgress, QueueAdmin};
use serde_json::{Value, json};

use super::{obstacles::Stuck, render::count};
use crate::common::{
    failure::Failure,
    output::{self, Format},
};

pub(super) async fn run(queues: &QueueAdmin, name: &str, format: Format) -> Result<(), Failure> {
    let progress = queues.batch(name).await?;
    Ok(match format {
        Format::Json => output::json(&value(name, &progress)),
        Format::Table => {
            let stuck = Stuck::of_batch(queues, name, &progress).await;
            output::text(&text(name, &progress, stuck))
        }
    }?)
}

fn value(name: &str, progress: &BatchProgress) -> Value {
    json!({
        "name": name,
        "finished": progress.is_finished,
        "total": progress.total,
        "done": progress.done,
        "cancelled": progress.cancelled,
        "waiting": progress.waiting,
        "claimed": progress.claimed,
        "dead": progress.dead,
        "first_dead": progress.first_dead,
        "awaited_by": progress.awaited_by,
        "stuck": progress.stuck,
        "stuck_behind": progress.stuck_behind,
    })
}

fn text(name: &str, progress: &BatchProgress, stuck: Option<Stuck>) -> String {
    let mut lines = vec![("batch", output::plain(name))];
    if progress.total == 0 {
        lines.push(("status", "never used, or finished long ago".to_owned()));
    } else {
        let finished = progress.done + progress.cancelled;
        lines.extend([
            (
                "status",
                format!("{finished} of {} finished", count(progress.total)),
            ),
            ("done", progress.done.to_string()),
            ("cancelled", progress.cancelled.to_string()),
            ("waiting", progress.waiting.to_string()),
            ("claimed", progress.claimed.to_string()),
            ("dead", progress.dead.to_string()),
        ]);
    }
    if progress.awaited_by > 0 {
        lines.push(("awaited by", count(progress.awaited_by)));
    }
    if let Some(stuck) = stuck {
        lines.push(("advice", output::plain(&stuck.advice)));
    } else if let Some(dead) = progress.first_dead {
        let advice = format!("redrive or cancel the dead jobs; see `conclave queue show {dead}`");
        lines.push(("advice", advice));
    }
    let lines = lines
        .iter()
        .map(|(name, value)| format!("{name:<11} {value}\n"));
    lines.collect()
}
