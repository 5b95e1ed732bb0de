//! Runs a server with `--members` from its start, or from its removal, until it may be a member.
//!
//! An empty server cannot take part in Raft, but it must find its cluster, and the others must be
//! able to see that it is empty. [`Candidate`] has the rules for that, without any I/O. The
//! applicant asks all listed servers in a [`Round`], passes the responses to the candidate, carries
//! out the [`Step`] that it gets back, and repeats that after 250 ms. Meanwhile, its [`Lobby`]
//! responds to the other servers.
//!
//! For example, `c` of the list `a, b, c` starts with a new disk:
//!
//! | the round finds that the cluster has | step |
//! |---|---|
//! | a member `c` that has run before | `Request`: have that former member removed |
//! | no member `c` | `Request`: have one added at this address |
//! | a member `c` that has never started | `Take`: assign the directory to it, and start |
//!
//! Each step follows from the latest round, so a restart in between does no harm, unless the former
//! member was all that the list and the cluster had in common. A server with a
//! member's data usually resumes after one round of at most 2 seconds. [`super::member`] describes
//! how a member becomes an applicant again.

use std::{future::pending, sync::Arc, time::Duration};

use conclave_core::{
    cluster_formation::{Candidate, Directory, Obstacle, Request, Rivals, Step},
    ids::NodeId,
};
use conclave_proto::internal::SeatRequest;
use tokio::{
    task,
    time::{self, Instant},
};

use super::{
    Plan, advice, empty,
    founder::{Founder, Staged},
    lobby::Lobby,
    local_state::LocalState,
    member::{End, StartParameters},
    own_name,
    round::{RESUME_WITHIN, Round},
};
use crate::{
    peers::{Dialler, membership},
    random::random,
    server::{ServerError, protection, startup, systemd},
    storage::{founding, learner, removed},
};

/// The pause between two rounds. Short, since founding or joining takes several, but each dials all
/// listed servers.
const ROUND_EVERY: Duration = Duration::from_millis(250);
/// The pause after a failed attempt. Longer than between rounds, since a rejected request costs the
/// cluster a password check or a log entry.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The timeout of a round, unless the server is merely restarting. It exceeds the dialler's timeout
/// for a slow name server.
const ROUND_WITHIN: Duration = Duration::from_secs(20);
/// How often a server looks up its own name while that does not lead to its machine. It starts soon
/// after the record appears, without flooding the name server.
const LOOKUP_EVERY: Duration = Duration::from_secs(1);
/// How long a cluster must lack a leader before the log names a forced start, which can lose data. A
/// founder that starts, or an election, takes less.
const ADVISE_FORCE_AFTER: Duration = Duration::from_secs(10);

pub(super) struct Applicant<'a> {
    local: LocalState,
    plan: &'a Plan,
    dialler: Dialler,
    founder: Founder,
    /// Since when every round has found members, but no leader.
    leaderless_since: Option<Instant>,
}

impl<'a> Applicant<'a> {
    pub(super) fn new(local: LocalState, plan: &'a Plan) -> Result<Self, ServerError> {
        let settings = &local.settings;
        Ok(Self {
            dialler: Dialler::new(settings.peer_mode, settings.peer_tls.as_ref())?,
            founder: Founder::default(),
            leaderless_since: None,
            local,
            plan,
        })
    }

    /// Returns when the server may start as a member. `last` is how its previous run as a member
    /// ended; after [`End::Removed`], this never returns successfully.
    pub(super) async fn run(mut self, last: &End) -> Result<StartParameters, ServerError> {
        let (directory, rivals) = match last {
            End::Removed => return self.stay_idle().await,
            End::Yielded(rivals) => (self.local.directory.clone(), rivals.clone()),
            End::Rejected => (self.local.directory.clone(), Rivals::default()),
        };
        let candidate = self.candidate(directory.unwrap_or(Directory::Empty));
        let checked = Arc::clone(&self.local.data);
        let lobby = Lobby::new(candidate.remembering(rivals), Some(checked));
        self.await_addresses(&lobby).await?;
        let hint = own_name::unreachable(&self.local);
        let (may_resume, hint) = tokio::join!(self.may_resume(&lobby), hint);
        if let Some(hint) = hint {
            tracing::warn!("{hint}");
            lobby.add_to_waits(hint);
        }
        // A resuming member opens no lobby. A probe that succeeded there would not expect the long
        // silence while the member reads its log.
        if !may_resume {
            if self.local.directory == Some(Directory::Empty) {
                empty::watch(&self.local.settings, self.plan, &lobby);
            }
            lobby.open(&self.local.settings)?;
            while !self.advance(&lobby).await? {
                time::sleep(ROUND_EVERY).await;
            }
        }
        StartParameters::new(self.local, self.founder.staged)
    }

    /// Responds as a removed member until the server is stopped. It does not check the data
    /// directory, since an operator who deletes that does not want the server to join again.
    async fn stay_idle(self) -> Result<StartParameters, ServerError> {
        let lobby = Lobby::new(self.candidate(Directory::Removed(0, NodeId(0))), None);
        self.await_addresses(&lobby).await?;
        lobby.open(&self.local.settings)?;
        lobby.stay(advice::IDLE);
        pending().await
    }

    fn candidate(&self, directory: Directory) -> Candidate {
        Candidate::new(self.local.own(), self.local.entries(), random(), directory)
            .rejoining(self.plan.rejoins)
    }

    /// Waits until the server's own name leads to an address on which it can listen.
    async fn await_addresses(&self, lobby: &Arc<Lobby>) -> Result<(), ServerError> {
        if !self.local.lacks_address {
            return Ok(());
        }
        loop {
            let mut settings = self.local.settings.clone();
            if lobby.has_probes() {
                settings.listen_metrics.clear();
            }
            let checked = task::spawn_blocking(move || startup::check_addresses(&settings)).await;
            let Ok(Err(error)) = checked else {
                return Ok(());
            };
            let reason = self.local.awaited_host.reason(&error).ok_or(error)?;
            // Ignore a failure to open the probes, since their address may be the one that is missing.
            lobby.open_probes(&self.local.settings).ok();
            // `systemctl start` would otherwise wait with the server.
            systemd::notify(systemd::READY);
            lobby.wait(&reason);
            time::sleep(LOOKUP_EVERY).await;
        }
    }

    async fn may_resume(&self, lobby: &Lobby) -> bool {
        match self.local.directory {
            None => true,
            Some(Directory::Empty) => false,
            Some(_) => {
                let round = Round::ask(&self.dialler, &self.local, lobby, RESUME_WITHIN).await;
                lobby.candidate().decide(&round.found) == Step::Resume
            }
        }
    }

    /// Asks all servers. If this server's name resolves to loopback, it assumes that the name leads
    /// the others to it.
    async fn ask(&self, lobby: &Lobby) -> Round {
        let round = Round::ask(&self.dialler, &self.local, lobby, ROUND_WITHIN);
        let (mut round, own) = tokio::join!(round, own_name::on_loopback(&self.local));
        if let Some((position, _)) = own {
            round.assume_own(position, lobby.candidate().presence());
        }
        round
    }

    /// Asks all servers, and acts on their responses. Returns whether the server may start.
    async fn advance(&mut self, lobby: &Lobby) -> Result<bool, ServerError> {
        let round = self.ask(lobby).await;
        let since = self.leaderless_since.unwrap_or_else(Instant::now);
        self.leaderless_since = round.lacks_leader().then_some(since);
        let data_dir = self.local.data.check()?;
        let step = lobby.candidate().decide(&round.found);
        let own = lobby.objection().clone();
        let objection = own.or_else(|| round.objection.clone());
        let objection = objection.filter(|_| !empty::is_ordered(self.plan));
        let is_empty = matches!(self.founder.staged, Some(Staged::Empty(_)));
        let may_found = matches!(
            step,
            Step::Found
                | Step::Wait(Obstacle::Founder | Obstacle::Silent(_) | Obstacle::OwnAddress)
        );
        if !may_found || is_empty && objection.is_some() {
            self.founder.staged = None;
            founding::abandon(data_dir)?;
        }
        let attempt = match step {
            Step::Resume => return Ok(true),
            // Staging takes time, so only a later round may commit: all must still be empty.
            Step::Found if self.founder.staged.is_some() => {
                if (is_empty || self.local.settings.access.creates_root)
                    && let Err(refusal) = protection::check_founding(&self.local.settings)
                {
                    founding::abandon(data_dir)?;
                    return Err(refusal.into());
                }
                founding::commit(data_dir)?;
                return Ok(true);
            }
            Step::Found => {
                let founder = &mut self.founder;
                founder
                    .stage(&self.local, self.plan, lobby, objection)
                    .await
            }
            Step::Take(node, view) => match self.check_room() {
                Ok(()) => return self.local.assign_to(node, &view).map(|()| true),
                lacking => lacking,
            },
            Step::Request(cluster, request) => {
                let process = lobby.candidate().process();
                self.request(&round, cluster, request, process).await
            }
            Step::Wait(obstacle) => {
                let mut reason = advice::on(&obstacle, &self.local, &round);
                if let Obstacle::NoLeader(_) = obstacle {
                    reason += self.advice_on_lost_majority();
                }
                lobby.wait(&reason);
                Ok(())
            }
        };
        if let Err(reason) = attempt {
            lobby.wait(&reason);
            time::sleep(RETRY_AFTER).await;
        }
        Ok(false)
    }

    /// Text to append to the reason for a wait; empty unless a leader has been missing for long.
    fn advice_on_lost_majority(&self) -> &'static str {
        match self.leaderless_since {
            Some(since) if since.elapsed() >= ADVISE_FORCE_AFTER => advice::LOST_MAJORITY,
            _ => "",
        }
    }

    fn check_room(&self) -> Result<(), String> {
        let path = &self.local.settings.data_dir;
        match removed::lacking_bytes(path) {
            Ok(0) => Ok(()),
            Ok(bytes) => Err(format!(
                "the disk lacks {} MiB to keep the removed member's files while this server joins \
                 again; enlarge it, or empty {} and restart",
                bytes.div_ceil(1 << 20),
                path.display()
            )),
            Err(error) => Err(format!("cannot measure {}: {error}", path.display())),
        }
    }

    /// Whether the server joins as a learner, which it does if its former member was one. The
    /// cluster forgets that with the removal, so it is first recorded on the disk.
    fn is_learner(&self, cluster: u64, request: Request) -> Result<bool, String> {
        let path = &self.local.settings.data_dir;
        let known = match request {
            Request::Vacate { is_learner, .. } if is_learner => {
                learner::record(path, cluster).map(|()| true)
            }
            Request::Vacate { .. } => learner::forget(path).map(|()| false),
            Request::Add => learner::is_recorded(path, cluster),
        };
        known.map_err(|error| format!("cannot use {}: {error}", path.display()))
    }

    async fn request(
        &self,
        round: &Round,
        cluster: u64,
        request: Request,
        process: u64,
    ) -> Result<(), String> {
        self.check_room()?;
        let grantors = Vec::from_iter(round.members_of(cluster).filter(|it| it.1.has_leader()));
        let is_learner = self.is_learner(cluster, request)?;
        // Chosen at random, so that one unhealthy member cannot block every attempt.
        let Some(chosen) = (random() as usize).checked_rem(grantors.len()) else {
            return Err("no member knows a leader".to_owned());
        };
        let (position, view) = grantors[chosen];
        let (grantor, url) = &self.local.list[position];
        let own = self.local.own();
        let (user, password) = self.plan.login.clone().unwrap_or_default();
        let (vacates, done) = match request {
            Request::Vacate { node, .. } => (
                node.0,
                "removed this server's former member, whose data is lost",
            ),
            Request::Add => (0, "added this server to the cluster"),
        };
        let request = SeatRequest {
            name: own.name,
            peer_url: own.peer_url,
            vacates,
            is_learner,
            user,
            password,
            process,
        };
        let granted = membership::request(&self.dialler, url, view, request).await;
        granted.map_err(|error| {
            let advice = self.advice_on_lost_majority();
            format!("{grantor} has not granted this server a seat: {error}{advice}")
        })?;
        tracing::info!(through = grantor, "{done}");
        Ok(())
    }
}
