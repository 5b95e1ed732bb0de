//! Which tokens a member accepts, and what it says of the others.

use std::{fs, time::Duration};

use conclave_client::{Error, SessionOptions};
use conclave_harness::{Cluster, Directory};
use conclave_testkit::{eventually, soon};
use futures_util::future::join_all;
use jsonwebtoken::Algorithm;
use serde_json::json;

use super::{LOGIN_OVER, accepted, client, root, routes, run_with, start};
use crate::{
    security::calls::{Member, rejections},
    support::{
        cli::ok,
        issuer::{AUDIENCE, Issuer, Key, changed, in_seconds, unsigned},
    },
};

/// A member that trusts two issuers.
struct Setup {
    cluster: Cluster,
    member: Member,
    k8s: Issuer,
    /// Its users are named by `email`.
    people: Issuer,
    /// Has the same CA as the others, but is not among the member's issuers.
    stranger: Issuer,
    /// Further keys that `k8s` lists.
    rsa: Key,
    others: [Key; 2],
    symmetric: Key,
    for_encryption: Key,
}

impl Setup {
    async fn start() -> Setup {
        let directory = Directory::new("issuers-tokens");
        let k8s = Issuer::start(directory.path()).await;
        let people = Issuer::start(directory.path()).await;
        let stranger = Issuer::start(directory.path()).await;
        let rsa = Key::generate("rsa", Algorithm::RS256);
        let p384 = Key::generate("p384", Algorithm::ES384);
        let ed25519 = Key::generate("ed25519", Algorithm::EdDSA);
        let symmetric = Key::secret("symmetric", &[7; 32]);
        let mut for_encryption = Key::new("encryption");
        for_encryption.public["use"] = json!("enc");
        k8s.list(&[&symmetric, &for_encryption, &k8s.key, &rsa, &p384, &ed25519]);
        let flags = [
            k8s.setting("k8s"),
            people.setting("people") + ",claim=email",
        ];
        let flags = flags.map(|setting| format!("--auth-issuers={setting}"));
        let users = ["k8s:web", "k8s:leaver", "people:ann@example.com"];
        let cluster = start(directory, &users, move |command| {
            command.args(&flags);
        });
        let cluster = cluster.await;
        let member = Member::connect(&cluster, 0).await;
        accepted(&member, &k8s.token("web")).await;
        Setup {
            cluster,
            member,
            k8s,
            people,
            stranger,
            rsa,
            others: [p384, ed25519],
            symmetric,
            for_encryption,
        }
    }

    async fn rejects(&self, token: &str, cause: &str) {
        self.member.rejects(token, LOGIN_OVER, cause).await;
        let signature = token.rsplit('.').next().unwrap();
        assert!(signature.is_empty() || !self.cluster.log(0).contains(signature));
    }
}

/// One test, since its parts can share a member. Those that wait run at the same time.
#[tokio::test]
async fn only_a_valid_token_of_a_declared_user_gets_in() {
    let setup = Setup::start().await;
    valid_tokens_are_accepted(&setup).await;
    wrong_claims_are_named(&setup).await;
    the_user_must_exist_without_a_password(&setup).await;
    tokio::join!(
        forged_tokens_are_rejected(&setup),
        deleting_a_user_ends_its_locks(&setup),
        routes::check(&setup.cluster, &setup.k8s, &setup.stranger),
    );
    assert_eq!(setup.stranger.connections(), 0);
    assert!(!setup.cluster.log(0).contains("more than once"));
}

async fn valid_tokens_are_accepted(setup: &Setup) {
    let Setup { k8s, people, .. } = setup;
    let email = json!({ "email": "ann@example.com", "email_verified": true });
    let mut tokens = vec![
        k8s.token_with("web", &json!({ "aud": ["vault", AUDIENCE] })),
        k8s.token_with("web", &json!({ "nbf": in_seconds(50) })),
        people.token_with("1234", &email),
    ];
    let rsa = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
    let rsa = rsa.map(|algorithm| setup.rsa.with_header(&json!({ "alg": algorithm })));
    let keys = rsa.iter().chain(&setup.others);
    tokens.extend(keys.map(|key| key.sign(&k8s.claims("web"))));
    for token in tokens {
        assert_eq!(setup.member.try_token(&token).await, Ok(()), "{token}");
    }
}

async fn wrong_claims_are_named(setup: &Setup) {
    let before = rejections(&setup.cluster, "token").await;
    let cases = [
        (json!({ "aud": "vault" }), "audience"),
        (json!({ "aud": format!("{AUDIENCE}2") }), "audience"),
        (json!({ "aud": [] }), "audience"),
        (json!({ "aud": null }), "aud"),
        (json!({ "iss": setup.stranger.url }), "trusts no issuer"),
        (json!({ "iss": format!("{}/", setup.k8s.url) }), "issuer"),
        (json!({ "iss": null }), "iss"),
        (json!({ "exp": in_seconds(-1) }), "expired"),
        (json!({ "exp": "never" }), "exp"),
        (json!({ "exp": null }), "exp"),
        (json!({ "nbf": in_seconds(600) }), "valid only"),
        (json!({ "sub": ["web"] }), "sub"),
        (json!({ "sub": null }), "sub"),
    ];
    for (changes, cause) in &cases {
        let token = setup.k8s.token_with("web", changes);
        setup.rejects(&token, cause).await;
    }
    let counted = rejections(&setup.cluster, "token").await - before;
    assert_eq!(counted, cases.len() as u64);
    for verified in [json!(false), json!("false"), json!(null)] {
        let changes = json!({ "email": "ann@example.com", "email_verified": verified });
        let token = setup.people.token_with("1234", &changes);
        setup.rejects(&token, "verified").await;
    }

    let expired = json!({ "exp": in_seconds(-40) });
    let expired = setup.k8s.token_with("web", &expired);
    for (line, text) in [
        ("status", "expired"),
        ("lock a", "expired"),
        ("kv get a", "`conclave status`"),
    ] {
        let ended = run_with(&setup.cluster, &expired, line).await;
        assert_eq!(ended.code, 1, "{line}: {ended:?}");
        assert!(ended.error_message().contains(text), "{line}: {ended:?}");
    }
}

async fn the_user_must_exist_without_a_password(setup: &Setup) {
    let Setup { k8s, member, .. } = setup;
    setup.rejects(&k8s.token("db"), "no user k8s:db").await;
    let root_claims = json!({ "username": "root", "revision": u64::MAX });
    let token = k8s.token_with("root", &root_claims);
    setup.rejects(&token, "no user k8s:root").await;
    let token = k8s.token("people:ann@example.com");
    setup.rejects(&token, "no user k8s:people:ann").await;

    let users = root(&setup.cluster).users();
    let token = k8s.token("db");
    // Unlike a user that is added without a password, this one can get one later.
    let file = setup.cluster.directory().join("users.yaml");
    fs::write(&file, "users: {'k8s:db': {}}").unwrap();
    let apply = format!("auth apply {} --keep-others --user=root:pw", file.display());
    ok(&setup.cluster, &apply).await;
    member.try_token(&token).await.unwrap();
    // By now, the member remembers the token.
    users.change_password("k8s:db", "pw").await.unwrap();
    eventually("a rejection", async || member.try_token(&token).await.err()).await;
    setup.rejects(&token, "has a password").await;
}

async fn forged_tokens_are_rejected(setup: &Setup) {
    let claims = setup.k8s.claims("web");
    let none = unsigned(&json!({ "alg": "none", "kid": "first" }), &claims) + ".";
    setup.rejects(&none, "none").await;
    let public_key = setup.rsa.public.to_string();
    for key in [&Key::secret("rsa", public_key.as_bytes()), &setup.symmetric] {
        setup.rejects(&key.sign(&claims), "HS256").await;
    }
    // The keys of all issuers have the same ID. Whether a user exists stays a secret.
    for subject in ["web", "nobody"] {
        let token = setup.people.key.sign(&setup.k8s.claims(subject));
        setup.rejects(&token, "sign").await;
    }
    let token = setup.k8s.token("db");
    let (_, signature) = token.rsplit_once('.').unwrap();
    let header = json!({ "alg": "ES256", "kid": "first" });
    let edited = format!("{}.{signature}", unsigned(&header, &claims));
    setup.rejects(&edited, "sign").await;

    let own = Key::new("own");
    setup.stranger.list(&[&own]);
    let url = format!("{}/keys", setup.stranger.url);
    let pointers = json!({ "jku": url, "x5u": url, "jwk": own.public });
    let tokens = [
        own.with_header(&pointers).sign(&claims),
        setup.for_encryption.sign(&claims),
        setup
            .rsa
            .with_header(&json!({ "kid": "first" }))
            .sign(&claims),
        own.sign(&changed(claims, &json!({ "iss": setup.stranger.url }))),
    ];
    // Together, since each may wait for a fetch.
    let rejected = tokens.iter().map(|token| setup.rejects(token, ""));
    join_all(rejected).await;
}

async fn deleting_a_user_ends_its_locks(setup: &Setup) {
    let Setup { cluster, k8s, .. } = setup;
    let token = k8s.token("leaver");
    let line = "lock cli --ttl 3s -- sh -c".split(' ');
    let login = ["--auth-jwt-token", &token].into_iter();
    let command = cluster.begin(login.chain(line).chain(["echo held; sleep 60"]));
    command.printed("held").await;
    let options = SessionOptions {
        ttl: Duration::from_secs(3),
        ..SessionOptions::default()
    };
    let client = client(&cluster.endpoints(), &token);
    let session = client.session(options).await.unwrap();
    let held = session.lock("rust").run(async |_| {
        root(cluster).users().delete("k8s:leaver").await.unwrap();
        std::future::pending::<()>().await;
    });
    let Err(Error::LockLost { message, .. }) = soon(held).await else {
        panic!("the lock was not lost");
    };
    assert!(message.contains("no user k8s:leaver"), "{message}");
    let ended = command.ended().await;
    assert_eq!(ended.code, 75, "{ended:?}");
    assert!(ended.stderr.contains("no user k8s:leaver"), "{ended:?}");
}
