//! Bootstraps a cluster from a discovery cluster, as etcd's v3 discovery does.
//!
//! Each member reads the token's [`registry`], takes the one step that it calls for, and repeats
//! until the member list is sealed. A member keeps no state of its own, so it may be killed at any
//! point, and a write with an unknown outcome needs no special handling.

mod args;
mod registry;

use std::{io, time::Duration};

use conclave_client::{Client, Error, Kv, Watch};
use conclave_server::{
    options::{ClusterState, Options},
    server::{Server, shutdown::Shutdown},
};
use rustix::fs::{Access, access};
use tokio::time::{sleep, timeout};

pub(crate) use self::args::DiscoveryArgs;
use self::registry::{Applicant, Keys, Registry, Step};
use super::exit_codes::{Retry, failure};
use crate::common::{
    discovery::SrvArgs,
    failure::{Failure, GENERAL, USAGE},
    output,
};

/// How long to watch before reading again. A watch reports neither an outage nor a discovery
/// cluster that was restored to an earlier revision.
const WATCH_FOR: Duration = Duration::from_secs(10);
/// The pause after a failed call.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Registers this member, waits for the others, and lists them all in `options`. Returns the
/// server's source of shutdown requests, or `None` if a signal ended the wait.
pub(super) fn bootstrap(
    options: &mut Options,
    args: &DiscoveryArgs,
    srv: &SrvArgs,
    retry: Retry,
) -> Result<Option<Shutdown>, Failure> {
    options.initial_cluster_token = args.token()?.to_owned();
    check_conflicts(options, srv)?;
    // A member that cannot start must not take a place in the cluster.
    Server::check(options).map_err(|error| retry.failure(error))?;
    args.check_files(retry)?;
    check_data_dir(options)?;
    let applicant = Applicant::new(options).map_err(|error| failure(error.into()))?;
    let members = async { Box::pin(Discovery::new(args, applicant)?.members()).await };
    let (members, shutdown) = super::first_start::until_signal(members)?;
    let Some(members) = members.transpose()? else {
        tracing::info!("stopped waiting for members; start again with the same flags to resume");
        return Ok(None);
    };
    let token = &options.initial_cluster_token;
    tracing::info!(token, members = members.join(","), "discovered all members");
    options.initial_cluster = members;
    Ok(Some(shutdown))
}

fn check_conflicts(options: &Options, srv: &SrvArgs) -> Result<(), Failure> {
    let message = if !options.initial_cluster.is_empty() {
        "--discovery-token and --initial-cluster both determine the members; use only one"
    } else if srv.domain().is_some() {
        "--discovery-token and --discovery-srv both determine the members; use only one"
    } else if options.initial_cluster_state == ClusterState::Existing {
        "the data directory is empty and --initial-cluster-state is `existing`, but \
         --discovery-token only bootstraps a new cluster; use --join to join a running one"
    } else {
        return Ok(());
    };
    Err(Failure::new(USAGE, message))
}

/// Checks that the data directory can be written or created, without creating it.
fn check_data_dir(options: &Options) -> Result<(), Failure> {
    let path = std::path::absolute(options.data_dir())?;
    let existing = path.ancestors().find(|it| it.exists()).unwrap_or(&path);
    // The `.` makes this fail for a file.
    access(existing.join("."), Access::WRITE_OK).map_err(|error| {
        let path = path.display();
        let error = io::Error::from(error);
        Failure::new(GENERAL, format!("data directory {path}: {error}"))
    })
}

/// One member's connection to the registry.
struct Discovery {
    client: Client,
    kv: Kv,
    keys: Keys,
    applicant: Applicant,
}

impl Discovery {
    fn new(args: &DiscoveryArgs, applicant: Applicant) -> Result<Self, Failure> {
        let client = args.connect()?;
        Ok(Self {
            kv: client.kv().timeout(args.request_timeout()),
            client,
            keys: Keys::new(args.token()?),
            applicant,
        })
    }

    /// Returns the sealed member list, however long that takes.
    async fn members(self) -> Result<Vec<String>, Failure> {
        self.applicant.log(&self.keys);
        loop {
            let registry = match self.kv.txn(self.keys.read()).await {
                Ok(read) => Registry::new(&self.keys, read),
                Err(error) => {
                    pause_or_fail(error, &self.keys).await?;
                    continue;
                }
            };
            let step = registry.step(&self.applicant);
            match step.map_err(|it| Failure::new(GENERAL, format!("discovery: {it}")))? {
                Step::Start(members) => return Ok(members),
                Step::Write(put) => {
                    if let Err(error) = self.kv.txn(registry.if_unchanged(put)).await {
                        pause_or_fail(error, &self.keys).await?;
                    }
                }
                Step::Wait { names, size } => {
                    let count = names.len();
                    let registered = names.join(",");
                    tracing::info!(
                        registered,
                        "waiting: {count} of {size} members have registered"
                    );
                    self.wait_for_change(registry.revision).await;
                }
            }
        }
    }

    /// May return without a change. The next read reports any error that persists.
    async fn wait_for_change(&self, revision: i64) {
        let watch = Watch::new(self.keys.all()).from_revision(revision + 1);
        let change = async { self.client.watch(watch).await?.next().await };
        if let Ok(Err(error)) = timeout(WATCH_FOR, change).await {
            tracing::debug!(%error, "the watch on the discovery cluster ended");
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Pauses after an error that a retry may resolve, and fails after any other.
async fn pause_or_fail(error: Error, keys: &Keys) -> Result<(), Failure> {
    let text = output::plain(&error.to_string());
    if error.is_retryable() {
        tracing::warn!(
            error = text,
            "no response from the discovery cluster; retrying"
        );
        sleep(RETRY_PAUSE).await;
        return Ok(());
    }
    let hint = match &error {
        Error::Server { reason, .. } if reason == "LOGIN_NEEDED" => {
            "; set --discovery-user and --discovery-password".to_owned()
        }
        Error::Server { reason, .. } if reason == "PERMISSION_DENIED" => {
            format!("; the user needs to read and write the prefix {keys}")
        }
        Error::Server { reason, .. } if reason == "Unimplemented" => {
            "; --discovery-endpoints must be client addresses, not peer addresses".to_owned()
        }
        Error::Handshake { .. } => {
            "; check --discovery-cacert, --discovery-cert and --discovery-key".to_owned()
        }
        _ => String::new(),
    };
    let code = Failure::from(error).code;
    Err(Failure::new(
        code,
        format!("discovery: {}{hint}", text.trim_end_matches([':', ' '])),
    ))
}
