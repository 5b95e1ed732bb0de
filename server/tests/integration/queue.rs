//! Tests of job queues over gRPC.

mod groups;
mod status;

use std::time::Duration;

use bytes::Bytes;
use conclave_proto::v1::{
    self, queue_client::QueueClient, work_request::Request, work_response::Response,
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, transport::Channel};

use crate::harness::{Client, Node, TIMEOUT, get, reason};

/// Longer than a test takes.
const LONG_MS: u64 = 600_000;

/// A client that has a session and sends request IDs.
struct Worker {
    queues: QueueClient<Channel>,
    session_id: i64,
    request: u64,
}

impl Worker {
    async fn new(client: &Client) -> Self {
        Self {
            queues: client.queues(),
            session_id: client.open("worker").await,
            request: 0,
        }
    }

    fn number(&mut self) -> Option<v1::RequestNumber> {
        self.request += 1;
        Some(v1::RequestNumber {
            request: self.request,
            ..v1::RequestNumber::default()
        })
    }

    async fn put(&mut self, jobs: Vec<v1::NewJob>) -> Result<Vec<u64>, Status> {
        let request = v1::PutJobsRequest {
            session_id: self.session_id,
            number: self.number(),
            jobs,
            guard: None,
        };
        Ok(self.queues.put(request).await?.into_inner().numbers)
    }

    fn take(&mut self, queue: &str, wait_ms: u64) -> v1::TakeJobsRequest {
        v1::TakeJobsRequest {
            queue: queue.to_owned(),
            session_id: self.session_id,
            number: self.number(),
            wait_ms: Some(wait_ms),
            ..v1::TakeJobsRequest::default()
        }
    }

    async fn taken(&mut self, request: v1::TakeJobsRequest) -> Vec<v1::TakenJob> {
        let taken = timeout(TIMEOUT, self.queues.take(request));
        taken.await.unwrap().unwrap().into_inner().jobs
    }

    async fn finish(
        &mut self,
        job: &v1::TakenJob,
        next: Vec<v1::NewJob>,
    ) -> Result<v1::FinishJobsResponse, Status> {
        let request = v1::FinishJobsRequest {
            session_id: self.session_id,
            number: self.number(),
            acks: vec![claim(job)],
            jobs: next,
            ..v1::FinishJobsRequest::default()
        };
        Ok(self.queues.finish(request).await?.into_inner())
    }
}

fn claim(job: &v1::TakenJob) -> v1::JobClaim {
    v1::JobClaim {
        number: job.number,
        token: job.token,
    }
}

fn job(queue: &str, body: &'static [u8]) -> v1::NewJob {
    v1::NewJob {
        queue: queue.to_owned(),
        body: Bytes::from_static(body),
        headers: [("kind".to_owned(), "test".to_owned())].into(),
        ..v1::NewJob::default()
    }
}

/// The job as its worker receives it.
fn as_delivered(job: &v1::NewJob) -> v1::Job {
    v1::Job {
        queue: job.queue.clone(),
        body: job.body.clone(),
        headers: job.headers.clone(),
        ..v1::Job::default()
    }
}

async fn list(client: &Client) -> Vec<v1::QueueInfo> {
    let request = v1::ListQueuesRequest::default();
    let listed = client.queues().list(request).await.unwrap();
    listed.into_inner().queues
}

#[tokio::test]
async fn a_job_goes_to_a_waiting_worker_and_finishing_it_can_add_the_next_job() {
    let (_node, client) = Node::with_client().await;
    let (mut producer, mut worker) = (Worker::new(&client).await, Worker::new(&client).await);
    let wait = worker.take("fetch", LONG_MS);
    let again = wait.clone();
    let waiting = tokio::spawn(async move { (worker.taken(wait).await, worker) });
    let mut is_waiting = false;
    while !is_waiting {
        is_waiting = list(&client).await.iter().any(|it| it.waiting == 1);
    }
    let put = producer.put(vec![job("fetch", b"page")]).await.unwrap();
    let (taken, mut worker) = waiting.await.unwrap();
    assert_eq!(taken.len(), 1);
    assert_eq!((taken[0].number, taken[0].attempt), (put[0], 1));
    assert_eq!(taken[0].job, Some(as_delivered(&job("fetch", b"page"))));
    // A retry after a lost response gets the same response.
    assert_eq!(worker.taken(again.clone()).await, taken);

    let next = vec![job("parse", b"text")];
    let finished = worker.finish(&taken[0], next.clone()).await.unwrap();
    assert_eq!((finished.stale, finished.numbers.len()), (vec![], 1));
    assert_eq!(worker.taken(again).await, []);
    let rejected = worker.finish(&taken[0], next).await.unwrap_err();
    assert_eq!(reason(&rejected), "STALE_CLAIMS");
    let again = worker.finish(&taken[0], Vec::new()).await.unwrap();
    assert_eq!(again.stale, [claim(&taken[0])]);
    let queues = list(&client).await;
    let queues: Vec<_> = queues.iter().map(|it| (&it.name[..], it.ready)).collect();
    assert_eq!(queues, [("parse", 1)]);
}

#[tokio::test]
async fn a_job_that_fails_too_often_stays_dead_until_it_is_rescheduled() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let configure = v1::ConfigureQueueRequest {
        queue: "mail".to_owned(),
        settings: Some(v1::QueueSettings {
            attempts_max: Some(1),
            ..v1::QueueSettings::default()
        }),
    };
    client.queues().configure(configure).await.unwrap();
    let numbers = worker.put(vec![job("mail", b"hello")]).await.unwrap();
    let take = worker.take("mail", 0);
    let taken = worker.taken(take).await;
    let nack = v1::FinishJobsRequest {
        nacks: vec![v1::JobNack {
            claim: Some(claim(&taken[0])),
            error: "no such address".to_owned(),
            ..v1::JobNack::default()
        }],
        ..v1::FinishJobsRequest::default()
    };
    client.queues().finish(nack).await.unwrap();
    let show = v1::ShowJobsRequest {
        queue: "mail".to_owned(),
        which: v1::show_jobs_request::Which::Dead.into(),
        ..v1::ShowJobsRequest::default()
    };
    let dead = client.queues().show(show).await.unwrap().into_inner().jobs;
    assert_eq!(
        (dead[0].number, dead[0].status()),
        (numbers[0], v1::job_info::Status::Dead)
    );
    assert_eq!(
        (dead[0].attempts, &dead[0].error[..]),
        (1, "no such address")
    );
    let reschedule = v1::RescheduleJobsRequest {
        numbers: numbers.clone(),
        ..v1::RescheduleJobsRequest::default()
    };
    let rescheduled = client.queues().reschedule(reschedule).await.unwrap();
    assert_eq!(rescheduled.into_inner().numbers, numbers);
    let delete = v1::DeleteJobsRequest {
        numbers: numbers.clone(),
        dead_only: false,
    };
    let deleted = client.queues().delete(delete).await.unwrap().into_inner();
    assert_eq!(deleted.numbers, numbers);
}

#[tokio::test]
async fn a_claim_without_a_session_ends_after_its_timeout() {
    let (_node, client) = Node::with_client().await;
    let mut producer = Worker::new(&client).await;
    producer.put(vec![job("mail", b"hello")]).await.unwrap();
    let take = v1::TakeJobsRequest {
        queue: "mail".to_owned(),
        wait_ms: Some(0),
        timeout_ms: 50,
        ..v1::TakeJobsRequest::default()
    };
    let first = client.queues().take(take.clone()).await.unwrap();
    assert_eq!(first.into_inner().jobs.len(), 1);
    let mut attempt = 0;
    while attempt != 2 {
        sleep(Duration::from_millis(20)).await;
        let again = client.queues().take(take.clone()).await.unwrap();
        let jobs = again.into_inner().jobs;
        attempt = jobs.first().map_or(0, |job| job.attempt);
    }
}

#[tokio::test]
async fn a_job_taken_for_a_disconnected_client_does_not_count_as_an_attempt() {
    let (_node, client) = Node::with_client().await;
    let take = v1::TakeJobsRequest {
        queue: "mail".to_owned(),
        wait_ms: Some(TIMEOUT.as_millis() as u64),
        timeout_ms: LONG_MS,
        ..v1::TakeJobsRequest::default()
    };
    let mut producer = Worker::new(&client).await;
    let mut queues = client.queues();
    let gone = tokio::spawn({
        let take = take.clone();
        async move { queues.take(take).await }
    });
    while list(&client)
        .await
        .first()
        .is_none_or(|queue| queue.waiting == 0)
    {
        sleep(Duration::from_millis(10)).await;
    }
    gone.abort();
    producer.put(vec![job("mail", b"hello")]).await.unwrap();
    let taken = timeout(TIMEOUT, client.queues().take(take)).await;
    let taken = taken.unwrap().unwrap().into_inner().jobs;
    assert_eq!(taken[0].attempt, 1);
}

#[tokio::test]
async fn a_purge_runs_in_steps_and_keeps_claimed_jobs() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    for _ in 0..3 {
        let jobs = vec![job("mail", b"hello"); 900];
        worker.put(jobs).await.unwrap();
    }
    let take = worker.take("mail", 0);
    assert_eq!(worker.taken(take).await.len(), 1);
    let mut purge = v1::PurgeQueueRequest {
        queue: "mail".to_owned(),
        ..v1::PurgeQueueRequest::default()
    };
    let (mut deleted, mut calls) = (0, 0);
    loop {
        let purged = client.queues().purge(purge.clone()).await.unwrap();
        let purged = purged.into_inner();
        deleted += purged.deleted;
        calls += 1;
        if purged.after == purged.up_to {
            break;
        }
        (purge.after, purge.up_to) = (purged.after, purged.up_to);
    }
    assert_eq!((deleted, calls), (2_699, 3));
    let queue = &list(&client).await[0];
    assert_eq!((queue.ready, queue.claimed), (0, 1));
}

#[tokio::test]
async fn invalid_jobs_are_rejected_and_nothing_is_added() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let long = v1::NewJob {
        body: vec![0; (1 << 20) + 1].into(),
        ..job("mail", b"")
    };
    let long_key = v1::NewJob {
        key: "k".repeat(1_025),
        ..job("mail", b"")
    };
    for wrong in [job("", b""), job("_conclave/x", b""), long, long_key] {
        let jobs = vec![job("mail", b""), wrong];
        let rejected = worker.put(jobs).await.unwrap_err();
        assert_eq!(rejected.code(), Code::InvalidArgument, "{rejected}");
    }
    let many = vec![job("mail", b""); 1_001];
    assert_eq!(
        worker.put(many).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    let long = v1::TakeJobsRequest {
        queue: "mail".to_owned(),
        wait_ms: Some(60_001),
        ..v1::TakeJobsRequest::default()
    };
    let rejected = timeout(Duration::from_secs(30), worker.queues.take(long)).await;
    assert_eq!(rejected.unwrap().unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(list(&client).await, []);
}

/// A streaming worker, which has no session.
struct Streaming {
    requests: mpsc::Sender<v1::WorkRequest>,
    responses: tonic::Streaming<v1::WorkResponse>,
}

impl Streaming {
    async fn start(client: &Client, start: v1::WorkStart) -> Result<Self, Status> {
        let (requests, stream) = mpsc::channel(8);
        let request = Some(Request::Start(start));
        requests.send(v1::WorkRequest { request }).await.unwrap();
        let responses = client.queues().work(ReceiverStream::new(stream)).await?;
        Ok(Self {
            requests,
            responses: responses.into_inner(),
        })
    }

    /// Sends heartbeats for the given duration.
    async fn send_heartbeats(&self, time: Duration) {
        for _ in 0..time.as_millis() / 100 {
            let nothing = v1::WorkRequest { request: None };
            self.requests.send(nothing).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn next(&mut self) -> Response {
        let response = timeout(TIMEOUT, self.responses.message()).await;
        response.unwrap().unwrap().unwrap().response.unwrap()
    }

    async fn jobs(&mut self) -> Vec<v1::TakenJob> {
        match self.next().await {
            Response::Jobs(taken) => taken.jobs,
            other => panic!("no jobs: {other:?}"),
        }
    }

    async fn ack(&mut self, job: &v1::TakenJob, next: Vec<v1::NewJob>) -> Response {
        let finish = v1::FinishJobsRequest {
            acks: vec![claim(job)],
            jobs: next,
            ..v1::FinishJobsRequest::default()
        };
        let request = Some(Request::Finish(finish));
        let request = v1::WorkRequest { request };
        self.requests.send(request).await.unwrap();
        self.next().await
    }
}

#[tokio::test]
async fn a_worker_stream_delivers_jobs_and_extends_their_claims() {
    let (node, client) = Node::with_client().await;
    let mut producer = Worker::new(&client).await;
    let jobs = vec![job("mail", b"1"), job("mail", b"2"), job("mail", b"3")];
    producer.put(jobs).await.unwrap();
    let start = v1::WorkStart {
        queue: "mail".to_owned(),
        credit: 2,
        timeout_ms: 1_000,
        claims: Vec::new(),
    };
    let mut worker = Streaming::start(&client, start.clone()).await.unwrap();
    let first = worker.jobs().await;
    assert_eq!(first.len(), 2, "as many as it may have");
    worker.send_heartbeats(Duration::from_millis(2_000)).await;
    assert_eq!(list(&client).await[0].claimed, 2, "they are extended");
    let metrics = get(node.client(), "/metrics").1;
    let line = "conclave_queue_jobs{queue=\"mail\",status=\"claimed\"} 2\n";
    assert!(metrics.contains(line), "{metrics}");
    let finished = worker.ack(&first[0], vec![job("sent", b"1")]).await;
    assert!(matches!(finished, Response::Finished(finished) if finished.numbers.len() == 1));
    let third = worker.jobs().await;
    let rejected = worker.ack(&first[0], vec![job("sent", b"1")]).await;
    assert!(matches!(rejected, Response::Refused(why) if why.reason == "STALE_CLAIMS"));

    let take_away = v1::RescheduleJobsRequest {
        numbers: vec![first[1].number],
        claimed: true,
        delay_ms: LONG_MS,
        ..v1::RescheduleJobsRequest::default()
    };
    client.queues().reschedule(take_away).await.unwrap();
    worker.send_heartbeats(Duration::from_millis(500)).await;
    let lost = worker.next().await;
    let expected = vec![claim(&first[1])];
    assert!(matches!(lost, Response::Lost(lost) if lost.claims == expected));

    // The stream breaks, and a new stream takes over its claims.
    drop(worker);
    let start = v1::WorkStart {
        claims: vec![claim(&third[0]), claim(&first[1])],
        ..start
    };
    let mut worker = Streaming::start(&client, start.clone()).await.unwrap();
    let lost = worker.next().await;
    assert!(matches!(lost, Response::Lost(lost) if lost.claims == expected));
    worker.send_heartbeats(Duration::from_millis(1_500)).await;
    let finished = worker.ack(&third[0], Vec::new()).await;
    assert!(matches!(finished, Response::Finished(finished) if finished.stale.is_empty()));

    let no_queue = v1::WorkStart {
        queue: String::new(),
        ..start
    };
    let rejected = Streaming::start(&client, no_queue).await.err().unwrap();
    assert_eq!(rejected.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn a_worker_stream_extends_the_new_claim_of_a_job_that_comes_straight_back() {
    let (_node, client) = Node::with_client().await;
    let mut producer = Worker::new(&client).await;
    producer.put(vec![job("mail", b"1")]).await.unwrap();
    let start = v1::WorkStart {
        queue: "mail".to_owned(),
        credit: 2,
        timeout_ms: 2_000,
        claims: Vec::new(),
    };
    let mut worker = Streaming::start(&client, start).await.unwrap();
    let old = worker.jobs().await.remove(0);
    // Another call ends the claim, so the stream has the new one before it hears of the old one.
    let release = v1::FinishJobsRequest {
        releases: vec![claim(&old)],
        ..v1::FinishJobsRequest::default()
    };
    client.queues().finish(release).await.unwrap();
    let new = worker.jobs().await.remove(0);
    assert_eq!(new.number, old.number);
    worker.ack(&old, Vec::new()).await;
    worker.send_heartbeats(Duration::from_millis(3_000)).await;
    let finished = producer.finish(&new, Vec::new()).await.unwrap();
    assert_eq!(finished.stale, []);
}

#[tokio::test]
async fn jobs_of_a_broken_worker_stream_go_to_other_workers() {
    let (_node, client) = Node::with_client().await;
    let start = v1::WorkStart {
        queue: "mail".to_owned(),
        timeout_ms: 1_000,
        ..v1::WorkStart::default()
    };
    let mut producer = Worker::new(&client).await;
    producer.put(vec![job("mail", b"1")]).await.unwrap();
    let mut gone = Streaming::start(&client, start.clone()).await.unwrap();
    assert_eq!(gone.jobs().await[0].attempt, 1);
    drop(gone);
    let mut silent = Streaming::start(&client, start.clone()).await.unwrap();
    silent.send_heartbeats(Duration::from_millis(1_500)).await;
    assert_eq!(silent.jobs().await[0].attempt, 2);
    let ended = timeout(TIMEOUT, silent.responses.message()).await.unwrap();
    assert_eq!(ended.unwrap_err().code(), Code::DeadlineExceeded);
    let mut other = Streaming::start(&client, start).await.unwrap();
    // A job whose claim was lost twice has a backoff.
    other.send_heartbeats(Duration::from_millis(3_500)).await;
    assert_eq!(other.jobs().await[0].attempt, 3);
}

#[tokio::test]
async fn a_cancelled_take_stops_waiting() {
    let (_node, client) = Node::with_client().await;
    let take = v1::TakeJobsRequest {
        queue: "mail".to_owned(),
        wait_ms: Some(60_000),
        timeout_ms: LONG_MS,
        ..v1::TakeJobsRequest::default()
    };
    let mut queues = client.queues();
    let gone = tokio::spawn(async move { queues.take(take).await });
    let queues_are = async |count| {
        while list(&client).await.len() != count {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, queues_are(1)).await.unwrap();
    gone.abort();
    timeout(Duration::from_secs(30), queues_are(0))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_report_is_accepted_with_a_long_error_or_result() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let kept = v1::NewJob {
        result_kept_ms: LONG_MS,
        ..job("mail", b"x")
    };
    worker.put(vec![kept; 25]).await.unwrap();
    let take = v1::TakeJobsRequest {
        max: 25,
        ..worker.take("mail", 0)
    };
    let taken = worker.taken(take).await;
    let result = |(at, job): (usize, &v1::TakenJob)| v1::JobResult {
        claim: Some(claim(job)),
        result: vec![7; (64 << 10) + usize::from(at == 0)].into(),
        dropped: false,
    };
    let finish = v1::FinishJobsRequest {
        nacks: vec![v1::JobNack {
            claim: Some(claim(&taken[24])),
            error: format!("x{}", "é".repeat(2_000)),
            dead: true,
            ..v1::JobNack::default()
        }],
        results: taken[..24].iter().enumerate().map(result).collect(),
        ..v1::FinishJobsRequest::default()
    };
    client.queues().complete(finish).await.unwrap();
    let mut outcomes = Vec::new();
    for at in [0, 1, 23, 24] {
        let wait = v1::WaitJobRequest {
            number: taken[at].number,
            wait_ms: 0,
        };
        let it = client.queues().wait(wait).await.unwrap().into_inner();
        outcomes.push((it.result.len(), it.result_dropped, it.error.len()));
    }
    let expected = [
        (0, true, 0),
        (64 << 10, false, 0),
        (0, true, 0),
        (0, false, 1_023),
    ];
    assert_eq!(outcomes, expected);
}

#[tokio::test]
async fn pages_of_large_schedules_fit_into_a_default_grpc_message() {
    let (_node, client) = Node::with_client().await;
    for name in ["a", "b", "c", "d", "e"] {
        let schedule = v1::ScheduleJobRequest {
            name: name.to_owned(),
            job: Some(v1::NewJob {
                body: vec![0; 1 << 20].into(),
                ..job("mail", b"")
            }),
            every_ms: LONG_MS,
            ..v1::ScheduleJobRequest::default()
        };
        let next_ms = client
            .queues()
            .schedule(schedule)
            .await
            .unwrap()
            .into_inner()
            .next_ms;
        assert_eq!(next_ms, [0, 1, 2].map(|nth| next_ms[0] + nth * LONG_MS));
    }
    for (after, expected) in [("", (2, true)), ("c", (2, false))] {
        let list = v1::ListSchedulesRequest {
            after: after.to_owned(),
            limit: 0,
        };
        let page = client
            .queues()
            .list_schedules(list)
            .await
            .unwrap()
            .into_inner();
        assert_eq!((page.schedules.len(), page.more), expected);
    }
}

async fn waiting(client: &Client, count: u64) {
    let is_reached = async {
        loop {
            let list = client.queues().list(v1::ListQueuesRequest::default()).await;
            let queues = list.unwrap().into_inner().queues;
            if queues.iter().map(|it| it.waiting).sum::<u64>() == count {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, is_reached).await.unwrap();
}

#[tokio::test]
async fn a_dropped_take_gets_no_job_until_it_is_retried() {
    let (_node, client) = Node::with_client().await;
    let (mut gone, mut other) = (Worker::new(&client).await, Worker::new(&client).await);
    let (take, mut queues) = (gone.take("mail", LONG_MS), client.queues());
    tokio::select! {
        taken = queues.take(take.clone()) => panic!("{taken:?}"),
        () = waiting(&client, 1) => {}
    }
    waiting(&client, 0).await;
    let jobs = vec![job("mail", b"one"), job("mail", b"two")];
    let numbers = other.put(jobs).await.unwrap();
    let now = other.take("mail", 0);
    assert_eq!(other.taken(now).await[0].number, numbers[0]);
    assert_eq!(gone.taken(take).await[0].number, numbers[1]);
}

#[tokio::test]
async fn one_call_waits_for_any_of_several_claims_to_end() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let numbers = worker.put(vec![job("mail", b""); 3]).await.unwrap();
    let take = v1::TakeJobsRequest {
        max: 3,
        ..worker.take("mail", 0)
    };
    let claims = Vec::from_iter(worker.taken(take).await.iter().map(claim));
    let wait = async |claims: &[v1::JobClaim], wait_ms| {
        let claims = claims.to_vec();
        let request = v1::WaitClaimsRequest { claims, wait_ms };
        let response = client.queues().wait_claims(request).await;
        response.map(|it| it.into_inner().ended)
    };
    assert_eq!(wait(&claims, 10).await.unwrap(), []);
    assert_eq!(
        wait(&[], 0).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    let cancel = async {
        sleep(Duration::from_millis(200)).await;
        let numbers = vec![numbers[1]];
        worker
            .queues
            .cancel(v1::DeleteJobsRequest {
                numbers,
                dead_only: false,
            })
            .await
            .unwrap();
    };
    let (ended, ()) = tokio::join!(wait(&claims, 60_000), cancel);
    let cancelled = v1::EndedClaim {
        claim: Some(claims[1]),
        state: v1::wait_claim_response::State::Cancelled.into(),
    };
    assert_eq!(ended.unwrap(), [cancelled]);
}

#[tokio::test]
async fn a_request_id_of_another_put_or_take_is_rejected() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    worker.put(vec![job("mail", b"")]).await.unwrap();
    worker.request -= 1;
    let rejected = worker.put(vec![job("mail", b""); 2]).await.unwrap_err();
    assert_eq!(rejected.code(), Code::InvalidArgument);
    let mut take = worker.take("mail", 0);
    worker.taken(take.clone()).await;
    take.queue = "other".to_owned();
    let rejected = worker.queues.take(take).await.unwrap_err();
    assert_eq!(rejected.code(), Code::InvalidArgument);
}

/// How an attempt ends.
enum End {
    WorkerLost,
    Released,
    Failed,
}

/// Takes the job of the queue `crash` in a new session. Returns `attempt`, `suspect` and
/// `last_attempt`, which a retry of the take must repeat.
async fn attempt(client: &Client, end: End) -> (u32, bool, bool) {
    let mut worker = Worker::new(client).await;
    let take = worker.take("crash", LONG_MS);
    let taken = worker.taken(take.clone()).await;
    assert_eq!(worker.taken(take).await, taken);
    let job = &taken[0];
    let mut finish = v1::FinishJobsRequest::default();
    match end {
        End::WorkerLost => {}
        End::Released => finish.releases.push(claim(job)),
        End::Failed => finish.nacks.push(v1::JobNack {
            claim: Some(claim(job)),
            error: "failed".to_owned(),
            ..v1::JobNack::default()
        }),
    }
    if finish != v1::FinishJobsRequest::default() {
        client.queues().finish(finish).await.unwrap();
    }
    let close = v1::CloseSessionRequest {
        session_id: worker.session_id,
        attachment: 0,
    };
    client.sessions().close(close).await.unwrap();
    (job.attempt, job.suspect, job.last_attempt)
}

#[tokio::test]
async fn a_job_that_lost_its_worker_is_a_suspect_from_its_third_attempt() {
    let (_node, client) = Node::with_client().await;
    let configure = v1::ConfigureQueueRequest {
        queue: "crash".to_owned(),
        settings: Some(v1::QueueSettings {
            attempts_max: Some(5),
            backoff_ms: Some(1),
            ..v1::QueueSettings::default()
        }),
    };
    client.queues().configure(configure).await.unwrap();
    let mut producer = Worker::new(&client).await;
    let numbers = producer.put(vec![job("crash", b"x")]).await.unwrap();
    assert_eq!(attempt(&client, End::WorkerLost).await, (1, false, false));
    assert_eq!(attempt(&client, End::WorkerLost).await, (2, false, false));
    assert_eq!(attempt(&client, End::Released).await, (3, true, false));
    assert_eq!(attempt(&client, End::Failed).await, (3, true, false));
    assert_eq!(attempt(&client, End::WorkerLost).await, (4, false, false));
    assert_eq!(attempt(&client, End::WorkerLost).await, (5, true, true));

    let redrive = v1::RescheduleJobsRequest {
        numbers,
        dead_only: true,
        ..v1::RescheduleJobsRequest::default()
    };
    client.queues().reschedule(redrive).await.unwrap();
    assert_eq!(attempt(&client, End::Failed).await, (1, false, false));
}

#[tokio::test]
async fn a_worker_stream_stays_within_the_limit_of_its_suspects_even_after_it_resumes() {
    let (_node, client) = Node::with_client().await;
    let mut producer = Worker::new(&client).await;
    producer.put(vec![job("crash", b"x"); 4]).await.unwrap();
    for _ in 0..2 {
        let mut crashing = Worker::new(&client).await;
        let take = crashing.take("crash", 0);
        crashing.taken(v1::TakeJobsRequest { max: 4, ..take }).await;
        let close = v1::CloseSessionRequest {
            session_id: crashing.session_id,
            attachment: 0,
        };
        client.sessions().close(close).await.unwrap();
    }
    let is_due = async || {
        let listed = client.queues().list(v1::ListQueuesRequest::default()).await;
        listed.unwrap().into_inner().queues[0].suspects == 4
    };
    let due = async {
        while !is_due().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(60), due).await.unwrap();

    let mut start = v1::WorkStart {
        queue: "crash".to_owned(),
        credit: 9,
        timeout_ms: LONG_MS,
        claims: Vec::new(),
    };
    let mut worker = Streaming::start(&client, start.clone()).await.unwrap();
    let first = worker.jobs().await;
    assert!(first.len() == 2 && first[0].suspect_limit == 2);
    waiting(&client, 1).await;
    drop(worker);
    waiting(&client, 0).await;
    start.claims.extend(first.iter().map(claim));
    let mut worker = Streaming::start(&client, start).await.unwrap();
    let other = producer.put(vec![job("crash", b"y")]).await.unwrap();
    assert_eq!(worker.jobs().await[0].number, other[0]);
    worker.ack(&first[0], Vec::new()).await;
    let next = worker.jobs().await;
    assert!(next.len() == 1 && next[0].suspect);
}

#[tokio::test]
async fn a_first_loss_makes_a_suspect_of_a_job_with_one_attempt_left() {
    let (_node, client) = Node::with_client().await;
    let mut producer = Worker::new(&client).await;
    let limited = |attempts_max| v1::NewJob {
        attempts_max,
        ..job("crash", b"x")
    };
    for (end, is_suspect) in [(End::WorkerLost, true), (End::Failed, false)] {
        producer.put(vec![limited(2)]).await.unwrap();
        assert_eq!(attempt(&client, end).await, (1, false, false));
        assert_eq!(attempt(&client, End::Failed).await, (2, is_suspect, true));
    }

    let numbers = producer.put(vec![limited(1)]).await.unwrap();
    assert_eq!(attempt(&client, End::WorkerLost).await, (1, false, true));
    let redrive = v1::RescheduleJobsRequest {
        numbers,
        ..v1::RescheduleJobsRequest::default()
    };
    client.queues().reschedule(redrive).await.unwrap();
    assert_eq!(attempt(&client, End::Failed).await, (1, false, true));
}
