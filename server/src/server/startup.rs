//! Determines a server's member and cluster from its data directory, its peers or its flags.

use std::{panic, thread};

use conclave_core::{log::Log, roster::Roster};

use crate::{
    auth::{issuers::Issuers, jwt::Jwt, logins::Logins},
    config::{
        error::OptionsError,
        options::{
            Backups, ClientCertUser, ClusterState, Member, Options, Settings, Topology, Url,
        },
    },
    peers::{Dialler, joining},
    server::{error::ServerError, listeners::bind_all, protection, runtime},
    storage::{self, StorageError, members, restore},
    wall_clock::now_ms,
};

/// Resolves the membership, validates the options, and checks their files and their protection. The
/// caller holds the data directory lock.
pub(crate) fn settings(options: &Options) -> Result<Settings, ServerError> {
    let data_dir = options.data_dir();
    restore::move_in(&data_dir)?;
    storage::check_kind(&data_dir)?;
    storage::check_neighbours(options)?;
    let forces = restore::will_force(options);
    if !forces {
        storage::check_not_replaced(&data_dir)?;
    }
    let joins = options.initial_cluster_state == ClusterState::Existing;
    let recorded = match members::read(&data_dir, &options.name) {
        Ok(None) if joins && storage::is_new(&data_dir) => join(options)?,
        Ok(None) => from_log(options, forces)?,
        Err(StorageError::Members { .. }) if forces => from_log(options, forces)?,
        recorded => recorded?,
    };
    if recorded.as_ref().is_some_and(|it| options.lists_others(it)) {
        tracing::warn!("ignoring --initial-cluster: its members differ from the data directory");
    }
    let settings = options.validate_with(recorded)?;
    check_files(&settings)?;
    protection::check(&settings)?;
    Ok(settings)
}

/// Checks the files that the settings name, the peer port's protection, and that the addresses are free.
pub(crate) fn check_resources(settings: &Settings) -> Result<(), ServerError> {
    check_files(settings)?;
    logins(settings)?;
    // Only then, since the check may replay the log, and the start makes it again.
    if settings.open_peer_address().is_some() {
        protection::check(settings)?;
    }
    check_addresses(settings)
}

/// Reads the files with which callers are identified.
pub(super) fn logins(settings: &Settings) -> Result<Logins, ServerError> {
    let access = &settings.access;
    let names_users = settings
        .client_tls
        .as_ref()
        .is_some_and(|tls| tls.names_users && tls.trust.authorities.is_some());
    if access.client_cert_user == ClientCertUser::Spiffe && !names_users {
        let what = "--client-cert-user=spiffe needs an https:// client URL, --client-cert-auth and \
                    --trusted-ca-file";
        return Err(OptionsError::TlsSettings {
            what: what.to_owned(),
        }
        .into());
    }
    let jwt = settings.jwt.as_ref().map(Jwt::open).transpose()?;
    let issuers = Issuers::open(&access.auth_issuers, &settings.name, now_ms())?;
    Ok(Logins::new(settings.bcrypt_cost, jwt, issuers).with_ttl(access.auth_token_ttl))
}

pub(super) fn check_addresses(settings: &Settings) -> Result<(), ServerError> {
    bind_all(&settings.listen_client)?;
    bind_all(&settings.listen_peer)?;
    bind_all(&settings.listen_metrics).map(drop)
}

pub(super) fn check_files(settings: &Settings) -> Result<(), ServerError> {
    settings.backups.iter().try_for_each(Backups::check)?;
    for (tls, dials) in [(&settings.client_tls, false), (&settings.peer_tls, true)] {
        if let Some(tls) = tls {
            tls.check_files(dials)?;
        }
    }
    Ok(())
}

/// Applies `--force-new-cluster`, unless the last start also had it: a flag left in a unit file
/// would split the cluster on every restart.
pub(crate) fn force_if_asked(
    options: &Options,
    settings: &mut Settings,
) -> Result<(), ServerError> {
    if restore::will_force(options) {
        settings.topology = restore::force(options, settings, forced_url(options, settings)?)?;
    } else if options.force_new_cluster {
        tracing::warn!(
            "ignoring --force-new-cluster, which was already applied: remove the flag; to force \
             again, delete {}",
            settings.data_dir.join(restore::FORCED).display()
        );
    }
    Ok(())
}

/// The peer address after a forced start. The machine may have moved, and nobody could join it at an
/// address that the list contradicts.
fn forced_url(options: &Options, settings: &Settings) -> Result<Url, OptionsError> {
    let mut entries = settings.list.iter();
    let entry = entries.find(|entry| entry.name == settings.name);
    let listed = entry
        .map(|entry| Url::parse_peer("members", &entry.peer_url))
        .transpose()?;
    if options.initial_advertise_peer_urls.is_empty() {
        return Ok(listed.unwrap_or_else(|| settings.topology.own().peer_url.clone()));
    }
    let advertised = own_member(options)?.peer_url;
    if let Some(listed) = listed.filter(|url| !url.is_same_endpoint(&advertised)) {
        tracing::warn!(
            "--initial-advertise-peer-urls puts this member at {advertised}, but --members at \
             {listed}; if the others cannot reach it, run `conclave member update`"
        );
    }
    Ok(advertised)
}

/// Recovers the IDs from the log without `members.json`. Works only if this member needs no peer
/// addresses, because it is or is about to be the only voter.
fn from_log(options: &Options, forces: bool) -> Result<Option<Topology>, ServerError> {
    let Some(log) = storage::read_log(&options.data_dir(), Log::inspect_lazily)? else {
        return Ok(None);
    };
    let id = log.identity.node;
    if !forces && log.membership.has_other_voters(id) {
        return Ok(None);
    }
    let own = Member {
        id,
        ..own_member(options)?
    };
    Ok(Some(Topology::of(
        log.identity.cluster,
        &own,
        &Roster::default(),
    )))
}

/// This member according to its flags. An advertised address overrides `initial_cluster`.
fn own_member(options: &Options) -> Result<Member, OptionsError> {
    let mut options = options.clone();
    if !options.initial_advertise_peer_urls.is_empty() {
        options.initial_cluster.clear();
    }
    Ok(options.split_cluster()?.0.topology.own().clone())
}

/// `None` if the options name no other member.
fn join(options: &Options) -> Result<Option<Topology>, ServerError> {
    let (alone, others) = options.split_cluster()?;
    if others.is_empty() {
        return Ok(None);
    }
    let dialler = Dialler::new(alone.peer_mode, alone.peer_tls.as_ref())?;
    tracing::info!("the data directory is empty: requesting this member's ID from the others");
    let joined = joining::find_cluster(alone.topology.own(), &others, &dialler);
    Ok(Some(block_on(joined)??))
}

/// Runs `work` on a thread of its own, since the caller's may already be in a runtime and thus
/// unable to block on another.
pub(super) fn block_on<T: Send>(work: impl Future<Output = T> + Send) -> Result<T, ServerError> {
    let run = || {
        let runtime = runtime()?;
        let result = runtime.block_on(work);
        // Do not wait for a blocking DNS lookup that may still be running.
        runtime.shutdown_background();
        Ok(result)
    };
    let ran = thread::scope(|scope| scope.spawn(run).join());
    ran.unwrap_or_else(|panic| panic::resume_unwind(panic))
}
