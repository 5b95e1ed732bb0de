//! Tests of which passwords are accepted, and what happens to open calls when a login ends.

use std::{fs, time::Duration};

use futures_util::future::join_all;
use jsonwebtoken::{EncodingKey, Header, encode, get_current_timestamp};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::{
    Caller,
    cluster::{OpenCall, Teams, bytes},
};
use crate::harness::TIMEOUT;

const KEY: &[u8] = b"a secret that two services share";

async fn logs_in(caller: &Caller, name: &str, password: &str) -> bool {
    caller
        .ask(
            "Auth/Authenticate",
            json!({"name": name, "password": password}),
        )
        .await
        .is_ok()
}

#[tokio::test]
async fn the_empty_password_never_logs_in() {
    let teams = Teams::start().await;
    let [root, ..] = teams.enable().await;
    let hash = |password| bytes(bcrypt::hash(password, 4).unwrap());
    // The hash of the empty password is what earlier releases have stored.
    for given in [String::new(), hash(""), hash("new"), bytes("no hash")] {
        let name = format!("user{given}");
        for call in ["Auth/UserAdd", "Auth/UserChangePassword"] {
            root.ok(call, json!({"name": name, "hashedPassword": given}))
                .await;
            for password in ["", "\0", &("\0".repeat(72) + "x"), "!", "later"] {
                assert!(
                    !logs_in(&teams.nobody, &name, password).await,
                    "{call} {password:?}"
                );
            }
            root.ok(
                "Auth/UserChangePassword",
                json!({"name": name, "password": "later"}),
            )
            .await;
            assert!(logs_in(&teams.nobody, &name, "later").await);
        }
    }
    for (call, name) in [("Auth/UserAdd", "c"), ("Auth/UserChangePassword", "a")] {
        root.ok(call, json!({"name": name, "hashedPassword": hash("new")}))
            .await;
        assert!(logs_in(&teams.nobody, name, "new").await);
    }
}

async fn with_jwt() -> Teams {
    Teams::with(|directory, options| {
        let key = directory.join("key");
        fs::write(&key, KEY).unwrap();
        options.auth_token = format!("jwt,sign-method=HS256,priv-key={}", key.display());
    })
    .await
}

/// The user `a`, with a JWT that expires after `seconds`.
fn expiring(teams: &Teams, seconds: u64) -> Caller {
    let claims = json!({"username": "a", "exp": get_current_timestamp() + seconds});
    let token = encode(
        &Header::default(),
        &claims,
        &EncodingKey::from_secret(KEY).unwrap(),
    );
    Caller {
        client: teams.nobody.client.clone(),
        token: token.unwrap().parse().ok(),
        session: 0,
    }
}

async fn until(caller: &Caller, call: &str, request: Value, pointer: &str, expected: Option<u64>) {
    let wait = async {
        while caller
            .ok(call, request.clone())
            .await
            .pointer(pointer)
            .and_then(Value::as_u64)
            != expected
        {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect(call);
}

/// Opens one stream of each kind, paired with a request to send if it only responds to requests.
async fn open_streams(
    user: &Caller,
    holder: &Value,
    waiter: &Value,
) -> Vec<(&'static str, OpenCall, Option<Value>)> {
    let mut streams = Vec::new();
    for (call, request, repeats) in [
        (
            "Watch/Watch",
            json!({"create_request": {"key": bytes("a")}}),
            false,
        ),
        ("Election/Observe", json!({"name": "a1"}), false),
        (
            "v3electionpb.Election/Observe",
            json!({"name": bytes("a1")}),
            false,
        ),
        ("Session/Watch", json!({"session_id": holder}), false),
        (
            "Queue/Work",
            json!({"start": {"queue": "a-work", "credit": 2}}),
            false,
        ),
        ("Lease/LeaseKeepAlive", json!({"ID": waiter}), true),
        ("Oracle/Stream", json!({}), true),
    ] {
        let mut stream = user.open(call, request.clone()).await.expect(call);
        stream.next().await.expect(call);
        streams.push((call, stream, repeats.then_some(request)));
    }
    streams
}

/// Makes each kind of blocking call and returns their errors.
async fn rejected_waits(user: &Caller, waiter: &Value) -> Vec<Status> {
    let number = json!({"request": 1});
    let waits = [
        (
            "Counter/Wait",
            json!({"name": "a", "session_id": waiter, "at_least": 1, "number": number}),
        ),
        (
            "Queue/Take",
            json!({"queue": "a", "wait_ms": 60_000, "timeout_ms": 60_000}),
        ),
        ("Lock/Acquire", json!({"name": "a1", "session_id": waiter})),
        (
            "Election/Campaign",
            json!({"name": "a2", "session_id": waiter}),
        ),
        (
            "v3lockpb.Lock/Lock",
            json!({"name": bytes("a3"), "lease": waiter}),
        ),
        (
            "v3electionpb.Election/Campaign",
            json!({"name": bytes("a4"), "lease": waiter}),
        ),
    ];
    let waits = waits.map(async |(call, request)| user.ask(call, request).await.expect_err(call));
    join_all(waits).await
}

/// Opens each kind of stream and blocking call as `user`, then awaits `end`, which ends the login
/// and returns root. None of the calls may deliver anything after that.
async fn nothing_outlives_the_login(
    root: &Caller,
    user: &Caller,
    end: impl Future<Output = Caller>,
) {
    let (holder, waiter) = (root.lease().await, root.lease().await);
    let locks = ["a1", "a2", "a3", "a4"];
    for name in locks {
        root.ok(
            "Election/Campaign",
            json!({"name": name, "session_id": holder}),
        )
        .await;
    }
    root.ok("Queue/Put", json!({"jobs": [{"queue": "a-work"}]}))
        .await;
    let streams = open_streams(user, &holder, &waiter).await;
    let (rejections, root) = tokio::join!(rejected_waits(user, &waiter), async {
        for name in locks {
            until(
                root,
                "Lock/List",
                json!({"name": name}),
                "/locks/0/waiters_total",
                Some(1),
            )
            .await;
        }
        let root = end.await;
        root.ok("KV/Put", json!({"key": bytes("a")})).await;
        root.ok(
            "Counter/Add",
            json!({"name": "a", "session_id": holder, "amount": 1}),
        )
        .await;
        root.ok(
            "Queue/Put",
            json!({"jobs": [{"queue": "a"}, {"queue": "a-work"}]}),
        )
        .await;
        root.ok("Lease/LeaseRevoke", json!({"ID": holder})).await;
        root
    });
    for status in rejections {
        assert!(
            matches!(status.code(), Code::Unavailable | Code::Unauthenticated),
            "{status}"
        );
    }
    for (call, mut stream, request) in streams {
        request.into_iter().for_each(|request| stream.send(request));
        let next = stream.next().await;
        assert!(
            next.as_ref().map_or(true, |it| it["canceled"] == true),
            "{call}: {next:?}"
        );
    }
    // The rejected calls have left neither a lock nor a claim behind.
    until(
        &root,
        "Lock/List",
        json!({}),
        "/locks/0/waiters_total",
        None,
    )
    .await;
    until(
        &root,
        "Queue/List",
        json!({"queue": "a"}),
        "/queues/0/ready",
        Some(1),
    )
    .await;
}

#[tokio::test]
async fn open_calls_end_when_their_jwt_expires() {
    let teams = with_jwt().await;
    let [root, ..] = teams.enable().await;
    let user = expiring(&teams, 12);
    let mut idle = user.open("Watch/Watch", json!({})).await.unwrap();
    let end = async {
        assert_eq!(idle.next().await.unwrap_err().code(), Code::Unavailable);
        Caller::log_in(&root.client, "root").await
    };
    Box::pin(nothing_outlives_the_login(&root, &user, end)).await;
    assert!(
        logs_in(&user, "a", "a").await,
        "the expired token is ignored in a login"
    );
}

#[tokio::test]
async fn open_calls_end_when_their_login_is_revoked() {
    for (call, request) in [
        (
            "Auth/UserChangePassword",
            json!({"name": "a", "password": "new"}),
        ),
        ("Auth/UserDelete", json!({"name": "a"})),
        ("Auth/AuthDisable", json!({})),
    ] {
        let teams = Teams::start().await;
        let [root, a, _] = teams.enable().await;
        let end = async {
            root.ok(call, request).await;
            root.ok("Auth/AuthEnable", json!({})).await;
            Caller::log_in(&root.client, "root").await
        };
        Box::pin(nothing_outlives_the_login(&root, &a, end)).await;
    }
}

#[tokio::test]
async fn anonymous_calls_end_when_auth_is_enabled() {
    let teams = Teams::start().await;
    let end = async {
        let [root, ..] = teams.enable().await;
        root
    };
    Box::pin(nothing_outlives_the_login(
        &teams.nobody,
        &teams.nobody,
        end,
    ))
    .await;
}

#[tokio::test]
async fn a_stream_with_a_credential_survives_enabling_auth() {
    let teams = with_jwt().await;
    let user = expiring(&teams, 600);
    let renewal = json!({"ID": user.lease().await});
    let mut stream = user
        .open("Lease/LeaseKeepAlive", renewal.clone())
        .await
        .unwrap();
    stream.next().await.unwrap();
    teams.enable().await;
    stream.send(renewal);
    assert_eq!(stream.next().await.unwrap()["TTL"], 600);
}
