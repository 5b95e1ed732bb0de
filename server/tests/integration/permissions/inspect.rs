//! Tests that the views of `Inspect` are complete, and show only what the caller may read.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use conclave_core::limits::READ_STEPS_MAX;
use serde_json::{Value, json};
use tonic::Code;

use super::{
    Caller,
    cluster::{Teams, bytes},
};

async fn put(caller: &Caller, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) {
    let puts = keys
        .into_iter()
        .map(|key| json!({"request_put": {"key": bytes(key)}}));
    for puts in Vec::from_iter(puts).chunks(128) {
        caller.ok("KV/Txn", json!({"success": puts})).await;
    }
}

fn text(base64: &Value) -> String {
    let decoded = STANDARD.decode(base64.as_str().unwrap()).unwrap();
    decoded.escape_ascii().to_string()
}

/// Follows all pages. Returns the keys, and the cursors that the caller saw.
async fn pages(caller: &Caller, mut request: Value) -> (Vec<String>, Vec<String>) {
    let (mut keys, mut cursors) = (Vec::new(), Vec::new());
    loop {
        let page = caller.ok("Inspect/Keys", request.clone()).await;
        keys.extend(
            page["entries"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| text(&it["key"])),
        );
        if page["next"] == "" {
            return (keys, cursors);
        }
        cursors.push(text(&page["next"]));
        request["from"] = page["next"].clone();
    }
}

#[tokio::test]
async fn keys_are_listed_as_a_tree_within_the_callers_ranges() {
    let teams = Teams::start().await;
    let [root, a, _] = teams.enable().await;
    put(
        &root,
        [
            "a",
            "a/1",
            "a/2/x",
            "a/2/y",
            "a/3",
            "a0",
            "hidden",
            "t/hidden/x",
            "t/own",
            "t/ownx",
            "u/hidden",
        ],
    )
    .await;
    put(&root, [b"\xff/\xff", b"\xff\xff/"]).await;
    let perm = json!({"permType": "READ", "key": bytes("t/own")});
    root.ok(
        "Auth/RoleGrantPermission",
        json!({"name": "a", "perm": perm}),
    )
    .await;
    // A candidate has an internal key.
    let session = root.ok("Session/Open", json!({})).await["session_id"].take();
    root.ok(
        "Election/Campaign",
        json!({"name": "e", "session_id": session}),
    )
    .await;

    for limit in [1, 2, 0] {
        for (caller, prefix, expected) in [
            (&root, "", r"a a/ a0 e/ hidden t/ u/ \xff/ \xff\xff/"),
            (&root, "a/", "a/1 a/2/ a/3"),
            (&root, "_conclave/", "_conclave/elect/"),
            (&a, "", "a a/ a0 t/"),
            (&a, "t/", "t/own"),
            (&a, "u/", ""),
        ] {
            let (keys, cursors) =
                pages(caller, json!({"prefix": bytes(prefix), "limit": limit})).await;
            assert_eq!(keys.join(" "), expected);
            assert!(expected.contains("hidden") || !cursors.concat().contains("hidden"));
        }
    }
}

#[tokio::test]
async fn a_search_continues_past_more_keys_than_one_read_visits() {
    let teams = Teams::start().await;
    let caller = &teams.nobody;
    put(caller, (0..2 * READ_STEPS_MAX).map(|n| format!("many/{n}"))).await;
    put(caller, ["a-Needle", "z/needle-z"]).await;
    let (found, _) = pages(caller, json!({"contains": bytes("NEEDLE")})).await;
    assert_eq!(found, ["a-Needle", "z/needle-z"]);
    let (all, _) = pages(caller, json!({"flat": true})).await;
    assert_eq!(all.len(), 2 * READ_STEPS_MAX + 2);
    let long = caller
        .ask("Inspect/Keys", json!({"contains": bytes([0; 257])}))
        .await;
    assert_eq!(long.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn a_session_is_shown_only_to_its_owner_and_root() {
    let teams = Teams::start().await;
    let [root, a, b] = teams.enable().await;
    let id = a.ok("Session/Open", json!({"ttl_ms": 600_000})).await["session_id"].take();
    a.ok("Lock/Acquire", json!({"name": "a", "session_id": id}))
        .await;
    let request = json!({"session_id": id});
    for caller in [&root, &a] {
        let shown = caller.ok("Inspect/Session", request.clone()).await;
        assert_eq!(shown["grants"][0]["lock"], "a");
    }
    let hidden = b.ok("Inspect/Session", request).await;
    assert_eq!(
        [&hidden["session"], &hidden["grants"]],
        [&json!(null), &json!([])]
    );
}
