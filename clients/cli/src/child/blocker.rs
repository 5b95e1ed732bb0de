//! Explains why a lock or leadership is not granted.

use conclave_client::{Client, Contender, LockInfo};

use crate::common::{duration, output};

/// Says who or what is first in line for one of these names, other than the `own` session.
pub(super) async fn describe(client: &Client, names: &[&str], own: i64) -> Option<String> {
    if let Some(blocker) = find(client, names).await {
        return Some(blocker.message());
    }
    for name in names {
        let holder = client.lock_info(name).await.ok()?.and_then(|it| it.holder);
        if let Some(holder) = holder.filter(|holder| holder.session_id != own) {
            return Some(format!("still waiting for `{name}`: {}", role(&holder)));
        }
    }
    None
}

/// What keeps a lock from being granted even without a holder, with a message that names it.
pub(super) enum Blocker {
    /// An ordinary key, which may never go away.
    Key(String),
    MinimumHold(String),
}

impl Blocker {
    pub(super) fn message(self) -> String {
        let (Self::Key(message) | Self::MinimumHold(message)) = self;
        message
    }
}

/// The first blocker of any of these names.
pub(super) async fn find(client: &Client, names: &[&str]) -> Option<Blocker> {
    for name in names {
        let lock = client.lock_info(name).await.ok()?.unwrap_or_default();
        let mut line = lock.holder.iter().chain(&lock.waiters);
        if let Some(plain) = line.find(|it| is_ordinary_key(it)) {
            return Some(Blocker::Key(blocking_key_message(name, &plain.key)));
        }
        if let Some(message) = minimum_hold_message(&lock) {
            return Some(Blocker::MinimumHold(message));
        }
    }
    None
}

/// The server's rule: a contender is named after its session. It is repeated here so that the
/// advice has the key without its namespace.
fn is_ordinary_key(listed: &Contender) -> bool {
    let key = String::from_utf8_lossy(&listed.key);
    let id = key.rsplit('/').next().and_then(|it| it.split(':').next());
    let id = id.and_then(|it| i64::from_str_radix(it, 16).ok());
    listed.delay_left_ms.is_none() && (listed.session_id == 0 || id != Some(listed.session_id))
}

fn role(first: &Contender) -> String {
    let session = output::session_hex(first.session_id);
    let who = match first.session_name.as_str() {
        "" => format!("session {session}"),
        name => format!("{name} (session {session})"),
    };
    match first.delay_left_ms {
        Some(ms) => format!("its lock-delay ends in {}s", ms.div_ceil(1_000)),
        None if first.reserved => format!("reserved by {who}, which waits for another lock"),
        None => format!("held by {who}"),
    }
}

/// Says what remains of the lock's minimum hold, if it has one.
pub(crate) fn minimum_hold_message(lock: &LockInfo) -> Option<String> {
    let name = &lock.name;
    let left = duration::show(lock.at_least_left_ms?);
    Some(format!(
        "`{name}` has a minimum hold (--at-least) that ends in {left}"
    ))
}

/// The message for an unrelated key that blocks the lock. It may hold data, so it is not deleted.
pub(crate) fn blocking_key_message(name: &str, key: &[u8]) -> String {
    let key = String::from_utf8_lossy(key);
    format!(
        "`{name}` is blocked by the non-lock key `{key}`; use another name, or if the key is not \
         needed, delete it with `conclave kv del '{key}'`"
    )
}
