//! Tests of a job's progress, and of the search for finished jobs.

use conclave_proto::v1;
use tonic::{Code, Status};

use super::{LONG_MS, Worker, claim, job};
use crate::harness::Node;

impl Worker {
    async fn start(&mut self, job: v1::NewJob) -> v1::TakenJob {
        let take = self.take(&job.queue, 0);
        self.put(vec![job]).await.unwrap();
        self.taken(take).await.remove(0)
    }

    async fn save(
        &mut self,
        job: &v1::TakenJob,
        value: &str,
    ) -> Result<v1::FinishJobsResponse, Status> {
        let request = v1::FinishJobsRequest {
            progress: vec![progress(job, value)],
            ..v1::FinishJobsRequest::default()
        };
        Ok(self.queues.finish(request).await?.into_inner())
    }

    async fn show(&mut self, number: u64, body_bytes_max: u32) -> v1::JobInfo {
        let request = v1::ShowJobsRequest {
            number,
            body_bytes_max,
            ..v1::ShowJobsRequest::default()
        };
        let shown = self.queues.show(request).await.unwrap();
        shown.into_inner().jobs.remove(0)
    }
}

fn progress(job: &v1::TakenJob, value: &str) -> v1::JobProgress {
    v1::JobProgress {
        claim: Some(claim(job)),
        value: value.to_owned(),
    }
}

fn finished() -> v1::FindJobsRequest {
    v1::FindJobsRequest {
        queue: "q".to_owned(),
        finished: true,
        ..v1::FindJobsRequest::default()
    }
}

#[tokio::test]
async fn only_short_json_from_a_valid_claim_becomes_progress() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let taken = worker.start(job("q", b"export")).await;
    assert_eq!(taken.progress.as_deref(), Some(""));
    let longest = format!("\"{}\"", "é".repeat(511));
    for value in ["null", &longest, " {\"done\": 18446744073709551616} "] {
        assert_eq!(worker.save(&taken, value).await.unwrap().stale, []);
        assert_eq!(worker.show(taken.number, 0).await.progress, value);
    }
    for value in ["", "half", "NaN", "1 2", "{", &format!("{longest} ")] {
        let rejected = worker.save(&taken, value).await.unwrap_err();
        assert_eq!(rejected.code(), Code::InvalidArgument, "{value}");
    }
    let running = worker.show(taken.number, 0).await;
    assert_eq!(running.worker, "worker");
    assert_eq!(running.enqueued_ms, taken.enqueued_ms);
    assert!(running.started_ms >= running.enqueued_ms && running.enqueued_ms > 0);
    worker.finish(&taken, Vec::new()).await.unwrap();
    assert_eq!(
        worker.save(&taken, "1").await.unwrap().stale,
        [claim(&taken)]
    );
}

#[tokio::test]
async fn a_retried_take_gets_no_progress_for_a_body_that_was_replaced() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let keyed = |body| v1::NewJob {
        key: "k".to_owned(),
        replace: true,
        ..job("q", body)
    };
    worker.put(vec![keyed(b"v1")]).await.unwrap();
    let take = worker.take("q", 0);
    let first = worker.taken(take.clone()).await.remove(0);
    worker.save(&first, "1").await.unwrap();
    assert_eq!(worker.taken(take.clone()).await[0].progress(), "1");
    worker.put(vec![keyed(b"v2")]).await.unwrap();
    worker.save(&first, "2").await.unwrap();
    let again = worker.taken(take).await.remove(0);
    assert_eq!(again.progress.as_deref(), Some(""));
    assert_eq!(again.job.unwrap().body, "v2");
}

#[tokio::test]
async fn progress_that_would_make_a_report_too_large_is_dropped() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    worker.put(vec![job("q", b""); 900]).await.unwrap();
    let take = v1::TakeJobsRequest {
        max: 900,
        ..worker.take("q", 0)
    };
    let taken = worker.taken(take).await;
    let long = "7".repeat(1_000);
    let nack = |job| v1::JobNack {
        claim: Some(claim(job)),
        error: long.clone(),
        ..v1::JobNack::default()
    };
    let request = v1::FinishJobsRequest {
        nacks: taken.iter().map(nack).collect(),
        progress: taken.iter().map(|it| progress(it, &long)).collect(),
        ..v1::FinishJobsRequest::default()
    };
    let response = worker.queues.finish(request).await.unwrap().into_inner();
    assert_eq!(response.stale, []);
    assert_eq!(response.progress_dropped.last(), Some(&claim(&taken[899])));
    assert_eq!(worker.show(taken[0].number, 0).await.progress, long);
    let last = worker.show(taken[899].number, 0).await;
    assert_eq!((last.progress, last.error), (String::new(), long));
}

#[tokio::test]
async fn the_body_of_a_single_job_is_truncated_on_request() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let jobs = vec![job("q", b"small"), job("q", &[b'x'; 100_000])];
    for (number, bytes) in worker
        .put(jobs)
        .await
        .unwrap()
        .into_iter()
        .zip([5, 100_000])
    {
        let cut = worker.show(number, 1).await;
        assert_eq!((cut.job.unwrap().body.len(), cut.body_bytes), (1, bytes));
        let whole = worker.show(number, 0).await.job.unwrap();
        assert_eq!(whole.body.len() as u64, bytes);
    }
}

#[tokio::test]
async fn a_search_of_finished_jobs_continues_at_its_cursor_and_rejects_other_conditions() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let mut newest_first = Vec::new();
    for _ in 0..3 {
        let kept = v1::NewJob {
            result_kept_ms: LONG_MS,
            ..job("q", &[b'x'; 5_000])
        };
        let taken = worker.start(kept).await;
        worker.finish(&taken, Vec::new()).await.unwrap();
        newest_first.insert(0, taken.number);
    }
    let mut request = v1::FindJobsRequest {
        body: "XX".into(),
        limit: 1,
        ..finished()
    };
    for number in newest_first {
        let step = worker.queues.find(request.clone()).await.unwrap();
        let step = step.into_inner();
        let found = &step.jobs[0];
        assert_eq!((found.number, found.body_bytes), (number, 5_000));
        assert_eq!((step.total, step.finished), (3, true));
        request.cursor = step.cursor;
    }
    assert_eq!(request.cursor, "");

    let changes: [fn(&mut v1::FindJobsRequest); 6] = [
        |it| it.error = "e".to_owned(),
        |it| it.batch = "b".to_owned(),
        |it| it.dead_only = true,
        |it| it.after = 1,
        |it| it.cursor = "next".to_owned(),
        |it| (it.finished, it.cursor) = (false, "1-1".to_owned()),
    ];
    for change in changes {
        let mut request = finished();
        change(&mut request);
        let rejected = worker.queues.find(request).await.unwrap_err();
        assert_eq!(rejected.code(), Code::InvalidArgument);
    }
    let cancel = v1::ChangeMatchingRequest {
        search: Some(request),
        numbers: Vec::new(),
    };
    let rejected = worker.queues.cancel_matching(cancel).await.unwrap_err();
    assert_eq!(rejected.code(), Code::InvalidArgument);
}
