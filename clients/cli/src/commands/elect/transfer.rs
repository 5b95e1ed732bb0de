//! `conclave elect --transfer`: hands the leadership to a successor.

use std::time::Duration;

use conclave_client::{Client, ElectionInfo};
use serde_json::json;
use tokio::time::sleep;

use super::{ElectArgs, line};
use crate::{
    commands::list,
    common::{
        connect::connect,
        duration,
        failure::Failure,
        global::Global,
        output::{self, Format},
    },
};

/// How often to look at the election while the transfer lasts.
const EXPLAIN_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(args: &ElectArgs, global: &Global) -> Result<u8, Failure> {
    let client = connect(global)?;
    let name = &args.name;
    let mut transfer = client.transfer(name).within(args.within);
    if let Some(value) = &args.to {
        transfer = transfer.to(value.clone());
    }
    let leader = tokio::select! {
        biased;
        leader = transfer => leader?,
        never = explain(&client, name) => match never {},
    };
    match global.output {
        Format::Json => {
            output::json(&json!({ "election": name, "leader": list::leader(&leader) }))?
        }
        Format::Table => output::text(&format!("{}\n", line(&leader)))?,
    }
    Ok(0)
}

/// Reports each stage that lasts, once.
async fn explain(client: &Client, name: &str) -> std::convert::Infallible {
    let mut stages: &[fn(&ElectionInfo) -> Option<String>] = &[stepping_down, forced_out];
    loop {
        sleep(EXPLAIN_INTERVAL).await;
        if stages.is_empty() {
            return std::future::pending().await;
        }
        let Ok(Some(election)) = client.election_info(name).await else {
            continue;
        };
        let mut messages = stages.iter().enumerate();
        if let Some((at, message)) = messages.find_map(|(at, it)| Some((at, it(&election)?))) {
            output::report_line(&message);
            stages = &stages[at + 1..];
        }
    }
}

fn stepping_down(election: &ElectionInfo) -> Option<String> {
    let within = duration::show(election.step_down.as_ref()?.within_ms?);
    let leader = output::shown(&election.leader.as_ref()?.value);
    Some(format!(
        "waiting for `{leader}` to finish its work and resign; it is forced out in {within}"
    ))
}

fn forced_out(election: &ElectionInfo) -> Option<String> {
    let delay = duration::show(election.candidates.first()?.delay_left_ms?);
    Some(format!(
        "the leader was forced out and may still be running; the successor leads when it resigns, \
         or in {delay}"
    ))
}
