//! Exchanges reports on the members' disks: [what they have room for](crate::space), and whether
//! their packs keep up and are complete.

use std::collections::BTreeMap;

use conclave_proto::internal::{DiskReport, peer_message::Message};

use super::{Payloads, live_bytes};
use crate::{
    flow::Rates,
    ids::NodeId,
    machine::Machine,
    replica::base::Base,
    space::{Disks, Measurement, Member, Tightness, Volumes},
};

/// How long a member's report counts. It outlasts several lost or late reports, while a member that
/// is down holds back no jobs after this long.
const REPORT_LASTS_US: u64 = 10_000_000;
/// What a member reports while it is catching up.
const UNKNOWN: u64 = u64::MAX;

#[derive(Debug, Default)]
pub(super) struct DiskReports {
    measured: Option<Measurement>,
    /// What follows from that, once the member has caught up. It is fixed until the next one.
    room: Option<DiskReport>,
    tightness: Volumes<Tightness>,
    refuses_writes: bool,
    own: Option<DiskReport>,
    sent_us: u64,
    /// The others' reports, and when they expire.
    others: BTreeMap<NodeId, (DiskReport, u64)>,
    /// What follows from the voters' reports, as of the last tick.
    disks: Disks,
    rates: Rates,
}

impl DiskReports {
    fn summarize<M: Machine>(&mut self, base: &Base<M>) {
        let member = |(id, report): (NodeId, &DiskReport)| {
            let data = report.data?;
            let packs = report.packs;
            Some(Member {
                id,
                volumes: Volumes { data, packs },
                refuses_writes: report.refuses_writes,
            })
        };
        self.disks = Disks {
            members: self.of_voters(base).filter_map(member).collect(),
            voters: base.roster().voters().count(),
        };
        if let Some(measured) = self.measured {
            self.rates = self.disks.rates(measured.segment_bytes);
        }
    }

    /// The reports that set limits. A learner is in no majority, so the cluster can do without it.
    fn of_voters<M: Machine>(&self, base: &Base<M>) -> impl Iterator<Item = (NodeId, &DiskReport)> {
        let others = self.others.iter().map(|(id, (report, _))| (*id, report));
        let own = self.own.as_ref().map(|it| (base.config.node, it));
        let all = others.chain(own);
        all.filter(|(id, _)| base.roster().is_voter(*id))
    }
}

impl Payloads {
    pub(crate) fn receive_report(&mut self, from: NodeId, report: DiskReport, now_us: u64) {
        self.reports
            .others
            .insert(from, (report, now_us + REPORT_LASTS_US));
    }

    pub(crate) fn review_reports<M: Machine>(&mut self, base: &Base<M>) {
        self.reports
            .others
            .retain(|_, (_, until_us)| base.now.boot_us < *until_us);
        self.reports.summarize(base);
    }

    pub(crate) fn disk_measured<M: Machine>(
        &mut self,
        base: &mut Base<M>,
        is_behind: bool,
        measurement: Measurement,
    ) {
        (self.reports.measured, self.reports.room) = (Some(measurement), None);
        self.reports.tightness = measurement.report(base.state.need()).map(Tightness::of);
        self.report(base, is_behind);
    }

    pub(crate) fn set_refuses_writes(&mut self, refuses: bool) {
        self.reports.refuses_writes = refuses;
    }

    pub(crate) fn tightness(&self) -> Volumes<Tightness> {
        self.reports.tightness
    }

    pub(crate) fn disks(&self) -> &Disks {
        &self.reports.disks
    }

    pub(crate) fn rates(&self) -> Rates {
        self.reports.rates
    }

    /// Whether a member is known to lack no more payloads than one that is about to be removed.
    /// Otherwise that one may have their last copies. One that is down can always be removed.
    pub(crate) fn can_replace<M: Machine>(
        &self,
        base: &Base<M>,
        member: NodeId,
        removed: NodeId,
    ) -> bool {
        let missing = |id| {
            if id == base.config.node {
                self.reports.own.map(|it| it.missing)
            } else {
                self.reports.others.get(&id).map(|(it, _)| it.missing)
            }
        };
        let has_as_many = |theirs| match theirs {
            UNKNOWN => missing(member) == Some(0),
            _ => missing(member).is_some_and(|own| own <= theirs),
        };
        live_bytes(base) == 0 || missing(removed).is_none_or(has_as_many)
    }

    /// Tells the others at once when the packs fall behind, or they or this member have caught up.
    /// Also repeats the last report while the disk is too busy for a measurement.
    pub(crate) fn report_if_due<M: Machine>(&mut self, base: &mut Base<M>, is_behind: bool) {
        let has_changed = |it: DiskReport| {
            it.lags != self.lags()
                || it.data.is_none() && !is_behind
                || it.missing == UNKNOWN && self.missing(is_behind).is_some()
        };
        let is_old = base.now.boot_us >= self.reports.sent_us + REPORT_LASTS_US / 2;
        if self.reports.own.is_some_and(|it| is_old || has_changed(it)) {
            self.report(base, is_behind);
        }
    }

    fn missing(&self, is_behind: bool) -> Option<u64> {
        self.local.as_ref().filter(|_| !is_behind)?.intake.missing()
    }

    fn report<M: Machine>(&mut self, base: &mut Base<M>, is_behind: bool) {
        let Some(measured) = self.reports.measured.filter(|_| self.local.is_some()) else {
            return;
        };
        let measured_room = || {
            let Volumes { data, packs } = measured.report(base.state.need());
            DiskReport {
                data: Some(data),
                packs,
                ..DiskReport::default()
            }
        };
        let mut report = if is_behind {
            // A member that is behind reports no volumes: its files are incomplete, and rejecting
            // writes would not make the backlog fit there.
            DiskReport::default()
        } else {
            *self.reports.room.get_or_insert_with(measured_room)
        };
        report.capacity_bytes = UNKNOWN;
        report.lags = self.lags();
        report.refuses_writes = self.reports.refuses_writes;
        report.missing = self.missing(is_behind).unwrap_or(UNKNOWN);
        self.reports.own = Some(report);
        self.reports.summarize(base);
        self.reports.sent_us = base.now.boot_us;
        base.broadcast(&Message::DiskReport(report));
    }

    fn lags(&self) -> bool {
        self.local.as_ref().is_some_and(|it| it.intake.lags())
    }

    /// Whether new jobs should wait, because this member's packs or the leader's have fallen behind.
    /// Another follower's slow disk must not slow down the cluster. Nor may a learner's full disk
    /// hold back the jobs of its own clients, which would retry them there forever.
    pub(crate) fn holds_back_jobs<M: Machine>(&self, base: &Base<M>) -> bool {
        let is_full_learner = || {
            self.tightness().of_packs() > Tightness::Ample
                && !base.roster().is_voter(base.config.node)
        };
        let leader = base.consensus.leader();
        self.lags() && !is_full_learner() || leader.is_some_and(|it| self.lags_at(it))
    }

    /// Whether another member has reported that its packs have fallen behind.
    pub(crate) fn lags_at(&self, member: NodeId) -> bool {
        self.reports
            .others
            .get(&member)
            .is_some_and(|(report, _)| report.lags)
    }
}
