//! `conclave slots --drain` and `--resume`.

use std::{convert::Infallible, time::Duration};

use conclave_client::Slots;
use serde_json::json;
use tokio::time::sleep;

use super::show::ranges;
use crate::common::{
    connect::connect,
    failure::Failure,
    global::Global,
    output::{self, Format},
};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Only serving and calls for one index use the count.
const ANY_COUNT: u32 = 1;

pub(super) async fn drain(name: &str, value: &str, global: &Global) -> Result<u8, Failure> {
    let slots = connect(global)?.slots(name, ANY_COUNT);
    tokio::select! {
        biased;
        drained = slots.drain(value.to_owned()) => drained?,
        never = report_progress(&slots, value) => match never {},
    }
    show(name, value, true, global.output)
}

pub(super) async fn resume(name: &str, value: &str, global: &Global) -> Result<u8, Failure> {
    let slots = connect(global)?.slots(name, ANY_COUNT);
    slots.resume(value.to_owned()).await?;
    show(name, value, false, global.output)
}

/// Reports the slots that remain, whenever they have changed.
async fn report_progress(slots: &Slots, value: &str) -> Infallible {
    let mut reported = Vec::new();
    loop {
        sleep(PROGRESS_INTERVAL).await;
        let members = slots.members().await.unwrap_or_default().into_iter();
        let drained = members.filter(|member| member.value == value);
        let mut left = Vec::from_iter(drained.flat_map(|member| member.slots));
        left.sort_unstable();
        if !left.is_empty() && left != reported {
            let count = left.len();
            let indexes = ranges(&left);
            output::report_line(&format!(
                "waiting for `{value}` to give up its slots; {count} left: {indexes}"
            ));
            reported = left;
        }
    }
}

fn show(name: &str, value: &str, is_drained: bool, format: Format) -> Result<u8, Failure> {
    let line = if is_drained {
        format!("drained `{value}`: it gets no slots of `{name}` until --resume")
    } else {
        format!("resumed `{value}`: it can get slots of `{name}` again")
    };
    match format {
        Format::Json => {
            output::json(&json!({ "name": name, "value": value, "drained": is_drained }))?
        }
        Format::Table => output::text(&format!("{}\n", output::plain(&line)))?,
    }
    Ok(0)
}
