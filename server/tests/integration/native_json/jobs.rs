//! Tests of changes by filter, and of the claims in renewals.

use serde_json::{Value, json};

use super::Api;

const CANCEL: &str = "/v1/queue/cancel_matching";
const REDRIVE: &str = "/v1/queue/redrive_matching";

impl Api {
    fn put(&self, count: usize, job: &Value) {
        self.ok("/v1/queue/put", &json!({"jobs": vec![job; count]}));
    }

    /// The claims of the next jobs of the queue `q`.
    fn take(&self, session: &Value, max: usize) -> Vec<Value> {
        let take = json!({"queue": "q", "session_id": session, "max": max, "wait_ms": 0, "timeout_ms": 600_000});
        let taken = self.ok("/v1/queue/take", &take);
        let claim = |it: &Value| json!({"number": it["number"], "token": it["token"]});
        taken["jobs"]
            .as_array()
            .unwrap()
            .iter()
            .map(claim)
            .collect()
    }

    fn kill(&self, max: usize) {
        let nack = |claim| json!({"claim": claim, "dead": true, "error": "timeout"});
        let nacks = Vec::from_iter(self.take(&json!(0), max).into_iter().map(nack));
        self.ok("/v1/queue/finish", &json!({"nacks": nacks}));
    }

    /// The changed jobs in the order of the responses, and the last response.
    fn change(&self, path: &str, request: &Value) -> (Vec<u64>, Value) {
        let (code, mut lines) = self.lines(path, &request.to_string());
        assert_eq!(code, 200, "{lines:?}");
        lines.iter_mut().for_each(|it| *it = it["result"].take());
        let numbers = lines
            .iter()
            .flat_map(|it| it["numbers"].as_array().unwrap());
        let numbers = numbers.map(|it| it.as_str().unwrap().parse().unwrap());
        let numbers = numbers.collect();
        let last = lines.pop().unwrap();
        assert!(last["done"] == true && lines.iter().all(|it| it["done"] == false));
        (numbers, last)
    }
}

#[test]
fn a_cancel_by_filter_starts_with_the_jobs_that_others_hold_back() {
    let api = Api::start();
    for (count, group) in [(1_000, "g"), (5, "spared"), (200, "g")] {
        api.put(count, &json!({"queue": "q", "group": group}));
    }
    api.take(&api.session(), 1);
    let (numbers, last) = api.change(CANCEL, &json!({"search": {"queue": "q", "group": "g"}}));
    let expected = (201..=1_000).chain(1_006..=1_205).chain(1..=200);
    assert_eq!(numbers, Vec::from_iter(expected));
    let counts = ["examined", "total", "matched", "changed"].map(|it| &last[it]);
    assert_eq!(counts, ["1205", "1205", "1200", "1200"]);
}

#[test]
fn a_change_by_filter_keeps_to_its_limit_and_numbers_and_reports_what_it_skips() {
    let api = Api::start();
    api.put(1, &json!({"queue": "q", "key": "k"}));
    api.put(4, &json!({"queue": "q"}));
    api.kill(5);
    api.put(1, &json!({"queue": "q", "key": "k"}));
    let search = |limit: u32| json!({"queue": "q", "error": "TIMEOUT", "limit": limit});
    let (numbers, last) = api.change(REDRIVE, &json!({"search": search(2)}));
    assert_eq!(
        (numbers, &last["skipped"], &last["more"]),
        (vec![2], &json!(["1"]), &json!(true))
    );
    let (numbers, last) = api.change(CANCEL, &json!({"search": search(2), "numbers": [2, 4, 5]}));
    assert_eq!((numbers, &last["more"]), (vec![4, 5], &json!(false)));
}

#[test]
fn a_cancel_by_filter_counts_the_halts_that_it_lifts() {
    let api = Api::start();
    let halting = json!({"queue": "q", "ordering": {"halt_on_dead": true}});
    api.ok("/v1/queue/set_policy", &halting);
    api.put(2, &json!({"queue": "q", "group": "g"}));
    api.put(1, &json!({"queue": "q"}));
    api.kill(2);
    let (numbers, last) = api.change(
        CANCEL,
        &json!({"search": {"queue": "q", "dead_only": true}}),
    );
    assert_eq!((numbers, &last["lifted_halts"]), (vec![1, 3], &json!("1")));
}

#[test]
fn a_change_by_filter_needs_a_condition() {
    let api = Api::start();
    for path in [CANCEL, REDRIVE] {
        for body in [
            r#"{"search": {"queue": "q"}}"#,
            r#"{"search": {"queue": "q", "body": "", "limit": 1}}"#,
        ] {
            assert_eq!(api.fails(path, body), "400 INVALID_ARGUMENT false");
        }
    }
}

#[test]
fn a_renewal_lists_the_claims_once_another_party_has_ended_one() {
    let mut api = Api::start();
    api.headers = "conclave-renewal-events: 1\r\n".to_owned();
    let session = api.session();
    let news = || api.ok("/v1/session/renew", &json!({"session_id": session}))["attached"].take();
    api.put(3, &json!({"queue": "q"}));
    let claims = api.take(&session, 3);
    api.ok(
        "/v1/queue/finish",
        &json!({"session_id": session, "acks": [claims[0]]}),
    );
    assert!(news().is_null());
    api.ok(
        "/v1/queue/cancel",
        &json!({"numbers": [claims[1]["number"]]}),
    );
    assert_eq!(news()["claims"], json!([claims[2]]));
}

#[test]
fn a_rate_without_a_period_is_per_second_whatever_period_came_before() {
    let api = Api::start();
    for rate in [
        json!({"rate_max": 1, "rate_period_ms": 100}),
        json!({"rate_max": 5}),
    ] {
        api.ok(
            "/v1/queue/set_policy",
            &json!({"queue": "q", "policy": rate, "group_rate": rate}),
        );
        api.ok(
            "/v1/queue/configure_group",
            &json!({"queue": "q", "group": "g", "rate": rate}),
        );
    }
    let queue = &api.ok("/v1/queue/list", &json!({"queue": "q"}))["queues"][0];
    let group = &api.ok("/v1/queue/list_groups", &json!({"queue": "q"}))["groups"][0];
    for rate in [&queue["policy"], &queue["group_rate"], &group["rate"]] {
        assert_eq!(
            (&rate["rate_max"], &rate["rate_period_ms"]),
            (&json!(5), &json!("1000"))
        );
    }
}

#[test]
fn a_time_that_was_meant_as_something_else_is_rejected() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let api = Api::start();
    api.put(1, &json!({"queue": "q", "due_ms": NOW_MS}));
    // As the relay of 0.1.7 does.
    api.put(1, &json!({"queue": "q", "delay_ms": 3_153_600_000_000_u64}));
    for (field, value) in [
        ("delay_ms", NOW_MS),
        ("due_ms", NOW_MS / 1_000),
        ("due_ms", NOW_MS * 1_000),
    ] {
        let put = json!({"jobs": [{"queue": "q", field: value}]});
        let reschedule = json!({"numbers": [1], field: value});
        for (path, request) in [("/v1/queue/put", put), ("/v1/queue/reschedule", reschedule)] {
            assert_eq!(
                api.fails(path, &request.to_string()),
                "400 INVALID_ARGUMENT false"
            );
        }
    }
}

#[test]
fn a_wait_says_whether_a_result_was_never_kept() {
    let api = Api::start();
    api.put(
        1,
        &json!({"queue": "q", "key": "k", "key_kept_ms": 600_000}),
    );
    api.put(1, &json!({"queue": "q", "result_kept_ms": 600_000}));
    api.ok("/v1/queue/finish", &json!({"acks": api.take(&json!(0), 2)}));
    for (number, is_lost) in [(1, true), (2, false)] {
        let end = api.ok("/v1/queue/wait", &json!({"number": number}));
        let found = ["outcome", "result_not_kept", "result_dropped"].map(|it| end[it].clone());
        assert_eq!(found, [json!("DONE"), json!(is_lost), json!(false)]);
    }
}
