//! Tests of transfers and slots, as far as the server adds to the state machine.

use std::thread::{self, Scope};

use serde_json::{Value, json};

use super::Api;
use crate::harness::{eventually, exchange, get};

const TRANSFER: &str = "/v1/election/transfer";

impl Api {
    fn election(&self) -> Value {
        self.ok("/v1/election/list", &json!({"name": "e"}))["elections"][0].clone()
    }

    /// Adds a candidate with this base64 value, and returns its session once it is listed.
    fn stand<'a>(&'a self, scope: &'a Scope<'a, '_>, value: &str) -> Value {
        let session = self.session();
        let number = json!({"request": 1});
        let body = json!({"name": "e", "session_id": session, "value": value, "number": number});
        // The wait outlives its call, which the harness may give up.
        let request = body.to_string();
        scope.spawn(move || self.send("/v1/election/campaign", &request));
        eventually("the candidate", || {
            self.election().to_string().contains(&format!("{value:?}"))
        });
        session
    }

    fn send(&self, path: &str, body: &str) {
        let head = format!("POST {path} HTTP/1.1\r\nHost: a\r\nConnection: close");
        let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        exchange(self.address, request.as_bytes());
    }

    /// Starts a transfer, and ignores its response.
    fn begin_transfer<'a>(&'a self, scope: &'a Scope<'a, '_>, body: &Value) {
        let request = body.to_string();
        scope.spawn(move || self.send(TRANSFER, &request));
        eventually("the transfer", || self.election()["step_down"].is_object());
    }

    fn close(&self, session: &Value) {
        self.ok("/v1/session/close", &json!({"session_id": session}));
    }
}

#[test]
fn a_transfer_can_be_retried_after_its_term_and_reports_who_leads() {
    let api = Api::start();
    thread::scope(|scope| {
        let [a, _, _] = ["YQ==", "Yg==", "Yw=="].map(|it| api.stand(scope, it));
        let term = api.election()["leader"]["term"].take();
        let to = |value| json!({"name": "e", "term": term, "to": value});
        assert_eq!(api.ok(TRANSFER, &to("YQ=="))["leader"]["term"], term);
        api.begin_transfer(scope, &to("Yw=="));
        assert_eq!(api.election()["candidates"][1]["chosen"], true);
        api.close(&a);
        assert_eq!(api.ok(TRANSFER, &to("Yw=="))["leader"]["value"], "Yw==");
        for (request, expected) in [
            (to("Yg=="), "409 TRANSFER_FAILED false"),
            (json!({"name": "e", "term": 999}), "409 NOT_HOLDER false"),
            (json!({"name": "e", "to": "eA=="}), "409 NO_SUCCESSOR false"),
            (json!({"name": "none"}), "409 NOT_TRANSFERABLE false"),
            (
                json!({"name": "e", "within_ms": u64::MAX}),
                "400 INVALID_ARGUMENT false",
            ),
        ] {
            assert_eq!(api.fails(TRANSFER, &request.to_string()), expected);
        }
        assert!(api.election()["step_down"].is_null());
    });
}

#[test]
fn a_transfer_fails_if_nobody_is_left_to_lead() {
    let api = Api::start();
    thread::scope(|scope| {
        let [a, b] = ["YQ==", "Yg=="].map(|it| api.stand(scope, it));
        let transfer = json!({"name": "e", "term": api.election()["leader"]["term"]});
        api.begin_transfer(scope, &transfer);
        api.close(&b);
        api.close(&a);
        let failure = api.fails(TRANSFER, &transfer.to_string());
        assert_eq!(failure, "409 TRANSFER_FAILED false");
    });
}

#[test]
fn a_transfer_fails_if_a_candidate_leads_that_it_did_not_choose() {
    let api = Api::start();
    thread::scope(|scope| {
        let [a, b, _] = ["YQ==", "Yg==", "Yw=="].map(|it| api.stand(scope, it));
        let transfer = json!({"name": "e", "term": api.election()["leader"]["term"]});
        api.begin_transfer(scope, &transfer);
        api.close(&b);
        api.close(&a);
        let failure = api.fails(TRANSFER, &transfer.to_string());
        assert_eq!(failure, "409 TRANSFER_FAILED false");
    });
}

#[test]
fn a_renewal_repeats_a_loss_only_to_a_client_that_asks() {
    let mut api = Api::start();
    let [holder, other] = [api.session(), api.session()];
    api.ok(
        "/v1/lock/acquire",
        &json!({"name": "l", "session_id": holder}),
    );
    api.ok(
        "/v1/lock/force_release",
        &json!({"name": "l", "reason": "stuck"}),
    );
    let news = |api: &Api, id: &Value| {
        api.ok("/v1/session/renew", &json!({"session_id": id}))["attached"].clone()
    };
    assert!(news(&api, &holder).is_null());
    api.headers = "conclave-renewal-events: 1\r\n".to_owned();
    assert_eq!(news(&api, &holder)["forced"][0]["detail"], "stuck");
    assert!(news(&api, &other).is_null());
}

#[test]
fn a_minimum_hold_is_validated_and_listed() {
    let api = Api::start();
    let with = |wait: Option<u64>, ms: u64| json!({"name": "l", "session_id": api.session(), "party": "p", "wait_ms": wait, "at_least_ms": ms});
    for bad in [with(None, 1), with(Some(1), 1), with(Some(0), 86_400_001)] {
        assert_eq!(
            api.fails("/v1/lock/acquire", &bad.to_string()),
            "400 INVALID_ARGUMENT false"
        );
    }
    api.ok("/v1/lock/acquire", &with(Some(0), 86_400_000));
    let lock = api.ok("/v1/lock/list", &json!({}))["locks"][0].take();
    assert!(lock["at_least_left_ms"].is_string() && lock["waiters"] == json!([]));
}

#[test]
fn the_metrics_count_benched_instances() {
    let api = Api::start();
    for expected in [0, 1, 1] {
        let session = api.session();
        let campaign = json!({"name": "e", "session_id": session, "priority": 1, "value": "YQ=="});
        api.ok("/v1/election/campaign", &campaign);
        let term = api.ok("/v1/election/leader", &json!({"name": "e"}))["leader"]["term"].take();
        let resign = json!({"name": "e", "session_id": session, "term": term, "failed": true});
        api.ok("/v1/election/resign", &resign);
        let line = format!("conclave_benched_instances {expected}\n");
        assert!(get(api.address, "/metrics").1.contains(&line));
    }
}

#[test]
fn the_metrics_count_slots_by_status() {
    let api = Api::start();
    let join = || json!({"name": "s", "session_id": api.session(), "count": 4});
    let has = |line: &str| get(api.address, "/metrics").1.contains(line);
    api.ok("/v1/slots/join", &join());
    eventually("grants", || has("conclave_slots{status=\"kept\"} 4\n"));
    api.ok("/v1/slots/join", &join());
    eventually("requests to step down", || {
        has("conclave_slots{status=\"stepping_down\"} 2\n")
    });
    assert!(has("conclave_slots{status=\"unowned\"} 0\n") && has("conclave_slot_members 2\n"));
}
