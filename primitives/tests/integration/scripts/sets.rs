//! Commands of shared locks, semaphores and sets:
//!
//! ```text
//! take_all SESSION SPEC... [owner=O] [REQUEST] [tag=N] [wait=MS] [delay=MS] [reentrant=1]
//!   [party=P]
//!   SPEC: LOCK | LOCK:shared | LOCK:PERMITS/LIMIT
//! downgrade SESSION LOCK token=N [owner=O] [REQUEST]
//! deadlocks
//! ```

use conclave_primitives::{
    contention::{Command, Contender, DeadlockWait, Mode, Standing},
    coordinator::command,
};
use conclave_proto::internal::{LockAcquireSet, LockDowngrade, LockSpec};

use super::{Args, Script};

impl Script {
    pub(super) fn set_command(&mut self, verb: &str, rest: &[&str], words: &Args<'_>) -> String {
        let (session_id, owner) = (self.session(rest[0]).0, words.text("owner"));
        let number = |name| words.number(name).unwrap_or_default();
        let request = Some(words.request());
        let body = command(match verb {
            "downgrade" => Command::LockDowngrade(LockDowngrade {
                name: rest[1].to_owned(),
                session_id,
                owner,
                token: number("token"),
                request,
            }),
            _ => Command::LockAcquireSet(LockAcquireSet {
                locks: rest[1..].iter().copied().map(spec).collect(),
                session_id,
                owner,
                request,
                tag: number("tag"),
                wait_ms: words.number("wait"),
                delay_ms: number("delay"),
                reentrant: words.named.contains_key("reentrant"),
                party: words.text("party"),
            }),
        });
        let step = self.driver.run(body);
        self.report(step)
    }
}

fn spec(text: &str) -> LockSpec {
    let (name, mode) = text.split_once(':').unwrap_or((text, ""));
    let (permits, limit) = mode.split_once('/').unwrap_or(("0", "0"));
    LockSpec {
        name: name.to_owned(),
        shared: !mode.is_empty(),
        permits: permits.parse().unwrap(),
        limit: limit.parse().unwrap(),
    }
}

/// What distinguishes a contender from that of a mutex.
pub(super) fn described(contender: &Contender) -> String {
    let mode = match contender.mode {
        Mode::Exclusive => String::new(),
        Mode::Shared => ", shared".to_owned(),
        Mode::Semaphore { permits, limit } => format!(", {permits} of {limit}"),
    };
    mode + match (contender.place, contender.delay_left_ms, contender.standing) {
        (0, None, Standing::Waits) => ", reserved",
        (0, None, Standing::Lost) => ", lost",
        _ => "",
    }
}

pub(super) fn cycles(deadlocks: &[Vec<DeadlockWait>]) -> String {
    let party = |it: &Contender| format!("{}{}", it.session_name, super::with_owner(&it.owner));
    let wait = |it: &DeadlockWait| {
        let (waiter, blocker) = (party(&it.waiter), party(&it.blocker));
        format!("{waiter} waits for {} behind {blocker}", it.lock)
    };
    let cycle = |waits: &Vec<_>| waits.iter().map(wait).collect::<Vec<_>>().join("; ") + "\n";
    deadlocks.iter().map(cycle).collect()
}
