//! What a server knows before it asks any other: its settings, its list and its data directory.
//!
//! A server with `--members` decides by itself whether to found a cluster, join one, or resume. It
//! must first be sure of its own side. If it took a directory with a half-finished restore for an
//! empty one, it might help to found a second cluster. And if it were added as a voter, and only
//! then found its port in use, the cluster would have a member that never starts.
//!
//! [`LocalState::open`] therefore does more than read. It locks the directory, finishes moving the
//! files of a complete restore into place, and discards those of an incomplete founding. It then
//! classifies the directory, and checks the settings and the addresses:
//!
//! | the directory has | [`Directory`] |
//! |---|---|
//! | the file `replaced`: a peer knew it with another disk, or it is being set aside | `Removed` |
//! | a `members.json` that lists this member as removed | `Removed` |
//! | any other `members.json` | `Member` |
//! | a member's data without `members.json`, as 0.1.0 wrote it | none: it starts as that member |
//! | only job bodies, as when they have their own volume | `Removed`, from an unknown cluster |
//! | nothing | `Empty` |
//!
//! Without a `Directory`, the server does not ask the others. The same holds for a start with
//! `--force-new-cluster`, whatever the directory has.

use std::{
    fs::{self, File},
    path::Path,
    sync::Arc,
};

use conclave_core::{
    cluster_formation::{Directory, Identity, Listed, View},
    disk::OpenDirectory,
    ids::NodeId,
};

use super::{Plan, directory::DataDirectory, own_name::AwaitedHost};
use crate::{
    config::options::{Member, Options, Settings, Topology, Url, parse_member},
    server::{ServerError, startup},
    storage::{self, REPLACED, failed, founding, members, payloads, removed, restore},
};

/// Stands for the cluster ID of a directory that has files, such as job bodies, but no record of
/// their cluster. They are set aside under the ID of the cluster that the server joins next.
const UNKNOWN_CLUSTER: u64 = 0;

#[derive(Debug)]
pub(super) struct LocalState {
    /// The given options, with the defaults that follow from the list.
    pub(super) options: Options,
    /// The validated options. The topology is that of `members.json`, or else that of the list.
    pub(super) settings: Settings,
    /// The names and addresses of `--members`.
    pub(super) list: Vec<(String, Url)>,
    /// `None` if the server starts without asking the others: the start is forced, or the directory
    /// has data but names no cluster.
    pub(super) directory: Option<Directory>,
    pub(super) data: Arc<DataDirectory>,
    /// This server's own host on the list. If that does not lead to this machine yet, as when its
    /// DNS record is late, the server waits instead of failing.
    pub(super) awaited_host: AwaitedHost,
    /// Whether the server cannot listen yet, and must wait for `awaited_host`.
    pub(super) lacks_address: bool,
    _lock: Option<File>,
}

impl LocalState {
    /// Creates and locks the directory, cleans up after a crash, and checks all that could make the
    /// start fail after the server has been added to a cluster.
    pub(super) fn open(given: &Options, plan: &Plan) -> Result<Self, ServerError> {
        let list = parse_list(&plan.members)?;
        let data_dir = given.data_dir();
        let mut options = with_listed_address(given, plan)?;
        let listed = list.iter().find(|it| it.0 == options.name).map(|it| &it.1);
        let awaited_host = AwaitedHost::new(listed, given.listen_peer_urls.is_empty());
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
        let settings = options.validate_with(recorded)?;
        let lacks_address = match startup::check_resources(&settings) {
            Err(error) if awaited_host.reason(&error).is_some() => true,
            checked => checked.map(|()| false)?,
        };
        storage::make_durable(&data_dir).map_err(failed(&data_dir))?;
        // The directory did not exist at first, so a volume that was mounted meanwhile would go
        // unnoticed. Now that it exists, open it and read everything again.
        let Some(opened) = opened else {
            fs::read_dir(&data_dir).map_err(failed(&data_dir))?;
            return Self::open(given, plan);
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

    /// This server's address according to the list.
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

    /// Makes the directory that of member `id`, which was added to the cluster but has never
    /// started. The files of a former member are set aside.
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
                tracing::warn!(
                    "this server is no longer the member whose data it has, and joins again as a \
                     new one"
                );
                removed::set_aside(data_dir, cluster, topology.own().id, &successor)
            }
            Some(Directory::Empty) | None => members::write(data_dir, &successor),
        };
        Ok(assigned.map_err(failed(data_dir))?)
    }
}

/// These options, which listen for peers at the server's listed address unless they name another.
pub(in crate::server) fn with_listed_address(
    given: &Options,
    plan: &Plan,
) -> Result<Options, ServerError> {
    let mut options = given.clone();
    if options.listen_peer_urls.is_empty() && !plan.members.is_empty() {
        let list = parse_list(&plan.members)?;
        let own = list.iter().find(|it| it.0 == options.name);
        options
            .listen_peer_urls
            .extend(own.map(|it| it.1.to_string()));
    }
    Ok(options)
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
        // Only job bodies are left: their volume has outlived that of the data directory.
        None if payloads::exist(data_dir) => orphaned,
        None => Directory::Empty,
    })
}
