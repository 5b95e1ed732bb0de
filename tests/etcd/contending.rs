//! Tracks the calls of a test case that may block: locks and campaigns.
//!
//! Blocking is detected without timing: a call is blocked if its key exists and another key is
//! older. A call whose key is the oldest will return, and the case waits for it.

use std::collections::BTreeMap;

use bytes::Bytes;
use conclave_proto::etcd::{
    v3electionpb::{
        CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, ProclaimRequest,
        ResignRequest, election_client::ElectionClient,
    },
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, lock_client::LockClient},
};
use conclave_testkit::TIMEOUT;
use tokio::task::JoinHandle;
use tonic::{Response, Status, transport::Channel};

use crate::{
    names::Names,
    poll_briefly,
    side::{Reply, Side, error_reply, to_reply},
    step::Step,
};

type Contest = (Bytes, i64);

pub struct Contending {
    channel: Channel,
    /// A connection with permission to read all contenders.
    root: Channel,
    calls: Vec<Call>,
    /// The keys of granted locks and won campaigns.
    locked: BTreeMap<Contest, Bytes>,
    won: BTreeMap<Contest, LeaderKey>,
}

struct Call {
    number: usize,
    contest: Contest,
    is_lock: bool,
    /// The contender's key, or `None` if the call returned immediately.
    key: Option<Bytes>,
    running: Option<JoinHandle<Ended>>,
}

enum Ended {
    Lock(Result<Response<LockResponse>, Status>),
    Campaign(Result<Response<CampaignResponse>, Status>),
}

impl Contending {
    pub fn new(channel: Channel, root: Channel) -> Self {
        Self {
            channel,
            root,
            calls: Vec::new(),
            locked: BTreeMap::new(),
            won: BTreeMap::new(),
        }
    }

    fn lock(&self) -> LockClient<Channel> {
        LockClient::new(self.channel.clone())
    }

    fn election(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel.clone())
    }

    /// Returns whether such a call is waiting or has waited.
    pub fn has_waited(&self, name: &Bytes, lease: i64, is_lock: bool) -> bool {
        let is_for = |call: &&Call| call.contest.0 == *name && call.contest.1 == lease;
        let mut calls = self.calls.iter().filter(is_for);
        calls.any(|call| call.key.is_some() && call.is_lock == is_lock)
    }

    /// Returns whether there may be a contender.
    pub fn has_any(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Returns whether all calls have finished.
    pub fn ended(&self) -> bool {
        self.calls.iter().all(|call| call.running.is_none())
    }

    pub async fn perform(&mut self, step: Step, names: &mut Names) -> Reply {
        match step {
            Step::Lock { name, lease } => {
                let request = LockRequest {
                    name: name.clone(),
                    lease: names.lease(lease),
                };
                let mut client = self.lock();
                let call = async move { Ended::Lock(client.lock(request).await) };
                self.begin((name, lease), true, names, call).await
            }
            Step::Unlock { name, lease } => {
                let locked = self.locked.get(&(name.clone(), lease)).cloned();
                let key = locked.unwrap_or_else(|| match lease {
                    0 => Bytes::new(),
                    _ => names.contender(&name, lease),
                });
                to_reply(self.lock().unlock(UnlockRequest { key }).await, names)
            }
            Step::Campaign { name, lease, value } => {
                let request = CampaignRequest {
                    name: name.clone(),
                    lease: names.lease(lease),
                    value,
                };
                let mut client = self.election();
                let call = async move { Ended::Campaign(client.campaign(request).await) };
                self.begin((name, lease), false, names, call).await
            }
            Step::Proclaim {
                name,
                lease,
                later,
                value,
            } => {
                let leader = self.leader_key(name, lease, later, names);
                let request = ProclaimRequest { leader, value };
                to_reply(self.election().proclaim(request).await, names)
            }
            Step::Resign { name, lease, later } => {
                let leader = self.leader_key(name, lease, later, names);
                to_reply(
                    self.election().resign(ResignRequest { leader }).await,
                    names,
                )
            }
            Step::Leader { name } => {
                to_reply(self.election().leader(LeaderRequest { name }).await, names)
            }
            Step::Observe { name } => self.observe(name, names).await,
            step => unreachable!("{step:?} is no contender's"),
        }
    }

    /// Returns the leader key of a won campaign, or a fabricated one. Lease 0 means no key.
    fn leader_key(&self, name: Bytes, lease: i64, later: i64, names: &Names) -> Option<LeaderKey> {
        let won = self.won.get(&(name.clone(), lease)).cloned();
        if won.is_none() && lease == 0 {
            return None;
        }
        let mut key = won.unwrap_or_else(|| LeaderKey {
            key: names.contender(&name, lease),
            rev: names.beginning,
            lease: names.lease(lease),
            name,
        });
        key.rev += later;
        Some(key)
    }

    async fn observe(&self, name: Bytes, names: &Names) -> Reply {
        if Side::contenders(&self.root, &name).await.is_empty() {
            return Reply("nothing to observe".to_owned());
        }
        match self.election().observe(LeaderRequest { name }).await {
            Ok(response) => match response.into_inner().message().await {
                Ok(Some(first)) => to_reply(Ok(Response::new(first)), names),
                Ok(None) => Reply("the stream has ended".to_owned()),
                Err(status) => error_reply(&status),
            },
            Err(status) => error_reply(&status),
        }
    }

    /// Starts a call and waits until it has returned or its key exists.
    async fn begin(
        &mut self,
        contest: Contest,
        is_lock: bool,
        names: &mut Names,
        call: impl Future<Output = Ended> + Send + 'static,
    ) -> Reply {
        let before = Side::contenders(&self.root, &contest.0).await;
        let running = tokio::spawn(call);
        let own = (contest.1 != 0).then(|| names.contender(&contest.0, contest.1));
        let key = poll_briefly(|| async {
            let ended = running.is_finished();
            let now = Side::contenders(&self.root, &contest.0).await;
            let placed = match &own {
                Some(own) => now.iter().find(|key| *key == own),
                None => now.iter().find(|key| !before.contains(key)),
            };
            match placed {
                Some(key) => Some(Some(key.clone())),
                None => ended.then_some(None),
            }
        })
        .await
        .flatten();
        let number = self.calls.len();
        self.calls.push(Call {
            number,
            contest,
            is_lock,
            key,
            running: Some(running),
        });
        Reply(format!("call {number}"))
    }

    /// Waits for all calls that are not blocked, and returns their results.
    pub async fn settle(&mut self, names: &mut Names) -> Vec<String> {
        let mut ended = Vec::new();
        for call in &mut self.calls {
            let Some(running) = &mut call.running else {
                continue;
            };
            if let Some(key) = &call.key {
                let contenders = Side::contenders(&self.root, &call.contest.0).await;
                let gone = !contenders.contains(key);
                let last = contenders.is_empty();
                if !last && (gone || contenders.first() != Some(key)) {
                    continue;
                }
            }
            let end = tokio::time::timeout(TIMEOUT, running).await;
            call.running = None;
            let (number, Ok(end)) = (call.number, end) else {
                ended.push(format!("call {} does not end", call.number));
                continue;
            };
            let end = match end.unwrap() {
                Ended::Lock(result) => {
                    if let Ok(response) = &result {
                        let key = response.get_ref().key.clone();
                        self.locked.insert(call.contest.clone(), key);
                    }
                    to_reply(result, names)
                }
                Ended::Campaign(result) => {
                    if let Ok(response) = &result
                        && let Some(leader) = response.get_ref().leader.clone()
                    {
                        self.won.insert(call.contest.clone(), leader);
                    }
                    to_reply(result, names)
                }
            };
            ended.push(format!("call {number}: {}", end.0));
        }
        ended
    }
}
