//! One side of a differential test: sends requests to a server and normalizes its responses.

use std::fmt::Debug;

use bytes::Bytes;
use conclave_proto::etcd::etcdserverpb::{
    AlarmRequest, AuthStatusRequest, CompactionRequest, DeleteRangeRequest, HashKvRequest,
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, MemberListRequest, PutRequest, RangeRequest, StatusRequest,
    WatchCreateRequest, WatchResponse, auth_client::AuthClient, cluster_client::ClusterClient,
    kv_client::KvClient, lease_client::LeaseClient, maintenance_client::MaintenanceClient,
};
use tokio_stream::StreamExt as _;
use tonic::{Response, Status, transport::Channel};

use crate::{
    contending::Contending,
    names::{Names, Normalize},
    rights::{self, ROOT},
    step::{Step, terse},
    watching::{FENCE_KEY, Watching},
};

/// A normalized response or error status.
#[derive(Clone, Debug, PartialEq)]
pub struct Reply(pub String);

pub struct Side {
    pub channel: Channel,
    /// A connection with all permissions. The same as `channel` if there are no users.
    pub root: Channel,
    pub has_users: bool,
    pub names: Names,
    /// A planted bug, which modifies each request before it is sent.
    pub plant: Option<fn(&mut Step)>,
    pub streams: [Option<Watching>; 2],
    pub contending: Contending,
}

/// Normalizes a response or status for comparison.
pub fn to_reply<T: Normalize + Debug>(result: Result<Response<T>, Status>, names: &Names) -> Reply {
    match result {
        Ok(response) => {
            let mut response = response.into_inner();
            response.shown(names);
            Reply(terse(&format!("{response:?}")))
        }
        Err(status) => error_reply(&status),
    }
}

pub fn error_reply(status: &Status) -> Reply {
    let (code, text) = (status.code(), status.message());
    assert!(
        code != tonic::Code::Unavailable && !text.contains("transport error"),
        "a server is gone: {status:?}"
    );
    Reply(format!("{code:?}: {text}"))
}

impl Side {
    pub fn new(channel: Channel) -> Self {
        Self {
            has_users: false,
            ..Self::with_users(channel.clone(), channel)
        }
    }

    /// Creates a side with authentication. `channel` belongs to the user whose permissions change.
    pub fn with_users(channel: Channel, root: Channel) -> Self {
        Self {
            contending: Contending::new(channel.clone(), root.clone()),
            channel,
            root,
            has_users: true,
            names: Names::default(),
            plant: None,
            streams: [None, None],
        }
    }

    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    fn kv_of_root(&self) -> KvClient<Channel> {
        KvClient::new(self.root.clone())
    }

    /// Writes the fence key and returns the revision.
    async fn fence(&self) -> i64 {
        let put = PutRequest {
            key: Bytes::from_static(FENCE_KEY),
            ..PutRequest::default()
        };
        let response = self.kv_of_root().put(put).await.unwrap().into_inner();
        response.header.unwrap().revision
    }

    /// Resets the server for a new case: only the fence key exists, and history is compacted.
    pub async fn begin(&mut self) {
        if self.has_users {
            rights::begin(&self.root).await;
        }
        self.delete_all().await;
        // The latest revision belongs to a live key, so no compaction can drop it.
        let revision = self.fence().await;
        let compact = CompactionRequest {
            revision,
            physical: false,
        };
        self.kv_of_root().compact(compact).await.unwrap();
        self.names = Names {
            beginning: revision,
            ..Names::default()
        };
    }

    async fn delete_all(&self) -> i64 {
        let all = DeleteRangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            prev_kv: false,
        };
        let response = self
            .kv_of_root()
            .delete_range(all)
            .await
            .unwrap()
            .into_inner();
        response.header.unwrap().revision
    }

    /// Cleans up after a case: unblocks and awaits pending calls, then revokes leases.
    pub async fn end(&mut self) {
        self.streams = [None, None];
        while !self.contending.ended() {
            self.delete_all().await;
            self.contending.settle(&mut self.names).await;
        }
        self.contending = Contending::new(self.channel.clone(), self.root.clone());
        let mut client = LeaseClient::new(self.root.clone());
        let leases = client.lease_leases(LeaseLeasesRequest {}).await;
        let leases = leases.map(|leases| leases.into_inner().leases);
        for lease in leases.unwrap_or_default() {
            let revoke = LeaseRevokeRequest { id: lease.id };
            client.lease_revoke(revoke).await.unwrap();
        }
    }

    /// Waits until each stream has all events so far, except for watches that are catching up.
    pub async fn fenced(&self) {
        if self.streams.iter().all(Option::is_none) {
            return;
        }
        let revision = self.fence().await;
        for stream in self.streams.iter().flatten() {
            stream.fenced(revision).await;
        }
    }

    /// Returns whether any watch was created with a start revision.
    pub fn may_be_parked(&self) -> bool {
        self.streams
            .iter()
            .flatten()
            .any(Watching::has_start_revision)
    }

    /// Returns everything received on the watch streams.
    pub fn arrived(&self) -> Vec<String> {
        let mut all = Vec::new();
        for (number, stream) in self.streams.iter().enumerate() {
            let Some(stream) = stream else { continue };
            let shown = stream.with(|arrived| arrived.shown(&self.names));
            all.extend(shown.iter().map(|line| format!("stream {number}, {line}")));
        }
        all
    }

    /// Sends a request and returns its result, plus the results of calls that it unblocked.
    pub async fn perform(&mut self, step: &Step) -> Reply {
        let mut step = step.clone();
        if let Some(plant) = self.plant {
            plant(&mut step);
        }
        let mut reply = self.send(step).await;
        for ended in self.contending.settle(&mut self.names).await {
            reply.0 += &format!("\n      and {ended}");
        }
        reply
    }

    async fn send(&mut self, step: Step) -> Reply {
        match step {
            Step::Range(mut range) => {
                self.names.range(&mut range);
                to_reply(self.kv().range(range).await, &self.names)
            }
            Step::Put(mut put) => {
                put.lease = self.names.lease(put.lease);
                to_reply(self.kv().put(put).await, &self.names)
            }
            Step::Delete(delete) => to_reply(self.kv().delete_range(delete).await, &self.names),
            Step::Txn(mut txn) => {
                self.names.txn(&mut txn);
                to_reply(self.kv().txn(txn).await, &self.names)
            }
            Step::Compact(mut compact) => {
                compact.revision = self.names.revision(compact.revision);
                to_reply(self.kv().compact(compact).await, &self.names)
            }
            Step::Grant { lease, id, ttl } => self.grant(lease, id, ttl).await,
            Step::Revoke { lease } => {
                let id = self.names.lease(lease);
                let revoke = LeaseRevokeRequest { id };
                to_reply(self.lease().lease_revoke(revoke).await, &self.names)
            }
            Step::KeepAlive { leases } => self.keep_alive(&leases).await,
            Step::TimeToLive { lease, keys } => {
                let id = self.names.lease(lease);
                let request = LeaseTimeToLiveRequest { id, keys };
                to_reply(self.lease().lease_time_to_live(request).await, &self.names)
            }
            Step::Leases => {
                let leases = self.lease().lease_leases(LeaseLeasesRequest {}).await;
                to_reply(leases, &self.names)
            }
            Step::Watch { stream, create } => self.watch(stream, create).await,
            Step::Cancel { stream, id } => {
                let response = match &self.streams[stream] {
                    Some(stream) => stream.cancel(id).await,
                    None => None,
                };
                self.reported(response)
            }
            Step::Progress { stream } => {
                let response = match &self.streams[stream] {
                    // Newer etcd versions do not respond until a future watch has started.
                    Some(stream) if stream.begins_later() => None,
                    Some(stream) => stream.progress().await,
                    None => None,
                };
                self.reported(response)
            }
            step => self.send_other(step).await,
        }
    }

    async fn send_other(&mut self, step: Step) -> Reply {
        match step {
            Step::HashKv { revision } => {
                let revision = self.names.revision(revision);
                let hash = self.maintenance().hash_kv(HashKvRequest { revision }).await;
                to_reply(hash, &self.names)
            }
            Step::Alarms => {
                let alarms = self.maintenance().alarm(AlarmRequest::default()).await;
                to_reply(alarms, &self.names)
            }
            Step::Members => {
                let mut client = ClusterClient::new(self.channel.clone());
                let request = MemberListRequest { linearizable: true };
                to_reply(client.member_list(request).await, &self.names)
            }
            Step::Status => {
                let status = self.maintenance().status(StatusRequest {}).await;
                to_reply(status, &self.names)
            }
            Step::AuthStatus => {
                let mut client = AuthClient::new(self.channel.clone());
                to_reply(client.auth_status(AuthStatusRequest {}).await, &self.names)
            }
            Step::AuthCall { by, call } => {
                let channel = if by == ROOT {
                    &self.root
                } else {
                    &self.channel
                };
                call.perform(channel.clone(), &self.names).await
            }
            step => self.contending.perform(step, &mut self.names).await,
        }
    }

    async fn grant(&mut self, lease: i64, id: i64, ttl: i64) -> Reply {
        let grant = LeaseGrantRequest { id, ttl };
        let result = self.lease().lease_grant(grant).await;
        let made = result.as_ref().map_or(id, |response| response.get_ref().id);
        if made != 0 {
            self.names.leases.insert(lease, made);
        }
        to_reply(result, &self.names)
    }

    async fn keep_alive(&self, leases: &[i64]) -> Reply {
        let requests: Vec<_> = leases
            .iter()
            .map(|lease| LeaseKeepAliveRequest {
                id: self.names.lease(*lease),
            })
            .collect();
        let requests = tokio_stream::iter(requests);
        let mut stream = match self.lease().lease_keep_alive(requests).await {
            Ok(response) => response.into_inner(),
            Err(status) => return error_reply(&status),
        };
        let mut replies = Vec::new();
        while let Some(message) = stream.next().await {
            replies.push(to_reply(message.map(Response::new), &self.names).0);
        }
        Reply(replies.join("; "))
    }

    async fn watch(&mut self, stream: usize, mut create: WatchCreateRequest) -> Reply {
        if self.streams[stream].is_none() {
            let opened = Watching::open(self.channel.clone()).await;
            self.streams[stream] = Some(opened);
        }
        create.start_revision = self.names.revision(create.start_revision);
        let stream = self.streams[stream].as_ref().unwrap();
        let response = stream.create(create).await;
        self.reported(response)
    }

    fn reported(&self, response: Option<WatchResponse>) -> Reply {
        let Some(mut response) = response else {
            return Reply("no answer".to_owned());
        };
        response.shown(&self.names);
        Reply(terse(&format!("{response:?}")))
    }

    /// Returns the keys of the contenders for `name`, oldest first.
    pub async fn contenders(channel: &Channel, name: &[u8]) -> Vec<Bytes> {
        let prefix = [name, b"/"].concat();
        let end = [name, b"0"].concat();
        let range = RangeRequest {
            key: prefix.into(),
            range_end: end.into(),
            sort_target: 2,
            sort_order: 1,
            ..RangeRequest::default()
        };
        let response = KvClient::new(channel.clone()).range(range).await.unwrap();
        let kvs = response.into_inner().kvs;
        kvs.into_iter().map(|kv| kv.key).collect()
    }
}
