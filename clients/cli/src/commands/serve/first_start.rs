//! Finds the other members through `--join` or DNS when the data directory is empty. Both produce
//! options that an operator could have set directly. Also waits until a bootstrap is safe.

use std::{io, thread};

use conclave_client::ServerStatus;
use conclave_server::{
    bootstrap::Founders,
    options::{ClusterState, Options, Url},
    releases,
    server::shutdown::Shutdown,
};
use tokio::{
    runtime::Builder,
    signal::unix::{Signal, SignalKind, signal},
};

use super::exit_codes::Retry;
use crate::{
    commands::member,
    common::{
        connect::connect,
        discovery::{SrvArgs, address_of, resolve},
        failure::{Failure, GENERAL, USAGE},
        global::Global,
    },
};

/// Adds this member to the cluster at `global`'s endpoints. Idempotent: a member already listed at
/// this address is not added again. Returns the ID if this call added it.
pub(super) async fn join(options: &mut Options, global: &Global) -> Result<Option<u64>, Failure> {
    let own = own_url(options)?.to_string();
    let client = connect(global)?;
    let members = client.members();
    let all = member::all(&members).await?;
    // Only now, since the list waits for servers that are still starting.
    check_upgraded(&client.status().await)?;
    let urls = all.iter().flat_map(|member| &member.peer_urls);
    let is_own = |url: &&String| address_of(url) == address_of(&own);
    let (listed, others): (Vec<_>, Vec<_>) = urls.partition(is_own);
    let is_local = |url: &str| {
        ["localhost:", "127.", "[::1]"]
            .iter()
            .any(|it| address_of(url).starts_with(it))
    };
    if others.is_empty() || (is_local(&own) && !others.iter().any(|url| is_local(url))) {
        let message = format!(
            "--join: the other members cannot reach this member at {own}; set a reachable address \
             with --listen-peer-urls"
        );
        return Err(Failure::new(USAGE, message));
    }
    let has_tls = |url: &str| url.contains("s://");
    if has_tls(&own) != has_tls(others[0]) && options.peer_tls_mode.is_none() {
        let message = format!(
            "--join: this member is at {own}, but another is at {}; use the same peer TLS settings",
            others[0]
        );
        return Err(Failure::new(USAGE, message));
    }
    let mut added = None;
    if listed.is_empty() {
        let id = member::add(&members, &all, &options.name, &own, false)
            .await?
            .id;
        tracing::info!(
            member = format_args!("{id:x}"),
            "added this member to the cluster"
        );
        added = Some(id);
    }
    options.initial_cluster = others.iter().map(|url| format!("={url}")).collect();
    options.initial_advertise_peer_urls = vec![own];
    options.initial_cluster_state = ClusterState::Existing;
    Ok(added)
}

/// Checks that a new member could serve in the cluster of these servers. Silence is no reason to
/// refuse, since a load balancer may have chosen a member that hangs.
fn check_upgraded(servers: &[ServerStatus]) -> Result<(), Failure> {
    let statuses = servers.iter().filter_map(|it| it.status.as_ref().ok());
    // A member that lags may not have applied the switch yet.
    let highest = statuses.map(|it| it.apply_version).max();
    let problem = match (servers.iter().find(|it| it.is_too_old()), highest) {
        (Some(old), _) => releases::rejection_of(&old.endpoint),
        (None, Some(version)) if releases::is_only_replayed(version) => {
            format!("the cluster still has apply version {version}; finish its upgrade first")
        }
        (None, _) => return Ok(()),
    };
    Err(Failure::new(GENERAL, format!("--join: {problem}")))
}

/// Checks the files with which [`join`] calls the cluster.
pub(super) fn check_client_files(global: &Global, retry: Retry) -> Result<(), Failure> {
    let mut files = global.access.files().into_iter();
    files.try_for_each(|(flag, file)| retry.check_file(flag, file))
}

/// Undoes [`join`] for a member that could not start.
pub(super) async fn leave(id: u64, global: &Global) -> Result<(), Failure> {
    match connect(global)?.members().remove(id).await {
        Ok(_) => tracing::info!("removed this member from the cluster because it failed to start"),
        Err(error) => {
            tracing::warn!(%error, "failed to remove this member; start it again, or run \
            `conclave member remove {id:x}`")
        }
    }
    Ok(())
}

/// Reads the members from SRV records, identifying this member by its resolved address.
pub(super) async fn discover(options: &mut Options, srv: &SrvArgs) -> Result<(), Failure> {
    if !options.initial_cluster.is_empty() {
        return Err(Failure::new(
            USAGE,
            "--discovery-srv and --initial-cluster both list the members; use only one",
        ));
    }
    let own = own_url(options)?.to_string();
    let places = resolve(address_of(&own)).await;
    let targets = srv.look_up("etcd-server").await?;
    let mut is_listed = false;
    for target in &targets {
        let is_own = target.address == address_of(&own)
            || resolve(&target.address)
                .await
                .iter()
                .any(|it| places.contains(it));
        is_listed |= is_own;
        // The other members announce their names when they start.
        let name = if is_own {
            &options.name
        } else {
            &target.address
        };
        let url = match options.initial_cluster_state {
            // This member was added with this address.
            ClusterState::Existing if is_own => own.clone(),
            // IDs derive from the addresses, so all initial members must spell them identically.
            _ => format!("{}://{}", target.scheme, target.address),
        };
        options.initial_cluster.push(format!("{name}={url}"));
    }
    let found = Vec::from_iter(targets.iter().map(|it| &*it.address)).join(", ");
    if !is_listed {
        let message = format!(
            "--discovery-srv: the records list {found}, but not this member at {own}; check \
             --initial-advertise-peer-urls"
        );
        return Err(Failure::new(USAGE, message));
    }
    tracing::info!(members = found, "discovered the members through DNS");
    options.initial_advertise_peer_urls.clear();
    Ok(())
}

fn own_url(options: &Options) -> Result<Url, Failure> {
    let url = options.peer_url();
    url.map_err(|error| Failure::new(USAGE, error.to_string()))
}

/// Waits while a listed server belongs to another cluster. Returns `None` if a signal ended that.
pub(super) fn await_founders(options: &Options) -> Result<Option<Shutdown>, Failure> {
    let Some(mut founders) = Founders::new(options) else {
        return Ok(Some(Shutdown::on_signals()));
    };
    let (agreed, shutdown) = until_signal(founders.wait())?;
    Ok(agreed.map(|()| shutdown))
}

/// Runs `work` unless a signal ends it. Also returns the server's source of later signals.
pub(super) fn until_signal<T>(
    work: impl Future<Output = T>,
) -> Result<(Option<T>, Shutdown), Failure> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mut signals = runtime.block_on(async { Signals::new() })?;
    let result = runtime.block_on(async {
        tokio::select! {
            result = work => Some(result),
            () = signals.next() => None,
        }
    });
    // A signal handler cannot be uninstalled, so a signal during the server's startup would be lost
    // unless this runtime kept listening.
    let (stopper, shutdown) = Shutdown::on_request();
    thread::spawn(move || {
        loop {
            runtime.block_on(signals.next());
            stopper.stop();
        }
    });
    Ok((result, shutdown))
}

/// SIGTERM and SIGINT.
struct Signals(Signal, Signal);

impl Signals {
    fn new() -> io::Result<Self> {
        let terminate = signal(SignalKind::terminate())?;
        Ok(Self(terminate, signal(SignalKind::interrupt())?))
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use conclave_client::{Error, StatusResponse};

    use super::*;

    fn server(version: &str, apply_version: u32) -> ServerStatus {
        let status = StatusResponse {
            version: version.to_owned(),
            apply_version,
            ..StatusResponse::default()
        };
        ServerStatus {
            endpoint: "a:2379".to_owned(),
            status: Ok(status),
        }
    }

    #[test]
    fn a_join_is_refused_only_by_an_old_release_or_an_unfinished_upgrade() {
        assert!(check_upgraded(&[server("0.1.7", 9)]).is_err());
        assert!(check_upgraded(&[server("0.1.7", 10), server("0.1.6", 9)]).is_err());
        assert!(check_upgraded(&[server("0.1.7", 9), server("0.1.7", 10)]).is_ok());
        let message = "no response".to_owned();
        let silent = ServerStatus {
            status: Err(Error::Unreachable { message }),
            ..server("", 0)
        };
        assert!(check_upgraded(&[silent]).is_ok());
    }
}
