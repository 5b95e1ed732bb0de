//! What an operator does to a healthy cluster, by mistake or by bad luck.
//!
//! The faults leave [`copies`] of a cluster, swap [`volumes`], or give [`names`] wrong addresses.
//! Each lets the servers react, and then removes its cause as the manual says, which may leave
//! servers off. It returns whether it took effect: whether a server really ran in that situation.
//!
//! The faults avoid what no server can detect, such as volumes that all stay unmounted. The two that
//! do cause such a case tell the records when and where.

mod copies;
mod names;
mod volumes;

use super::site::Site;
use crate::checkers::Violation;

/// Whether a fault took effect, unless it has revealed a violation already.
type Effect = Result<bool, Violation>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    DefaultStart,
    RestoreOnEach,
    CloneSoleVoter,
    CloneMember,
    RevertToSoleVoter,
    RevertWhileAllAreOff,
    RevertMember,
    MountUnderWaiting,
    MountUnderMember,
    UnmountUnderMember,
    BootReplacedMachine,
    StaleRecordAtJoin,
    StaleRecordAtRestart,
    LoopbackNames,
    LateOwnRecord,
    Kill,
}

impl Fault {
    pub(super) const ALL: [Self; 16] = [
        Self::DefaultStart,
        Self::RestoreOnEach,
        Self::CloneSoleVoter,
        Self::CloneMember,
        Self::RevertToSoleVoter,
        Self::RevertWhileAllAreOff,
        Self::RevertMember,
        Self::MountUnderWaiting,
        Self::MountUnderMember,
        Self::UnmountUnderMember,
        Self::BootReplacedMachine,
        Self::StaleRecordAtJoin,
        Self::StaleRecordAtRestart,
        Self::LoopbackNames,
        Self::LateOwnRecord,
        Self::Kill,
    ];

    /// [`Fault::DefaultStart`] needs a new site. The others found its cluster if necessary.
    pub(super) fn inject(self, site: &mut Site) -> Effect {
        if site.first_member.is_none() && self != Self::DefaultStart {
            site.found()?;
        }
        match self {
            Self::DefaultStart => copies::default_start(site),
            Self::RestoreOnEach => copies::restore_on_each(site),
            Self::CloneSoleVoter => Ok(copies::clone_sole_voter(site)),
            Self::CloneMember => Ok(copies::clone_member(site)),
            Self::RevertToSoleVoter => copies::revert_to_sole_voter(site),
            Self::RevertWhileAllAreOff => copies::revert_while_all_are_off(site),
            Self::RevertMember => copies::revert_member(site),
            Self::MountUnderWaiting => volumes::mount_under_waiting(site),
            Self::MountUnderMember => volumes::mount_under_member(site),
            Self::UnmountUnderMember => volumes::unmount_under_member(site),
            Self::BootReplacedMachine => names::boot_replaced_machine(site),
            Self::StaleRecordAtJoin => names::stale_record_at_join(site),
            Self::StaleRecordAtRestart => names::stale_record_at_restart(site),
            Self::LoopbackNames => Ok(names::loopback_names(site)),
            Self::LateOwnRecord => names::late_own_record(site),
            Self::Kill => Ok(kill_some(site)),
        }
    }
}

/// Kills one server, and each of the others by chance.
fn kill_some(site: &mut Site) -> bool {
    let first = site.any();
    let was_running = site.servers[first].is_running();
    for node in site.all() {
        if node == first || site.flip_coin() {
            site.servers[node].kill();
        }
    }
    was_running
}
