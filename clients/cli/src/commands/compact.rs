//! `conclave compact` and `conclave disarm`: free space and clear alarms.

use crate::common::{
    connect::connect,
    failure::{Failure, GENERAL},
    global::Global,
    output::{self, Format},
};
use clap::Args;
use conclave_client::ServerStatus;
use serde_json::json;

pub(crate) const COMPACT_HELP: &str = "\
Reads below this revision are then rejected; current data is kept. Without a
revision, all history is discarded. The leader also compacts automatically: see
the server's --auto-compaction-mode.

Examples:
  conclave compact
  conclave compact 100000";

pub(crate) const DISARM_HELP: &str = "\
The NOSPACE alarm is raised when the state reaches its quota, and blocks new keys
and jobs. Free space (compact, close sessions) or raise the quota first, or the
alarm is raised again immediately. `conclave status` shows alarms. LOWSPACE and CLOCK
need no command, and end with their cause.

Example:
  conclave compact && conclave disarm";

#[derive(Debug, Args)]
pub(crate) struct CompactArgs {
    /// The lowest revision that stays readable; by default the current one.
    pub(crate) revision: Option<u64>,
}

/// `conclave compact`. Defaults to the highest revision that any server reports.
pub(crate) async fn run(args: CompactArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let revision = match args.revision {
        Some(revision) => revision,
        None => newest_revision(&client.status().await)?,
    };
    client.compact(revision).await?;
    match global.output {
        Format::Json => output::json(&json!({ "compacted_revision": revision }))?,
        Format::Table => output::text(&format!("compacted history before revision {revision}\n"))?,
    }
    Ok(0)
}

fn newest_revision(servers: &[ServerStatus]) -> Result<u64, Failure> {
    let statuses = servers
        .iter()
        .filter_map(|server| server.status.as_ref().ok());
    let revisions = statuses.filter_map(|status| status.header.map(|header| header.revision));
    revisions.max().ok_or_else(|| {
        let errors = servers.iter().filter_map(|it| it.status.as_ref().err());
        match errors.min_by_key(|error| error.is_retryable()) {
            Some(error) => error.clone().into(),
            None => Failure::new(GENERAL, "no server reported its revision; specify one"),
        }
    })
}

/// `conclave disarm`.
pub(crate) async fn disarm(global: Global) -> Result<u8, Failure> {
    connect(&global)?.disarm().await?;
    match global.output {
        Format::Json => output::json(&json!({ "disarmed": true }))?,
        Format::Table => output::text("the NOSPACE alarm is cleared\n")?,
    }
    Ok(0)
}
