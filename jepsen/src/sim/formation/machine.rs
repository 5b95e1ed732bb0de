//! The state of a machine: its disks, its DNS and its server.

use conclave_core::{
    cluster_formation::{Candidate, Directory, Identity, Listed, Presence, Step},
    ids::NodeId,
    planted,
    roster::Roster,
};

use super::checks::Witness;

#[derive(Debug)]
pub(super) struct Machine {
    /// The entry of the list that has its name.
    pub(super) address: usize,
    /// What is at the path of its data directory.
    pub(super) disk: Disk,
    /// A volume that belongs there, but is not mounted.
    pub(super) unmounted: Option<Disk>,
    pub(super) process: Option<Process>,
    /// Whether its list has its own entry, and spells the others' addresses in another way.
    pub(super) has_own_spelling: bool,
    pub(super) is_paused: bool,
    /// Those that are cut off reach only each other.
    pub(super) is_cut_off: bool,
    pub(super) own_name: OwnName,
    /// An address that this machine resolves to the wrong machine, or to none.
    pub(super) stale: Option<(usize, Option<usize>)>,
}

/// How a machine resolves its own name, and where it listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnName {
    /// Like any other name.
    Dns,
    /// Its hosts file has its real address.
    Hosts,
    /// Its hosts file has a loopback address, and it listens on its real one.
    Loopback,
    /// The same, but it listens on its name, so that nobody else reaches it.
    ListensOnLoopback,
}

#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) data: Option<Data>,
    /// The cluster ID in its file `learner`.
    pub(super) learner_of: Option<u64>,
    /// The history in which its server has had a learner removed, and that learner.
    pub(super) removed_learner: Option<(usize, NodeId)>,
}

/// The data of a member.
#[derive(Clone, Debug)]
pub(super) struct Data {
    pub(super) history: usize,
    /// With the newest roster in its log.
    pub(super) identity: Identity,
    /// The roster in `members.json`, if a crash has left that behind the log.
    pub(super) lagging: Option<Roster>,
    pub(super) incarnation: u64,
    pub(super) voters_needed: usize,
    /// The address of the machine that wrote it, if it was copied from there.
    pub(super) copied_from: Option<usize>,
}

#[derive(Debug)]
pub(super) struct Process {
    /// The addresses on its list.
    pub(super) list: Vec<usize>,
    pub(super) entries: Vec<Listed>,
    pub(super) candidate: Candidate,
    pub(super) phase: Phase,
    /// The responses of its last round, and the machine that each came from.
    pub(super) round: Vec<(Presence, Option<usize>)>,
    /// The position that it asks next.
    pub(super) position: usize,
    /// Whether a volume was mounted since it read its directory.
    pub(super) has_another_directory: bool,
    /// Whether its log asks for `member add`.
    pub(super) is_unwanted: bool,
    pub(super) witness: Witness,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Asking,
    Acting(Step),
    /// A sole voter that leads, and asks once more before it serves.
    Starting,
    Member,
    Idle,
}

impl Machine {
    pub(super) fn new(address: usize) -> Self {
        Self {
            address,
            disk: Disk::default(),
            unmounted: None,
            process: None,
            has_own_spelling: false,
            is_paused: false,
            is_cut_off: false,
            own_name: OwnName::Dns,
            stale: None,
        }
    }

    pub(super) fn is_in(&self, phase: &Phase) -> bool {
        self.process.as_ref().is_some_and(|it| it.phase == *phase)
    }

    /// Panics if it runs no server.
    pub(super) fn process(&self) -> &Process {
        self.process.as_ref().expect("the machine runs a server")
    }

    pub(super) fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().expect("the machine runs a server")
    }

    /// Panics if it has no data.
    pub(super) fn data(&self) -> &Data {
        self.disk.data.as_ref().expect("a member has data")
    }

    pub(super) fn data_mut(&mut self) -> &mut Data {
        self.disk.data.as_mut().expect("a member has data")
    }

    /// The address that its next step asks, if any.
    pub(super) fn asks_next(&self) -> Option<usize> {
        let process = self.process.as_ref()?;
        (process.phase == Phase::Asking).then(|| process.list[process.position])
    }

    /// Whether its server stops using what it has read from its directory.
    pub(super) fn notices_another_directory(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|it| it.has_another_directory && !planted!(WriteToAReplacedDirectory))
    }

    /// What a starting server reads from its disk.
    pub(super) fn directory(&self) -> Directory {
        let Some(Data {
            identity, lagging, ..
        }) = &self.disk.data
        else {
            return Directory::Empty;
        };
        let roster = lagging.as_ref().unwrap_or(&identity.roster).clone();
        if !roster.seats.contains_key(&identity.node) {
            return Directory::Removed(identity.cluster, identity.node);
        }
        Directory::Member(Identity {
            roster,
            ..*identity
        })
    }
}

impl Data {
    pub(super) fn new(history: usize, identity: Identity, incarnation: u64) -> Self {
        Self {
            history,
            identity,
            lagging: None,
            incarnation,
            voters_needed: 0,
            copied_from: None,
        }
    }
}
