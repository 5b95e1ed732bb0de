//! `conclave callers`: which clients send the most requests.

use std::collections::BTreeMap;

use conclave_client::{Callers, Client};
use serde_json::json;

use crate::common::{
    connect::connect,
    failure::Failure,
    global::Global,
    output::{self, Format},
};

pub(crate) const HELP: &str = "\
Sums the requests of the last 30 to 60 seconds over the members, by address and user. Messages on
an open stream, such as etcd's keep-alives, are not counted. `conclave sessions` names the programs
at an address. Only root sees other users.

Example:
  conclave callers";

const ROWS_MAX: usize = 20;
const METHODS_SHOWN: usize = 3;

/// The requests per second of one user from one address.
struct Load {
    address: String,
    user: String,
    rate: f64,
    /// Busiest first.
    methods: Vec<(String, f64)>,
}

pub(crate) async fn run(global: Global) -> Result<u8, Failure> {
    let loads = merged(query_members(&connect(&global)?).await?);
    if global.output == Format::Json {
        let value = |load: &Load| {
            let methods = BTreeMap::from_iter(load.methods.iter().cloned());
            json!({ "address": load.address, "user": load.user, "per_second": load.rate, "methods": methods })
        };
        output::json(&json!({ "callers": Vec::from_iter(loads.iter().map(value)) }))?;
    } else {
        let rows = Vec::from_iter(loads.iter().take(ROWS_MAX).map(row));
        output::table(&["ADDRESS", "USER", "PER SECOND", "MOSTLY"], &rows)?;
    }
    Ok(0)
}

/// One report for each member that responds, directly or through another. Names the others on stderr.
async fn query_members(client: &Client) -> Result<Vec<Callers>, Failure> {
    let statuses = client.status().await.into_iter();
    let members = statuses
        .filter_map(|it| it.status.ok())
        .flat_map(|it| it.members);
    let members = BTreeMap::from_iter(members.map(|it| (it.id, it.name)));
    let mut reports = BTreeMap::new();
    let mut failure = None;
    for (_, result) in client.callers().await {
        match result {
            Ok(mut report) => {
                let others = std::mem::take(&mut report.others);
                let all = others.into_iter().chain([report]);
                reports.extend(all.map(|it| (it.member_id, it)));
            }
            Err(error) => failure = Some(error),
        }
    }
    if let Some(error) = failure.filter(|_| reports.is_empty()) {
        return Err(error.into());
    }
    for (_, name) in members.iter().filter(|(id, _)| !reports.contains_key(id)) {
        output::report_line(&format!(
            "member `{name}` was not reached, so its callers are missing"
        ));
    }
    Ok(reports.into_values().collect())
}

/// Busiest first.
fn merged(reports: Vec<Callers>) -> Vec<Load> {
    let mut rates = BTreeMap::<_, BTreeMap<String, f64>>::new();
    for report in reports {
        let seconds = report.interval_ms.max(1) as f64 / 1_000.0;
        for caller in report.callers {
            let methods = rates.entry((caller.address, caller.user)).or_default();
            for (method, count) in BTreeMap::from_iter(caller.methods) {
                *methods.entry(method).or_default() += count as f64 / seconds;
            }
        }
    }
    let mut loads = Vec::from_iter(rates.into_iter().map(|((address, user), methods)| {
        let mut methods = Vec::from_iter(methods);
        methods.sort_by(|a, b| b.1.total_cmp(&a.1));
        let rate = methods.iter().map(|(_, rate)| rate).sum();
        Load {
            address,
            user,
            rate,
            methods,
        }
    }));
    loads.sort_by(|a, b| b.rate.total_cmp(&a.rate));
    loads
}

fn row(load: &Load) -> Vec<String> {
    let share =
        |(method, rate): &(String, f64)| format!("{method} {:.0}%", 100.0 * rate / load.rate);
    let methods = Vec::from_iter(load.methods.iter().take(METHODS_SHOWN).map(share));
    vec![
        output::or_dash(&load.address),
        output::or_dash(&load.user),
        format!("{:.1}", load.rate),
        methods.join(", "),
    ]
}
