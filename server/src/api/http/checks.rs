//! etcd's `/livez` and `/readyz` probes, with a subpath per check, `?exclude=NAME` and `?verbose`.

use std::{fmt::Write as _, sync::Arc};

use axum::{
    Router,
    extract::State,
    http::{StatusCode, Uri},
    response::{IntoResponse as _, Response},
    routing::get,
};
use conclave_core::replica::Role;

use super::is_ready;
use crate::node::context::ServiceContext;

#[derive(Clone, Copy, Debug)]
enum Check {
    /// Passes whenever the process responds.
    None,
    /// Fails while the member replays its log, or waits for its state from another member.
    HasState,
    /// Fails if a linearizable read fails, for example without a majority.
    Linearizable,
    /// Fails while the member is a learner.
    Votes,
}

/// Each probe's path and checks, with etcd's names. `/livez` ignores a missing state or leader,
/// since a restart would not help. `data_corruption` always passes: a corrupt member stops.
const PROBES: [(&str, &[(&str, Check)]); 2] = [
    ("/livez", &[("serializable_read", Check::None)]),
    ("/readyz", READY),
];
const READY: &[(&str, Check)] = &[
    ("data_corruption", Check::None),
    ("serializable_read", Check::HasState),
    ("linearizable_read", Check::Linearizable),
    ("non_learner", Check::Votes),
];

/// Runs the checks of `/readyz` until one fails.
pub(crate) async fn ready(context: &ServiceContext) -> Result<(), String> {
    for (_, check) in READY {
        check.run(context).await?;
    }
    Ok(())
}

/// The names of the peers that this member is not connected to.
pub(crate) fn missing_members(context: &ServiceContext) -> Vec<String> {
    let links = context.peers.reports().into_iter();
    let mut names = Vec::from_iter(links.filter(|it| !it.is_connected).map(|it| it.name));
    names.sort_unstable();
    names
}

/// Appends the likely cause to a read error.
fn with_cause(context: &ServiceContext, reason: String) -> String {
    let missing = missing_members(context).join(", ");
    match context.handle.status().role {
        _ if missing.is_empty() => reason,
        Role::Joining => format!("first start is waiting for {missing}"),
        _ => format!("{reason}; no connection to {missing}"),
    }
}

pub(super) fn routes() -> Router<Arc<ServiceContext>> {
    let mut router = Router::new();
    for (path, checks) in PROBES {
        router = router.route(path, probe(checks));
        for check in checks {
            let path = format!("{path}/{}", check.0);
            router = router.route(&path, probe(std::slice::from_ref(check)));
        }
    }
    router
}

fn probe(checks: &'static [(&str, Check)]) -> axum::routing::MethodRouter<Arc<ServiceContext>> {
    get(
        async move |State(context): State<Arc<ServiceContext>>, uri: Uri| {
            respond(&context, checks, uri.query().unwrap_or_default()).await
        },
    )
}

async fn respond(context: &ServiceContext, checks: &[(&str, Check)], query: &str) -> Response {
    let is_excluded = |name: &str| {
        let mut parameters = query.split('&');
        parameters.any(|given| given.strip_prefix("exclude=") == Some(name))
    };
    let is_verbose = query
        .split('&')
        .any(|given| given.split('=').next() == Some("verbose"));
    let mut report = String::new();
    let mut passed = true;
    for (name, check) in checks.iter().filter(|(name, _)| !is_excluded(name)) {
        match check.run(context).await {
            Ok(()) => writeln!(report, "[+]{name} ok").ok(),
            Err(reason) => {
                passed = false;
                writeln!(report, "[-]{name} failed: {reason}").ok()
            }
        };
    }
    match (passed, is_verbose) {
        (false, _) => (StatusCode::SERVICE_UNAVAILABLE, report).into_response(),
        (true, true) => (report + "ok\n").into_response(),
        (true, false) => "ok\n".into_response(),
    }
}

impl Check {
    async fn run(self, context: &ServiceContext) -> Result<(), String> {
        match self {
            Self::None => Ok(()),
            Self::HasState if !context.handle.takes_calls() => {
                Err(context.why_no_calls().to_string())
            }
            Self::HasState if context.handle.status().is_behind => Err(
                "this member is waiting for a checkpoint from another member, or for entries"
                    .to_owned(),
            ),
            Self::Votes if !context.votes() => Err("this member is a learner".to_owned()),
            Self::HasState | Self::Votes => Ok(()),
            Self::Linearizable => is_ready(context)
                .await
                .map_err(|reason| with_cause(context, reason)),
        }
    }
}
