//! Calls the JSON API of one server.
//!
//! The test is outside the machines' network, and a process with threads cannot enter a user
//! namespace. So each call is a short `bash` on the server's machine, which copies the request to a
//! socket. That takes a quarter of the time that `curl` needs to start.
//!
//! Unlike the client library, this never retries or fails over, so a result tells what this very
//! server did. `None` and `false` mean that the call has failed or timed out.

use std::{collections::BTreeSet, net::Ipv4Addr, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};

use super::namespaces::Namespaces;

const EXCHANGE: &str = r#"exec 3<>"/dev/tcp/$0/2379" && printf %s "$1" >&3 && exec cat <&3"#;
/// In seconds.
const CALL_TIMEOUT: &str = "3";

/// A client of one server. It must not outlive the server's machine.
#[derive(Clone, Copy, Debug)]
pub struct Api {
    pub(super) namespaces: Namespaces,
    pub(super) address: Ipv4Addr,
}

/// An entry of the list of members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// Empty until the member has started.
    pub name: String,
    /// Its ID, in decimal.
    pub id: String,
    /// False for a learner.
    pub is_voter: bool,
}

impl Api {
    /// Whether the server is a voter that serves clients.
    pub fn is_ready(&self) -> bool {
        self.exchange("GET /readyz HTTP/1.0\r\n\r\n").is_some()
    }

    /// Writes a key, and returns whether that was acknowledged.
    pub fn put(&self, key: &str) -> bool {
        let body = format!(r#"{{"key":"{}"}}"#, STANDARD.encode(key));
        self.post("/v3/kv/put", &body).is_some()
    }

    /// All keys, from a linearizable read.
    pub fn keys(&self) -> Option<BTreeSet<String>> {
        let all = r#"{"key":"AA==","range_end":"AA==","keys_only":true}"#;
        let response = self.post("/v3/kv/range", all)?;
        let decode = |key| String::from_utf8(STANDARD.decode(key).ok()?).ok();
        let keys = response.split('{').filter_map(|it| field(it, "key"));
        keys.map(decode).collect()
    }

    /// The members, by name.
    pub fn members(&self) -> Option<BTreeSet<Member>> {
        let response = self.post("/v3/cluster/member/list", "{}")?;
        let member = |object: &str| {
            Some(Member {
                id: field(object, "ID")?.to_owned(),
                name: field(object, "name").unwrap_or_default().to_owned(),
                is_voter: field(object, "isLearner") != Some("true"),
            })
        };
        Some(response.split('{').filter_map(member).collect())
    }

    /// Opens a session that nobody renews, and returns its ID.
    pub fn open_session(&self, ttl: Duration) -> Option<i64> {
        let body = format!(r#"{{"ttl_ms":{}}}"#, ttl.as_millis());
        let response = self.post("/v1/session/open", &body)?;
        field(&response, "session_id")?.parse().ok()
    }

    /// Waits up to a second for a lock, and returns its fencing token.
    pub fn acquire(&self, session: i64, lock: &str) -> Option<u64> {
        let body = format!(r#"{{"session_id":"{session}","name":"{lock}","wait_ms":1000}}"#);
        let response = self.post("/v1/lock/acquire", &body)?;
        let token = field(&response, "token")?.parse().ok();
        token.filter(|it| *it != 0)
    }

    /// Tries to close a session, which releases its locks.
    pub fn close_session(&self, session: i64) {
        let body = format!(r#"{{"session_id":"{session}"}}"#);
        self.post("/v1/session/close", &body);
    }

    fn post(&self, path: &str, body: &str) -> Option<String> {
        let length = body.len();
        self.exchange(&format!(
            "POST {path} HTTP/1.0\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        ))
    }

    /// Returns the body of a successful response.
    fn exchange(&self, request: &str) -> Option<String> {
        let line = ["bash", "-c", EXCHANGE, &self.address.to_string(), request];
        let response = self.namespaces.run_within(CALL_TIMEOUT, &line).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        head.starts_with("HTTP/1.0 200").then(|| body.to_owned())
    }
}

/// The first value of a field that is a number, a boolean or a plain word. This spares the crate
/// `serde_json`, whose `PartialEq` impls can break type inference in the tests that use it.
fn field<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = json.split_once(&format!("\"{name}\":"))?;
    Some(rest.split([',', '}']).next()?.trim().trim_matches('"'))
}
