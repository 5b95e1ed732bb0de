//! `conclave service list`.

use std::{collections::BTreeMap, io, pin::pin};

use clap::Args;
use conclave_client::{Bytes, Instance, Instances, Service};
use serde_json::{Value, json};

use crate::common::{
    connect::connect,
    failure::Failure,
    flags,
    global::Global,
    output::{self, Format},
};

pub(super) const HELP: &str = "\
With --watch, prints `+ ADDRESS METADATA` for each new or changed instance, beginning with
the current ones, and `- ADDRESS` for each that leaves. With -o json, it prints the whole
list on one line after each change. It keeps running through an outage.

Examples:
  conclave service list services/web
  conclave service list services/web --watch -o json";

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Service name.
    #[arg(value_parser = flags::text)]
    name: String,
    /// Print changes until interrupted.
    #[arg(long)]
    pub(super) watch: bool,
}

pub(super) async fn run(args: ListArgs, global: Global) -> Result<u8, Failure> {
    let service = connect(&global)?.service(args.name)?;
    if args.watch {
        return watch(&service, global.output).await;
    }
    let list = service.instances().await?;
    warn(None, &list);
    match global.output {
        Format::Json => output::json(&as_json(&service, &list))?,
        Format::Table => {
            let row = |it: &Instance| vec![it.address.clone(), metadata(it)];
            let rows: Vec<_> = list.instances.iter().map(row).collect();
            output::table(&["ADDRESS", "METADATA"], &rows)?;
        }
    }
    Ok(0)
}

async fn watch(service: &Service, format: Format) -> Result<u8, Failure> {
    let mut watch = service.watch().await?;
    let mut unread = pin!(output::unread());
    let mut last: Option<Instances> = None;
    loop {
        let list = tokio::select! {
            list = watch.next() => list,
            () = &mut unread => return Ok(0),
        };
        warn(last.as_ref(), &list);
        let before = last.as_ref().map(|last| &last.instances[..]);
        match format {
            Format::Json if before == Some(&list.instances) => {}
            Format::Json => output::json(&as_json(service, &list))?,
            Format::Table => print_changes(before.unwrap_or_default(), &list.instances)?,
        }
        last = Some(list);
    }
}

/// Reports the problems of `list` that `last` did not have.
fn warn(last: Option<&Instances>, list: &Instances) {
    let is_new = |key: &&Bytes| last.is_none_or(|it| it.malformed.binary_search(key).is_err());
    for key in list.malformed.iter().filter(is_new) {
        output::report_line(&format!(
            "skipping `{}`: its value is not JSON with an \"Addr\"",
            output::shown(key)
        ));
    }
    match (last.and_then(|last| last.stale.as_ref()), &list.stale) {
        (None, Some(error)) => output::report_line(&format!("the list may be outdated: {error}")),
        (Some(_), None) => output::report_line("the list is current again"),
        _ => {}
    }
}

fn print_changes(before: &[Instance], after: &[Instance]) -> io::Result<()> {
    let by_address = |instances: &[Instance]| -> BTreeMap<String, String> {
        let entry = |it: &Instance| (output::plain(&it.address), output::plain(&metadata(it)));
        instances.iter().map(entry).collect()
    };
    let (before, after) = (by_address(before), by_address(after));
    let mut text = String::new();
    for (address, metadata) in &after {
        if before.get(address) != Some(metadata) {
            text += format!("+ {address} {metadata}").trim_end();
            text.push('\n');
        }
    }
    for address in before.keys().filter(|it| !after.contains_key(*it)) {
        text += &format!("- {address}\n");
    }
    output::text(&text)
}

fn metadata(instance: &Instance) -> String {
    match &instance.metadata {
        Value::Null => String::new(),
        metadata => metadata.to_string(),
    }
}

fn as_json(service: &Service, list: &Instances) -> Value {
    let instance = |instance: &Instance| {
        let mut shown = json!({
            "address": instance.address,
            "metadata": instance.metadata,
            "lease": output::session_value(instance.lease),
        });
        output::put_bytes(&mut shown, "key", &instance.key);
        shown
    };
    json!({
        "service": service.name(),
        "revision": list.revision,
        "instances": Vec::from_iter(list.instances.iter().map(instance)),
    })
}
