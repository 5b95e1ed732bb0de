//! The members of the cluster, for operators.

use std::{sync::Arc, time::Duration};

use conclave_proto::etcd::etcdserverpb::{
    self, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, cluster_client::ClusterClient,
};

use crate::{
    error::{Error, incomplete},
    transport::{PATIENCE, READ_TIMEOUT, Transport, answers},
};

/// A server repeats a change for some seconds, and may have to wait for a new leader.
const CHANGE_WITHIN: Duration = Duration::from_secs(10);

answers!(Etcd, etcdserverpb: MemberAddResponse, MemberListResponse, MemberPromoteResponse,
    MemberRemoveResponse, MemberUpdateResponse);

/// Calls that list and change the members. Changes need the role `root` once auth is enabled. After
/// [`Error::OutcomeUnknown`], [`Members::list`] shows whether a change took effect.
#[derive(Clone, Debug)]
pub struct Members {
    transport: Arc<Transport>,
}

/// One member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberInfo {
    /// Its id, which no other member of this cluster ever has.
    pub id: u64,
    /// Its name; empty until it has started and caught up.
    pub name: String,
    /// Where the other members reach it.
    pub peer_urls: Vec<String>,
    /// Where clients reach it; empty like the name.
    pub client_urls: Vec<String>,
    /// Whether it waits for [`Members::promote`].
    pub is_learner: bool,
}

impl Members {
    pub(crate) fn new(transport: Arc<Transport>) -> Self {
        Self { transport }
    }

    /// All members, in order of id. Linearizable.
    pub async fn list(&self) -> Result<Vec<MemberInfo>, Error> {
        let request = MemberListRequest { linearizable: true };
        let call = |line| async move { ClusterClient::new(line).member_list(request).await };
        let listed = self.transport.read(PATIENCE, READ_TIMEOUT, call).await?;
        Ok(listed.members.into_iter().map(info).collect())
    }

    /// Adds a member that the others will reach at this address. It votes once it has started and
    /// caught up, so the majority does not depend on it before.
    pub async fn add(&self, peer_url: &str) -> Result<MemberInfo, Error> {
        self.add_as(peer_url, false).await
    }

    /// Adds a member that does not vote until it is promoted.
    pub async fn add_learner(&self, peer_url: &str) -> Result<MemberInfo, Error> {
        self.add_as(peer_url, true).await
    }

    async fn add_as(&self, peer_url: &str, is_learner: bool) -> Result<MemberInfo, Error> {
        let call = |line| async move {
            let peer_ur_ls = vec![peer_url.to_owned()];
            let request = MemberAddRequest {
                peer_ur_ls,
                is_learner,
            };
            ClusterClient::new(line).member_add(request).await
        };
        let added = self.transport.once(CHANGE_WITHIN, call).await?;
        added.member.map(info).ok_or_else(|| incomplete("member"))
    }

    /// Lets a learner vote. Refused until it has caught up.
    pub async fn promote(&self, id: u64) -> Result<(), Error> {
        let request = MemberPromoteRequest { id };
        let call = |line| async move { ClusterClient::new(line).member_promote(request).await };
        self.transport.once(CHANGE_WITHIN, call).await.map(drop)
    }

    /// Removes a member for good. Refused if no majority of the remaining voters is alive.
    pub async fn remove(&self, id: u64) -> Result<(), Error> {
        let request = MemberRemoveRequest { id };
        let call = |line| async move { ClusterClient::new(line).member_remove(request).await };
        self.transport.once(CHANGE_WITHIN, call).await.map(drop)
    }

    /// Has the other members reach this one at another address.
    pub async fn update(&self, id: u64, peer_url: &str) -> Result<(), Error> {
        let call = |line| async move {
            let peer_ur_ls = vec![peer_url.to_owned()];
            let request = MemberUpdateRequest { id, peer_ur_ls };
            ClusterClient::new(line).member_update(request).await
        };
        self.transport.once(CHANGE_WITHIN, call).await.map(drop)
    }
}

fn info(member: etcdserverpb::Member) -> MemberInfo {
    MemberInfo {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_ur_ls,
        client_urls: member.client_ur_ls,
        is_learner: member.is_learner,
    }
}
