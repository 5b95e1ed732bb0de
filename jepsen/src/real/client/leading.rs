//! Candidates with priorities, an etcd client that contends with them, and an operator who lists
//! them and transfers the leadership.

use std::time::Duration;

use conclave_client::{Contender, Error, Leadership};
use tokio::time::{sleep, timeout};

use super::{Caller, sharing::key_of};
use crate::real::{
    history::Completion,
    succession::{WITHIN_US, check_order, value_of},
    world::Belief,
};

const ELECTION: &str = "ranked";
/// The election's number among the locks.
const AS_LOCK: u64 = 1 << 60;

const CAMPAIGN: &str = "campaign";
const TRANSFER: &str = "transfer";
const OVERTAKEN: &str = "list-overtaken";

/// The operations that must succeed at least once in a run.
pub(crate) const REQUIRED: [&str; 3] = [CAMPAIGN, TRANSFER, OVERTAKEN];

impl Caller {
    /// Campaigns, leads and resigns. Returns whether the client was served, which it also is by a
    /// timeout, since a low priority may never win.
    pub(super) async fn campaign(&mut self) -> bool {
        let Some(session) = self.session().await else {
            return false;
        };
        let priority = self.rng.below(4) as u32;
        let mut campaign = session
            .campaign(ELECTION)
            .priority(priority)
            .value(value_of(priority, session.id()))
            .wait(self.millis(500, 3_000));
        if self.rng.chance(300_000) {
            campaign = campaign.preempt_after(self.millis(0, 300));
        }
        let call = self.call(CAMPAIGN, &format!("[{priority} nil]"));
        let leadership = match campaign.await {
            Ok(leadership) => leadership,
            Err(error) => {
                self.failed(call, &error, &format!("[{priority} nil]"));
                return matches!(error, Error::WaitTimedOut);
            }
        };
        let value = format!("[{priority} {}]", leadership.term());
        let when = self.returned(call, Completion::Ok, "ok", &value);
        self.lead(&leadership, when).await;
        let call = self.call("resign", &value);
        match leadership.resign().await {
            Ok(()) => self.returned(call, Completion::Ok, "ok", &value),
            Err(error) => self.failed(call, &error, &value),
        };
        true
    }

    /// Leads for a while. Some leaders ignore `step_down`, as released clients do.
    async fn lead(&mut self, leadership: &Leadership, (called_us, since_us): (u64, u64)) {
        let (term, work) = (leadership.term(), self.millis(0, 600));
        let is_asked = timeout(work, leadership.stepping_down()).await.is_ok();
        let overtime = if is_asked && self.rng.chance(300_000) {
            Duration::from_micros(2 * WITHIN_US)
        } else {
            self.millis(0, 30)
        };
        timeout(overtime, leadership.lost()).await.ok();
        let until_us = self.world.history.now_us();
        // Its session outlives a transfer's deadline, so only the cluster can confirm the term.
        match self.client.check(ELECTION, term).await {
            Ok(true) => self.led(term, since_us, until_us),
            Ok(false) if !leadership.session().remaining().is_zero() => {
                let now_us = self.world.history.now_us();
                self.world.completed("forced-out", "ok", Completion::Ok);
                let verdict = self
                    .world
                    .transfers(|it| it.forced_out(term, called_us, now_us));
                self.world.note(verdict);
            }
            _ => {}
        }
    }

    /// Leads as etcd's libraries do. Returns whether the client was served.
    pub(super) async fn campaign_as_etcd(&mut self) -> bool {
        // While it waits, the candidates before it cannot be sorted.
        let most = if self.world.is_healed() { 1_000 } else { 4_000 };
        sleep(self.millis(0, most)).await;
        let Ok(lease) = self.client.lease(Duration::from_secs(3)).await else {
            return false;
        };
        let elected = self.acquire_as_etcd(ELECTION, &lease);
        if let Ok(Ok((term, _))) = timeout(Duration::from_secs(3), elected).await {
            self.world.completed("campaign-etcd", "ok", Completion::Ok);
            let since_us = self.world.history.now_us();
            sleep(self.millis(0, 100)).await;
            let until_us = self.world.history.now_us();
            if !lease.remaining().is_zero() {
                self.led(term, since_us, until_us);
            }
        }
        let key = key_of(ELECTION, &lease);
        self.client.kv().delete(key).await.is_ok()
    }

    /// Lists the candidates, and sometimes transfers. Returns whether the client was served.
    pub(super) async fn dispatch(&mut self) -> bool {
        sleep(self.millis(0, 200)).await;
        let Ok(election) = self.client.election_info(ELECTION).await else {
            return false;
        };
        let candidates = election.unwrap_or_default().candidates;
        self.world.note(check_order(&candidates));
        let native = Vec::from_iter(candidates.iter().skip(1).filter(|it| it.candidate));
        if !native.is_sorted_by(|earlier, later| earlier.since_ms >= later.since_ms) {
            self.world.completed(OVERTAKEN, "ok", Completion::Ok);
        }
        let movable = candidates.iter().take_while(|it| it.candidate).count();
        if movable > 1 && self.rng.chance(400_000) {
            let successor = &candidates[1 + self.rng.index(movable - 1)];
            self.transfer(successor).await;
        }
        true
    }

    async fn transfer(&mut self, successor: &Contender) {
        let to = successor.value.clone().unwrap_or_default();
        let value = format!("\"{}\"", String::from_utf8_lossy(&to));
        let call = self.call(TRANSFER, &value);
        self.world.transfers(|it| it.called(call.called_us));
        let transfer = self.client.transfer(ELECTION).to(to);
        let transfer = transfer.within(Duration::from_micros(WITHIN_US));
        let (_, returned_us) = match timeout(Duration::from_secs(4), transfer).await {
            Ok(Ok(_)) => self.returned(call, Completion::Ok, "ok", &value),
            Ok(Err(error @ Error::Server { .. })) => self.failed(call, &error, &value),
            _ => {
                self.returned(call, Completion::Info, "unknown", &value);
                return;
            }
        };
        self.world.transfers(|it| it.returned(returned_us));
    }

    fn led(&self, token: u64, since_us: u64, until_us: u64) {
        self.world.believed(Belief {
            lock: AS_LOCK,
            client: self.index,
            token,
            since_us,
            until_us,
        });
    }

    fn millis(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_millis(self.rng.between(least, most))
    }
}
