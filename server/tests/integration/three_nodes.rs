//! Tests of three real servers in one process: the peer protocol, and clients of any member.

use std::fs;

use crate::harness::{Node, TIMEOUT, acquire, eventually, get, reason, three};
use conclave_core::replica::Fatal;
use conclave_proto::{
    internal::{PeerFrame, PeerGreeting},
    v1,
};
use conclave_server::server::ServerError;
use conclave_testkit::Scratch;
use prost::Message as _;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tonic::Code;

#[tokio::test]
async fn any_member_grants_locks_to_clients_of_any_other_member() {
    let directory = Scratch::new("server");
    let nodes = Node::start_all(&three(&directory));
    let mut clients = vec![];
    for node in &nodes {
        clients.push(node.connect().await);
    }
    let mut last = 0;
    for client in &clients {
        let session = client.open("").await;
        let token = client.acquire(acquire("l", session, None)).await.unwrap();
        assert!(token > last);
        let waiter = client.open("").await;
        let waiting = tokio::spawn({
            let other = clients[1].clone();
            async move { other.acquire(acquire("l", waiter, None)).await }
        });
        tokio::task::yield_now().await;
        let request = v1::ReleaseRequest {
            name: "l".to_owned(),
            session_id: session,
            token,
            ..Default::default()
        };
        client.locks().release(request).await.unwrap();
        last = timeout(TIMEOUT, waiting).await.unwrap().unwrap().unwrap();
        let request = v1::CloseSessionRequest {
            session_id: waiter,
            attachment: 0,
        };
        client.sessions().close(request).await.unwrap();
    }
    let status = clients[0]
        .cluster()
        .status(v1::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        status
            .members
            .iter()
            .filter(|member| !member.client_urls.is_empty())
            .count(),
        3
    );
}

#[tokio::test]
async fn the_cluster_survives_the_loss_of_its_leader_which_catches_up_later() {
    let directory = Scratch::new("server");
    let options = three(&directory);
    let mut nodes = Node::start_all(&options);
    let leader = nodes.iter().position(Node::leads).unwrap();
    let session = nodes[leader].connect().await.open("").await;
    nodes.remove(leader).stop().unwrap();
    eventually("another leads", || nodes.iter().any(Node::leads));
    let client = nodes[0].connect().await;
    let token = client.acquire(acquire("l", session, None)).await.unwrap();

    let back = Node::start(&options[leader]).unwrap();
    back.await_ready();
    let request = v1::CheckRequest {
        name: "l".to_owned(),
        token,
    };
    let checked = back
        .connect()
        .await
        .locks()
        .check(request)
        .await
        .unwrap()
        .into_inner();
    assert!(checked.held);
}

#[tokio::test]
async fn a_member_without_a_majority_rejects_requests_instead_of_hanging() {
    let directory = Scratch::new("server");
    let mut options = three(&directory);
    // A read must give up on a leader before the health check gives up on the read.
    for member in &mut options {
        member.election_timeout_ms = 250;
    }
    let mut nodes = Node::start_all(&options);
    let left = nodes.pop().unwrap();
    let client = left.connect().await;
    // Stop gracefully: a dropped server may keep running for a moment.
    for node in nodes {
        node.stop().unwrap();
    }
    let opened = timeout(
        TIMEOUT,
        client.sessions().open(v1::OpenSessionRequest::default()),
    )
    .await;
    assert_eq!(
        opened.expect("an answer comes").unwrap_err().code(),
        Code::Unavailable
    );
    assert_eq!(get(left.client(), "/livez").0, 200);
    let (code, report) = get(left.client(), "/readyz");
    assert_eq!(code, 503);
    assert!(report.contains("[+]serializable_read ok\n"), "{report}");
    assert!(
        report.contains("[-]linearizable_read failed: no leader"),
        "{report}"
    );
    assert_eq!(
        get(left.client(), "/readyz?exclude=linearizable_read").0,
        200
    );
    assert!(
        get(left.client(), "/health")
            .1
            .contains(r#""health":"false""#)
    );
}

#[tokio::test]
async fn a_member_without_a_leader_ends_election_observer_streams() {
    let directory = Scratch::new("server");
    let options = three(&directory);
    let mut nodes = Node::start_all(&options);
    let left = nodes.pop().unwrap();
    let client = left.connect().await;
    let observe = v1::ObserveRequest {
        name: "db".to_owned(),
        after_revision: 0,
    };
    let mut observed = client
        .elections()
        .observe(observe)
        .await
        .unwrap()
        .into_inner();
    let first = timeout(TIMEOUT, observed.message()).await.unwrap();
    assert!(first.unwrap().unwrap().leader.is_none());
    for node in nodes {
        node.stop().unwrap();
    }
    let ended = timeout(TIMEOUT, observed.message()).await;
    let ended = ended.expect("it would be silent for ever").unwrap_err();
    assert_eq!(reason(&ended), "NOT_LEADER");
}

#[tokio::test]
async fn a_known_member_with_an_emptied_data_directory_is_rejected() {
    let directory = Scratch::new("server");
    let options = three(&directory);
    let mut nodes = Node::start_all(&options);
    let session = nodes[0].connect().await.open("").await;
    nodes.pop().unwrap().stop().unwrap();
    fs::remove_dir_all(options[2].data_dir.as_ref().unwrap()).unwrap();

    let rejected = Node::start(&options[2]).unwrap().ended().unwrap_err();
    assert!(
        matches!(rejected, ServerError::Fatal(Fatal::Replaced { .. })),
        "{rejected}"
    );
    nodes[0]
        .connect()
        .await
        .acquire(acquire("l", session, None))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_peer_with_a_wrong_greeting_is_rejected_with_the_reason() {
    const TOO_OLD: &str = "runs a release before 0.1.7";
    let directory = Scratch::new("server");
    let options = three(&directory);
    let nodes = Node::start_all(&options);
    let topology = options[0].validate().unwrap().topology;
    let good = PeerGreeting {
        cluster_id: topology.cluster,
        node: topology.others().next().unwrap().id.0,
        incarnation: 1,
        boot: 1,
        protocol: 2,
    };
    let own = topology.own().id.0;
    for (greeting, expected) in [
        (None, "greeting"),
        (
            Some(PeerGreeting {
                cluster_id: 1,
                ..good
            }),
            "belongs to cluster 1",
        ),
        (
            Some(PeerGreeting { node: 1, ..good }),
            "not in this cluster",
        ),
        (Some(PeerGreeting { node: own, ..good }), "dialed itself"),
        (
            Some(PeerGreeting {
                protocol: 9,
                ..good
            }),
            "version 9",
        ),
        (Some(good), TOO_OLD),
    ] {
        let version = if expected == TOO_OLD {
            "0.1.6"
        } else {
            "0.1.7"
        };
        let greeting = PeerFrame {
            greeting,
            version: version.to_owned(),
            ..PeerFrame::default()
        };
        let greeting = greeting.encode_to_vec();
        let mut peer = TcpStream::connect(nodes[0].addresses.peers[0])
            .await
            .unwrap();
        peer.write_u32(greeting.len() as u32).await.unwrap();
        peer.write_all(&greeting).await.unwrap();
        let mut response = vec![0; peer.read_u32().await.unwrap() as usize];
        peer.read_exact(&mut response).await.unwrap();
        let response = PeerFrame::decode(&response[..]).unwrap();
        assert_eq!(response.greeting, None);
        assert!(response.refusal.contains(expected), "{}", response.refusal);
        assert_eq!(peer.read(&mut [0]).await.unwrap(), 0, "it is closed");
    }
}
