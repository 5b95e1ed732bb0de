//! Tests that no call runs on a server before 0.1.7.

use std::time::Duration;

use conclave_client::{Client, Error, SessionOptions};
use conclave_testkit::free_ports;
use tokio::time::timeout;

use crate::fake::Servers;

/// A timeout that only a hang exceeds.
const LONG: Duration = Duration::from_secs(20);

/// Makes a call of its own, outside the shared stream. A server that runs it says `NotHeld`.
async fn call_alone(client: &Client) -> Error {
    let released = client.force_release("free", "test", None).await;
    released.unwrap_err()
}

fn assert_too_old(error: &Error, address: &str) {
    let expected = format!(
        "UPGRADE_UNFINISHED: {address}: the server is too old for this client, which needs 0.1.7 or \
         later; upgrade the servers"
    );
    assert_eq!(error.to_string(), expected);
    assert!(!error.is_retryable() && !error.may_have_applied());
}

#[tokio::test]
async fn an_old_server_runs_no_call_and_is_named_even_if_another_is_down() {
    let mut servers = Servers::start(1).await;
    servers.replace_with_old(0).await;
    let old = servers.addresses().remove(0);
    let down = format!("127.0.0.1:{}", free_ports(1)[0]);
    for endpoints in [vec![&old], vec![&old, &down]] {
        let client = || Client::connect(&endpoints).unwrap();
        let errors = tokio::join!(
            async { client().lock("a").await.unwrap_err() },
            async { call_alone(&client()).await },
            async { client().observe("a").next().await.unwrap_err() },
        );
        for error in <[Error; 3]>::from(errors) {
            assert_too_old(&error, &old);
        }
        assert!(client().status().await[0].is_too_old());
    }
    assert_eq!(servers.state().old_calls, 0);
}

#[tokio::test]
async fn an_old_server_is_passed_over() {
    let mut servers = Servers::start(2).await;
    servers.replace_with_old(0).await;
    servers.lead(1);
    let client = || Client::connect(servers.addresses()).unwrap();
    let _guard = client().lock("a").await.unwrap();
    assert!(matches!(call_alone(&client()).await, Error::NotHeld));
    assert!(!client().status().await[1].is_too_old());
    assert_eq!(servers.state().old_calls, 0);
}

#[tokio::test]
async fn a_new_connection_to_the_same_address_is_checked_again() {
    // A session's streams keep the first connection open beside the second.
    for has_session in [false, true] {
        let mut servers = Servers::start(1).await;
        let client = Client::connect(servers.addresses()).unwrap();
        if has_session {
            client.shared_session().await.unwrap();
        }
        assert!(matches!(call_alone(&client).await, Error::NotHeld));
        servers.replace_with_old(0).await;
        let refusal = async {
            loop {
                if let error @ Error::Server { .. } = call_alone(&client).await {
                    return error;
                }
            }
        };
        let refusal = timeout(LONG, refusal).await.unwrap();
        assert_too_old(&refusal, &servers.addresses()[0]);
        assert_eq!(servers.state().old_calls, 0);
    }
}

#[tokio::test]
async fn the_version_is_asked_for_only_once_and_only_without_a_session() {
    for (has_session, statuses) in [(true, 0), (false, 1)] {
        let servers = Servers::start(1).await;
        let client = Client::connect(servers.addresses()).unwrap();
        if has_session {
            let session = client.session(SessionOptions::default()).await.unwrap();
            session.lock("a").await.unwrap().release().await.unwrap();
        }
        for _ in 0..3 {
            assert!(matches!(call_alone(&client).await, Error::NotHeld));
        }
        assert_eq!(servers.state().statuses, statuses);
    }
}
