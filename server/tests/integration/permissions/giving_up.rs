//! Tests of what a session can still do with its locks and jobs after a permission is revoked.

use serde_json::{Value, json};
use tonic::Code;

use super::{
    Caller,
    cluster::{Teams, bytes},
};

/// Opens a session with a secret, and returns the fields that name the lock `a` in it.
async fn contender(caller: &Caller, secret: &str) -> Value {
    let open = json!({"ttl_ms": 600_000, "secret": bytes(format!("{secret:16}"))});
    let session = caller.ok("Session/Open", open).await["session_id"].take();
    json!({"name": "a", "session_id": session})
}

fn with(base: &Value, more: &Value) -> Value {
    let fields = [base, more].into_iter().filter_map(Value::as_object);
    Value::Object(
        fields
            .flatten()
            .map(|(name, it)| (name.clone(), it.clone()))
            .collect(),
    )
}

async fn revoke(root: &Caller) {
    root.ok("Auth/UserRevokeRole", json!({"name": "a", "role": "a"}))
        .await;
}

async fn assert_denied(caller: &Caller, call: &str, request: Value) {
    let status = caller.ask(call, request.clone()).await.unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied, "{call} {request}");
}

#[tokio::test]
async fn a_session_releases_cancels_and_resigns_only_its_own_places() {
    let teams = Teams::start().await;
    let [root, a, b] = teams.enable().await;
    let (own, foreign) = (contender(&a, "a").await, contender(&b, "b").await);
    let token = a.ok("Lock/Acquire", own.clone()).await["token"].take();
    let release = with(&own, &json!({"token": token}));
    let cancel = with(&own, &json!({"name": "a-cancelled"}));
    a.ok(
        "Lock/Acquire",
        with(&cancel, &json!({"number": {"request": 1}})),
    )
    .await;
    let cancel = with(&cancel, &json!({"request": 1}));
    let campaign = with(&own, &json!({"name": "a-election"}));
    let term = a.ok("Election/Campaign", campaign.clone()).await["term"].take();
    let resign = with(&campaign, &json!({"term": term}));
    revoke(&root).await;

    assert_denied(&b, "Lock/Release", release.clone()).await;
    assert_denied(&b, "Lock/Release", with(&release, &foreign)).await;
    assert_denied(
        &b,
        "Lock/Cancel",
        with(&cancel, &json!({"session_id": foreign["session_id"]})),
    )
    .await;
    assert_denied(&a, "Lock/Release", with(&own, &json!({"token": term}))).await;
    assert_denied(&a, "Lock/Downgrade", release.clone()).await;
    assert_denied(&a, "Election/Proclaim", resign.clone()).await;

    a.ok("Lock/Release", release).await;
    a.ok("Lock/Cancel", cancel).await;
    a.ok("Election/Resign", resign).await;
    let all = json!({"key": bytes("a"), "range_end": bytes("b"), "count_only": true});
    assert_eq!(root.ok("KV/Range", all).await["count"], 0);
}

#[tokio::test]
async fn a_session_drains_and_removes_only_its_own_member_of_slots() {
    let teams = Teams::start().await;
    let [root, a, b] = teams.enable().await;
    let own = contender(&a, "a").await;
    a.ok("Slots/Join", with(&own, &json!({"count": 2}))).await;
    revoke(&root).await;

    assert_denied(&b, "Slots/Leave", own.clone()).await;
    a.ok("Slots/Leave", with(&own, &json!({"drain": true})))
        .await;
    a.ok("Slots/Leave", own).await;
    assert_eq!(root.ok("Slots/List", json!({})).await["slots"], json!([]));
}

#[tokio::test]
async fn a_session_releases_the_rest_of_a_lost_set() {
    let teams = Teams::start().await;
    let [root, a, _] = teams.enable().await;
    let own = contender(&a, "a").await;
    let set = json!({"session_id": own["session_id"], "locks": [{"name": "a"}, {"name": "a2"}]});
    let token = a.ok("Lock/AcquireSet", set).await["token"].take();
    revoke(&root).await;
    root.ok("Lock/ForceRelease", json!({"name": "a", "reason": "test"}))
        .await;

    a.ok("Lock/Release", with(&own, &json!({"token": token})))
        .await;
    let other = contender(&root, "root").await;
    root.ok(
        "Lock/Acquire",
        with(&other, &json!({"name": "a2", "wait_ms": 0})),
    )
    .await;
}

#[tokio::test]
async fn a_session_ends_its_own_claims_but_does_not_extend_them_or_enqueue() {
    let teams = Teams::start().await;
    let [root, a, b] = teams.enable().await;
    let own = json!({"session_id": contender(&a, "a").await["session_id"]});
    let foreign = json!({"session_id": contender(&b, "b").await["session_id"]});
    a.ok(
        "Queue/Put",
        json!({"jobs": [{"queue": "a"}, {"queue": "a"}, {"queue": "a"}]}),
    )
    .await;
    let taken = a
        .ok("Queue/Take", with(&own, &json!({"queue": "a", "max": 3})))
        .await;
    let [first, second] = [0, 1].map(
        |at| json!({"number": taken["jobs"][at]["number"], "token": taken["jobs"][at]["token"]}),
    );
    revoke(&root).await;

    let stale = json!({"number": taken["jobs"][2]["number"], "token": taken["jobs"][2]["token"]});
    root.ok("Queue/Finish", json!({"releases": [stale]})).await;
    let ack = json!({"acks": [first]});
    assert_denied(&b, "Queue/Finish", with(&ack, &foreign)).await;
    assert_denied(&a, "Queue/Finish", ack.clone()).await;
    for more in [
        json!({"acks": [first], "jobs": [{"queue": "a"}]}),
        json!({"extensions": [{"claim": first, "timeout_ms": 60_000}]}),
    ] {
        assert_denied(&a, "Queue/Finish", with(&own, &more)).await;
    }

    a.ok(
        "Queue/Finish",
        with(&own, &json!({"acks": [first], "releases": [stale, second]})),
    )
    .await;
    let queue = &root.ok("Queue/List", json!({"queue": "a"})).await["queues"][0];
    assert_eq!([&queue["ready"], &queue["claimed"]], [2, 0]);
}
