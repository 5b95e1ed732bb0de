//! Queues whose indexes, errors or waiting calls are much larger than their jobs.

use conclave_proto::v1::{
    Call, ClientFrame, FinishJobsRequest, JobClaim, JobNack, MethodCall, NewJob,
    OpenSessionRequest, PutJobsRequest, RequestNumber, ServerFrame, TakeJobsRequest, call,
    channel_client::ChannelClient, queue_client::QueueClient, session_client::SessionClient,
};
use prost::Message as _;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tonic::{
    Code, Status, Streaming,
    transport::{Channel, Endpoint},
};

/// Each has a connection of its own.
pub const WAITING_SESSIONS: u64 = 15;
pub const WAITS_PER_SESSION: u64 = 4_000;

pub fn connect(port: u16) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"));
    endpoint.unwrap().connect_lazy()
}

/// Enqueues small jobs, each with the given queue and group, until the space is used up.
pub async fn fill(port: u16, place: fn(u64) -> (String, String)) {
    let mut queues = QueueClient::new(connect(port));
    let job = |(queue, group)| NewJob {
        queue,
        key: String::clone(&group),
        group,
        ..NewJob::default()
    };
    for first in (0..).step_by(250) {
        let request = PutJobsRequest {
            jobs: (first..first + 250).map(place).map(job).collect(),
            ..PutJobsRequest::default()
        };
        if let Err(status) = queues.put(request).await {
            assert!(status.message().contains("all queues share"), "{status}");
            assert_eq!(status.code(), Code::ResourceExhausted);
            return;
        }
    }
}

/// Enqueues jobs of 100 bytes, a thousand at a time.
pub async fn put_plain(port: u16, thousands: usize) {
    let mut queues = QueueClient::new(connect(port));
    let job = NewJob {
        queue: "mail".to_owned(),
        body: vec![1; 100].into(),
        ..NewJob::default()
    };
    for _ in 0..thousands {
        let request = PutJobsRequest {
            jobs: vec![job.clone(); 1_000],
            ..PutJobsRequest::default()
        };
        queues.put(request).await.unwrap();
    }
}

/// Lets every job of a queue fail once, with a long error.
pub async fn fail_all(port: u16, queue: &str) {
    let mut queues = QueueClient::new(connect(port));
    loop {
        let take = TakeJobsRequest {
            queue: queue.to_owned(),
            max: 500,
            wait_ms: Some(0),
            timeout_ms: 600_000,
            ..TakeJobsRequest::default()
        };
        let jobs = queues.take(take).await.unwrap().into_inner().jobs;
        if jobs.is_empty() {
            return;
        }
        let nacks = jobs.iter().map(|job| JobNack {
            claim: Some(JobClaim {
                number: job.number,
                token: job.token,
            }),
            error: "e".repeat(1_000),
            delay_ms: Some(3_600_000),
            dead: false,
        });
        let finish = FinishJobsRequest {
            nacks: nacks.collect(),
            ..FinishJobsRequest::default()
        };
        queues.finish(finish).await.unwrap();
    }
}

/// Starts a session's calls that wait for jobs of an empty queue, on a channel as the Rust client
/// makes them. They end on drop.
pub async fn wait(port: u16, queue: String) -> Streaming<ServerFrame> {
    let channel = connect(port);
    let open = OpenSessionRequest {
        ttl_ms: 3_600_000,
        ..OpenSessionRequest::default()
    };
    let opened = SessionClient::new(channel.clone()).open(open).await;
    let session_id = opened.unwrap().into_inner().session_id;
    let frames = (1..=WAITS_PER_SESSION).map(move |request| {
        let take = TakeJobsRequest {
            queue: queue.clone(),
            session_id,
            number: Some(RequestNumber {
                request,
                ..RequestNumber::default()
            }),
            ..TakeJobsRequest::default()
        };
        let call = Call {
            tag: request,
            request: Some(call::Request::Method(MethodCall {
                name: "Queue/Take".to_owned(),
                request: take.encode_to_vec().into(),
            })),
        };
        ClientFrame { calls: vec![call] }
    });
    let frames = tokio_stream::iter(frames).chain(tokio_stream::pending());
    let replies = ChannelClient::new(channel).connect(frames).await;
    replies.unwrap().into_inner()
}

/// Starts calls that wait for jobs, each on a stream of its own, and returns once one is rejected.
/// The others end on drop.
pub async fn wait_until_rejected(port: u16, calls: u64) -> (Status, impl Sized) {
    let channel = connect(port);
    let mut open = JoinSet::new();
    for number in 0..calls {
        let mut queues = QueueClient::new(channel.clone());
        let take = TakeJobsRequest {
            queue: format!("idle-{}", number % 16),
            wait_ms: Some(60_000),
            timeout_ms: 600_000,
            ..TakeJobsRequest::default()
        };
        open.spawn(async move { queues.take(take).await });
    }
    (open.join_next().await.unwrap().unwrap().unwrap_err(), open)
}
