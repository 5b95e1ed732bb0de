//! Tests of the calls for groups, and of takes that name several queues.

use conclave_proto::v1;
use tonic::Code;

use super::{LONG_MS, Worker, job, list};
use crate::harness::{Node, get, reason};

fn change(group: &str) -> v1::ConfigureGroupRequest {
    v1::ConfigureGroupRequest {
        queue: "q".to_owned(),
        group: group.to_owned(),
        ..v1::ConfigureGroupRequest::default()
    }
}

fn listing(limit: u32) -> v1::ListGroupsRequest {
    v1::ListGroupsRequest {
        queue: "q".to_owned(),
        limit,
        ..v1::ListGroupsRequest::default()
    }
}

impl Worker {
    /// The names of the listed groups, whether more follow, and the total.
    async fn groups(&mut self, request: v1::ListGroupsRequest) -> (String, bool, u64) {
        let listed = self.queues.list_groups(request).await.unwrap().into_inner();
        let names = Vec::from_iter(listed.groups.into_iter().map(|group| group.name));
        (names.join(" "), listed.more, listed.total)
    }

    fn take_from(&mut self, queues: &[&str], wait_ms: u64) -> v1::TakeJobsRequest {
        v1::TakeJobsRequest {
            queues: queues.iter().map(|queue| (*queue).to_owned()).collect(),
            max: 9,
            ..self.take("", wait_ms)
        }
    }
}

#[tokio::test]
async fn a_list_covers_more_groups_than_one_step_examines() {
    let (node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let names = (0..5_000).chain([4_999, 4_999, 7, 4_500]);
    let jobs = Vec::from_iter(names.map(|name| v1::NewJob {
        group: format!("{name:04}"),
        ..job("q", b"")
    }));
    for jobs in jobs.chunks(1_000) {
        worker.put(jobs.to_vec()).await.unwrap();
    }
    for group in ["4998", "without jobs"] {
        let pause = v1::ConfigureGroupRequest {
            paused: Some(true),
            ..change(group)
        };
        worker.queues.configure_group(pause).await.unwrap();
    }
    let largest = v1::ListGroupsRequest {
        by_backlog: true,
        ..listing(4)
    };
    let expected = ("4999 0007 4500 0000".to_owned(), true, 5_001);
    assert_eq!(worker.groups(largest).await, expected);
    let last = v1::ListGroupsRequest {
        after: "4998".to_owned(),
        ..listing(2)
    };
    let expected = ("4999 without jobs".to_owned(), false, 5_001);
    assert_eq!(worker.groups(last).await, expected);
    let paused = v1::ListGroupsRequest {
        paused_only: true,
        ..listing(1)
    };
    assert_eq!(worker.groups(paused).await, ("4998".to_owned(), true, 2));
    let (_, metrics) = get(node.client(), "/metrics");
    assert!(metrics.contains("conclave_queue_paused_groups{queue=\"q\"} 2\n"));
}

#[tokio::test]
async fn an_invalid_request_about_groups_or_several_queues_changes_nothing() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let resume_for_a_time = v1::ConfigureGroupRequest {
        paused: Some(false),
        pause_ms: Some(1),
        ..change("a")
    };
    let too_slow = v1::ConfigureGroupRequest {
        rate: Some(v1::GroupRate {
            rate_period_ms: Some(u64::MAX),
            ..v1::GroupRate::default()
        }),
        ..change("a")
    };
    let long = "g".repeat(1_025);
    for request in [change(""), change(&long), resume_for_a_time, too_slow] {
        let error = worker.queues.configure_group(request).await.unwrap_err();
        assert_eq!(reason(&error), "INVALID_ARGUMENT");
    }
    let many = Vec::from_iter((0..=100).map(|at| at.to_string()));
    let many = Vec::from_iter(many.iter().map(String::as_str));
    let both = v1::TakeJobsRequest {
        queue: "a".to_owned(),
        ..worker.take_from(&["b"], LONG_MS)
    };
    let lists = [&[][..], &["a", ""], &["a", "b", "a"], &many];
    let takes = lists.map(|queues| worker.take_from(queues, LONG_MS));
    for take in takes.into_iter().chain([both]) {
        let error = worker.queues.take(take).await.unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument);
    }
    assert_eq!(list(&client).await, []);
}

#[tokio::test]
async fn a_repeated_take_from_several_queues_returns_the_same_jobs_in_the_same_order() {
    let (_node, client) = Node::with_client().await;
    let mut worker = Worker::new(&client).await;
    let put = worker
        .put(vec![job("b", b"1"), job("a", b"2")])
        .await
        .unwrap();
    let take = worker.take_from(&["a", "empty", "b"], 0);
    let taken = worker.taken(take.clone()).await;
    assert!(taken.iter().map(|job| job.number).eq([put[1], put[0]]));
    assert_eq!(worker.taken(take.clone()).await, taken);
    let other = v1::TakeJobsRequest {
        queues: vec!["a".to_owned(), "c".to_owned()],
        ..take
    };
    let error = worker.queues.take(other).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
}
