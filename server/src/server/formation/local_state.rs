//! What a server knows before it asks anybody: its settings, its list and its data directory.

use std::{
    fs::{self, File},
    path::Path,
    sync::Arc,
};

use conclave_core::{
    disk::OpenDirectory,
    formation::{Directory, Identity, Listed, View},
    ids::NodeId,
};

use super::{Plan, directory::DataDirectory, own_name::AwaitedHost};
use crate::{
    config::options::{ExtraOptions, Member, Options, Settings, Topology, Url, parse_member},
    server::{ServerError, startup},
    storage::{
        self, REPLACED, failed, founding, members, payloads, removed, restore, snapshot::Store,
    },
};

/// The cluster of job bodies without a state. They count as those of the next one that is joined.
const UNKNOWN_CLUSTER: u64 = 0;

#[derive(Debug)]
pub(super) struct LocalState {
    /// With the defaults that follow from the list.
    pub(super) options: Options,
    /// Their topology is the recorded one, or else the list.
    pub(super) settings: Settings,
    pub(super) list: Vec<(String, Url)>,
    /// `None` if the others have no say: the start is forced, or the directory names no cluster.
    pub(super) directory: Option<Directory>,
    pub(super) data: Arc<DataDirectory>,
    pub(super) awaited_host: AwaitedHost,
    /// Whether one of those addresses is missing.
    pub(super) lacks_address: bool,
    _lock: Option<File>,
}

impl LocalState {
    /// Locks the directory, and checks all that could make the start fail after a seat was taken.
    pub(super) fn open(
        given: &Options,
        extra: &ExtraOptions,
        plan: &Plan,
    ) -> Result<Self, ServerError> {
        let (list, data_dir) = (parse_list(&plan.members)?, given.data_dir());
        let mut options = given.clone();
        let listed = list.iter().find(|it| it.0 == options.name).map(|it| &it.1);
        let awaited_host = AwaitedHost::new(listed, options.listen_peer_urls.is_empty());
        if options.listen_peer_urls.is_empty() {
            options.listen_peer_urls.extend(listed.map(Url::to_string));
        }
        let opened = data_dir.is_dir().then(|| OpenDirectory::new(&data_dir));
        let opened = opened.transpose().map_err(failed(&data_dir))?;
        let lock = storage::lock_if_exists(&data_dir)?;
        restore::move_in(&data_dir)?;
        founding::abandon(&data_dir)?;
        storage::check_kind(&data_dir)?;
        let forces = restore::will_force(&options);
        let recorded = match members::read(&data_dir, &options.name) {
            Err(_) if forces => None,
            recorded => recorded?,
        };
        let directory = classify(&data_dir, recorded.as_ref()).filter(|_| !forces);
        if directory == Some(Directory::Empty) {
            storage::check_neighbours(&options)?;
        }
        options.initial_cluster = match recorded {
            Some(_) => Vec::new(),
            None => plan.members.clone(),
        };
        let mut settings = options.validate_with(recorded)?;
        settings.extra = extra.clone();
        // The check creates the directory of backups, which would then look empty, not missing.
        settings.backups.take_if(|it| {
            plan.restore_from.is_some() && !Store::is_url(&it.directory) && !it.directory.exists()
        });
        let lacks_address = match startup::check_resources(&settings) {
            Err(error) if awaited_host.reason(&error).is_some() => true,
            checked => checked.map(|()| false)?,
        };
        storage::make_durable(&data_dir).map_err(failed(&data_dir))?;
        // What was read counts only if the directory was open, since a volume may have come since.
        let Some(opened) = opened else {
            fs::read_dir(&data_dir).map_err(failed(&data_dir))?;
            return Self::open(given, extra, plan);
        };
        Ok(Self {
            options,
            settings,
            list,
            directory,
            data: Arc::new(DataDirectory::new(opened)?),
            awaited_host,
            lacks_address,
            _lock: lock,
        })
    }

    /// This server's position on the list, if it is on it.
    pub(super) fn position(&self) -> Option<usize> {
        self.list.iter().position(|it| it.0 == self.settings.name)
    }

    /// Its address according to the list.
    pub(super) fn listed_url(&self) -> Option<&Url> {
        self.position().map(|it| &self.list[it].1)
    }

    pub(super) fn own(&self) -> Listed {
        let recorded = &self.settings.topology.own().peer_url;
        Listed {
            name: self.settings.name.clone(),
            peer_url: self.listed_url().unwrap_or(recorded).recorded(),
        }
    }

    pub(super) fn entries(&self) -> Vec<Listed> {
        let entry = |(name, url): &(String, Url)| Listed {
            name: name.clone(),
            peer_url: url.recorded(),
        };
        self.list.iter().map(entry).collect()
    }

    /// Assigns the directory to a vacant member.
    pub(super) fn assign_to(&self, id: NodeId, view: &View) -> Result<(), ServerError> {
        let Settings {
            data_dir, topology, ..
        } = &self.settings;
        let own = Member {
            id,
            ..topology.own().clone()
        };
        let successor = Topology::of(view.cluster, &own, &view.roster);
        founding::record(data_dir, view.cluster, view.voters_needed).map_err(failed(data_dir))?;
        let assigned = match self.directory {
            Some(Directory::Removed(UNKNOWN_CLUSTER, _)) => {
                removed::set_aside(data_dir, view.cluster, id, &successor)
            }
            Some(Directory::Member(Identity { cluster, .. }) | Directory::Removed(cluster, _)) => {
                removed::set_aside(data_dir, cluster, topology.own().id, &successor)
            }
            Some(Directory::Empty) | None => members::write(data_dir, &successor),
        };
        Ok(assigned.map_err(failed(data_dir))?)
    }
}

fn parse_list(entries: &[String]) -> Result<Vec<(String, Url)>, ServerError> {
    let list = entries.iter().map(|it| parse_member(it));
    let list = list.collect::<Result<Vec<_>, _>>()?;
    // Rejects duplicates, and a list that is empty or too long.
    Topology::new(list.first().map_or("", |it| &it.0), list.clone(), "")?;
    Ok(list)
}

fn classify(data_dir: &Path, recorded: Option<&Topology>) -> Option<Directory> {
    // Data that can no longer act as any member.
    let orphaned = Directory::Removed(recorded.map_or(UNKNOWN_CLUSTER, |it| it.cluster), NodeId(0));
    Some(match recorded {
        _ if data_dir.join(REPLACED).exists() => orphaned,
        Some(it) if it.removed.contains(&it.own().id) => {
            Directory::Removed(it.cluster, it.own().id)
        }
        Some(it) => Directory::Member(Identity {
            cluster: it.cluster,
            node: it.own().id,
            roster: it.membership(),
        }),
        None if !storage::is_new(data_dir) => return None,
        // The volume of the job bodies has outlived the other one.
        None if payloads::exist(data_dir) => orphaned,
        None => Directory::Empty,
    })
}
