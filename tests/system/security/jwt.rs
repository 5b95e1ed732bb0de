//! Tests `--auth-token jwt` with tokens that another service has signed.

use std::{fs, process::Command};

use conclave_harness::{Cluster, Directory};
use serde_json::{Value, json};

use super::calls::Member;
use crate::support::{
    cli::ok,
    issuer::{Key, changed, in_seconds},
};

const SECRET: &[u8] = b"0123456789abcdef0123456789abcdef";

#[tokio::test]
async fn a_rejection_has_its_true_cause_and_the_signers_clock_may_be_ahead() {
    let directory = Directory::new("jwt");
    let key_file = directory.path().join("key");
    fs::write(&key_file, SECRET).unwrap();
    let flag = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={}",
        key_file.display()
    );
    let environment = move |_, command: &mut Command| {
        command.args([&flag, "--bcrypt-cost=4", "--auth-token-audience=conclave"]);
    };
    let cluster = Cluster::start_in(directory, 1, Box::new(environment));
    ok(
        &cluster,
        "auth enable --create-root --user root --password pw",
    )
    .await;
    let member = Member::connect(&cluster, 0).await;
    let claims = json!({ "username": "root", "exp": in_seconds(3_600) });
    let token = |changes: Value| Key::secret("", SECRET).sign(&changed(claims.clone(), &changes));

    member
        .try_token(&token(json!({ "nbf": in_seconds(50) })))
        .await
        .unwrap();
    for (token, cause) in [
        (token(json!({ "nbf": in_seconds(600) })), "valid only"),
        (token(json!({ "exp": in_seconds(-1) })), "expired"),
        (token(json!({ "username": null })), "username"),
        (token(json!({ "aud": "vault" })), "another audience"),
        (Key::secret("", &[7; 32]).sign(&claims), "sign"),
    ] {
        member.rejects(&token, "LOGIN_OVER", cause).await;
    }

    for audience in [json!("conclave"), json!(["vault", "conclave"])] {
        let token = token(json!({ "aud": audience }));
        member.try_token(&token).await.unwrap();
    }
}
