//! `etcdserverpb.Cluster`: membership changes. The leader decides each change; this service
//! validates URLs and retries transient rejections.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use conclave_core::{
    ids::NodeId,
    replica::{AnswerBody, Failure, Query},
    roster::{Refusal as Unchanged, Roster, Suffrage},
};
use conclave_proto::etcd::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader, cluster_server::Cluster,
};
use conclave_proto::internal::{AddMember, ChangeMembers, change_members::Change, command::Body};
use tokio::time::{self, Instant};
use tonic::{Request, Response, Status};

use super::{Etcd, RETRY_AFTER, status::Error};
use crate::{config::options::Url, methods::Method, node::status::ApiError, random};

/// Retry period in election timeouts: long enough for a new leader to hear from all members.
const RETRY_ELECTION_TIMEOUTS: u64 = 4;
/// Host names have at most 253 bytes, and socket paths 108.
const URL_BYTES_MAX: usize = 512;

#[derive(Clone, Debug)]
pub(super) struct ClusterService(pub(super) Etcd);

#[async_trait]
impl Cluster for ClusterService {
    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        let etcd = &self.0;
        let work = |request| add(etcd, request);
        etcd.serve(Method::MemberAdd, request, work).await
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let etcd = &self.0;
        let work = |request| remove(etcd, request);
        etcd.serve(Method::MemberRemove, request, work).await
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let etcd = &self.0;
        let work = |request| update(etcd, request);
        etcd.serve(Method::MemberUpdate, request, work).await
    }

    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let etcd = &self.0;
        let work = |request| list(etcd, request);
        etcd.serve(Method::MemberList, request, work).await
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let etcd = &self.0;
        let work = |request| promote(etcd, request);
        etcd.serve(Method::MemberPromote, request, work).await
    }
}

async fn list(etcd: &Etcd, request: MemberListRequest) -> Result<MemberListResponse, Error> {
    if request.linearizable {
        etcd.read(|| Query::Barrier).await?;
    }
    let (header, members) = described(etcd, &etcd.handle.status().roster);
    Ok(MemberListResponse { header, members })
}

pub(super) async fn add(
    etcd: &Etcd,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, Error> {
    let add = AddMember {
        peer_url: peer_url(&request.peer_ur_ls)?,
        is_learner: request.is_learner,
        learners_max: etcd.settings.max_learners,
    };
    let id = random::random();
    let membership = change(etcd, id, Change::Add(add)).await?;
    let (header, members) = described(etcd, &membership);
    let member = members.iter().find(|member| member.id == id).cloned();
    Ok(MemberAddResponse {
        header,
        member,
        members,
    })
}

pub(super) async fn remove(
    etcd: &Etcd,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Error> {
    let id = NodeId(request.id);
    let was_member = is_member(etcd, request.id);
    // A removed member receives no more entries and may never see its removal committed.
    let gone = async {
        while !etcd.handle.status().roster.removed.contains(&id) {
            time::sleep(RETRY_AFTER).await;
        }
        Arc::clone(&etcd.handle.status().roster)
    };
    let removal = async {
        let result = change(etcd, request.id, Change::Remove(true)).await;
        if result == Err(ApiError::Failed(Failure::OutcomeUnknown).into()) {
            time::sleep(retry_timeout(etcd)).await;
        }
        result
    };
    let membership = tokio::select! {
        membership = gone, if was_member => membership,
        removal = removal => removal?,
    };
    let (header, members) = described(etcd, &membership);
    Ok(MemberRemoveResponse { header, members })
}

async fn update(etcd: &Etcd, request: MemberUpdateRequest) -> Result<MemberUpdateResponse, Error> {
    let url = peer_url(&request.peer_ur_ls)?;
    let membership = change(etcd, request.id, Change::UpdatePeerUrl(url)).await?;
    let (header, members) = described(etcd, &membership);
    Ok(MemberUpdateResponse { header, members })
}

async fn promote(
    etcd: &Etcd,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Error> {
    let membership = change(etcd, request.id, Change::Promote(true)).await?;
    let (header, members) = described(etcd, &membership);
    Ok(MemberPromoteResponse { header, members })
}

/// Applies a membership change and returns the new cluster configuration.
async fn change(etcd: &Etcd, node: u64, change: Change) -> Result<Arc<Roster>, Error> {
    let body = Body::ChangeMembers(ChangeMembers {
        node,
        change: Some(change),
        decision: None,
    });
    let until = Instant::now() + retry_timeout(etcd);
    loop {
        // Use priority, since overload may be the reason for the change.
        let error = match etcd.priority_command(body.clone()).await.map(|it| it.body) {
            Ok(AnswerBody::Members(Ok(membership))) => return Ok(membership),
            Ok(AnswerBody::Members(Err(why))) => Error::Members(why),
            Ok(_) => ApiError::Internal("Cluster").into(),
            Err(error) => error,
        };
        let may_pass = matches!(
            error,
            Error::Members(Unchanged::Busy | Unchanged::NotInSync | Unchanged::NoMajority)
        );
        if !may_pass || Instant::now() >= until {
            return Err(error);
        }
        time::sleep(RETRY_AFTER).await;
    }
}

fn retry_timeout(etcd: &Etcd) -> Duration {
    Duration::from_millis(RETRY_ELECTION_TIMEOUTS * etcd.settings.election_ms)
}

/// As in etcd, a member that has never served has no name and no client URLs.
fn described(etcd: &Etcd, membership: &Roster) -> (Option<ResponseHeader>, Vec<Member>) {
    let status = etcd.handle.status();
    let topology = etcd.settings.topology.with(membership);
    let members = topology.current_members().map(|member| {
        let published = status.members.iter().find(|(id, _, _)| *id == member.id);
        let (name, client_urls) = published
            .map(|(_, name, urls)| (name.clone(), urls.clone()))
            .unwrap_or_default();
        Member {
            id: member.id.0,
            name,
            peer_ur_ls: vec![member.peer_url.to_string()],
            client_ur_ls: client_urls,
            is_learner: member.suffrage == Suffrage::Learner,
        }
    });
    (etcd.header(0, status.term), members.collect())
}

pub(super) fn is_member(etcd: &Etcd, id: u64) -> bool {
    etcd.handle.status().roster.seats.contains_key(&NodeId(id))
}

/// Validates a member's single peer URL and returns it in its stored form.
fn peer_url(urls: &[String]) -> Result<String, Error> {
    let parse = |url: &String| {
        let is_plain = url.len() <= URL_BYTES_MAX && !url.trim().contains(char::is_control);
        Url::parse_peer("peer-urls", url.trim())
            .ok()
            .filter(|_| is_plain)
    };
    match urls
        .iter()
        .map(parse)
        .collect::<Option<Vec<_>>>()
        .as_deref()
    {
        Some([url]) => Ok(url.recorded()),
        Some([]) | None => Err(Error::InvalidMemberUrls),
        Some(_) => Err(Error::SeveralPeerUrls),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_member_urls_are_accepted() {
        let one = |url: &str| peer_url(&[url.to_owned()]).is_ok();
        assert!(one("http://a:2380") && one("https://[::1]:1") && one("unix://a:1"));
        for wrong in [
            "",
            "a:1",
            "ftp://a:1",
            "http://a",
            "http://a:b",
            "http://a:1/b",
        ] {
            assert!(!one(wrong), "{wrong}");
        }
        assert!(peer_url(&[]).is_err());
    }
}
