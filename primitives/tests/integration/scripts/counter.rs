//! Commands of counters:
//!
//! ```text
//! count SESSION COUNTER add=N [min=N] [max=N] [bound=1] [GUARD] [REQUEST]
//! count SESSION COUNTER set=N [expected=N] [bound=1] [GUARD] [REQUEST]
//! count SESSION COUNTER until=N [wait=MS] [REQUEST]
//! count SESSION COUNTER delete=1 [GUARD] [REQUEST]
//!   GUARD: lock=LOCK token=N [allow_shared=1]
//! counters [after=COUNTER] [limit=N]
//! ```

use std::fmt::Write as _;

use conclave_core::machine::Machine as _;
use conclave_primitives::{
    coordinator::{self, Guarded},
    counter::{Query, QueryResult, Rejection},
};
use conclave_proto::internal::{
    CounterAdd, CounterCommand, CounterDelete, CounterSet, CounterWait, Guard,
    counter_command::Command,
};

use super::{Args, Script, ended};

impl Script {
    pub(super) fn count(&mut self, rest: &[&str], words: &Args<'_>) -> String {
        let body = coordinator::command(self.counter_command(rest, words));
        let step = self.driver.run(body);
        self.report(step)
    }

    fn counter_command(&self, rest: &[&str], words: &Args<'_>) -> Guarded {
        let signed = |name: &str| words.named.get(name).map(|number| number.parse().unwrap());
        let bound = words.named.contains_key("bound");
        let command = if let Some(amount) = signed("add") {
            let (min, max) = (signed("min"), signed("max"));
            Command::Add(CounterAdd {
                amount,
                min,
                max,
                bound,
            })
        } else if let Some(value) = signed("set") {
            let expected = signed("expected");
            Command::Set(CounterSet {
                value,
                expected,
                bound,
            })
        } else if let Some(at_least) = signed("until") {
            let wait_ms = words.number("wait");
            Command::Wait(CounterWait { at_least, wait_ms })
        } else {
            Command::Delete(CounterDelete {})
        };
        let command = CounterCommand {
            name: rest[1].to_owned(),
            session_id: self.session(rest[0]).0,
            request: Some(words.request()),
            command: Some(command),
        };
        let guard = words.named.get("lock").map(|name| Guard {
            name: (*name).to_owned(),
            token: words.number("token").unwrap(),
            allow_shared: words.named.contains_key("allow_shared"),
        });
        Guarded {
            guard,
            ..command.into()
        }
    }

    pub(super) fn counters(&self, words: &Args<'_>) -> String {
        let query = coordinator::Query::Counter(Query::List {
            after: words.text("after"),
            limit: usize::try_from(words.number("limit").unwrap_or_default()).unwrap(),
        });
        let state = &self.driver.state;
        let found = state.machine().query(state.view(), query);
        let coordinator::QueryResult::Counter(QueryResult::Counters { counters, next, .. }) = found
        else {
            panic!("no list of counters: {found:?}");
        };
        let mut out = String::new();
        for counter in counters {
            let (name, value, waiters) = (counter.name, counter.value, counter.waiters);
            let of = counter
                .session
                .map_or_else(String::new, |id| format!(" of {}", self.name(id)));
            writeln!(out, "{name}{of}: {value}, {waiters} waiting").unwrap();
        }
        if next.is_some() {
            out.push_str("and more\n");
        }
        out
    }
}

pub(super) fn describe_rejection(rejection: &Rejection) -> String {
    match rejection {
        Rejection::Invalid(invalid) => invalid.to_string(),
        Rejection::SessionEnded(reason) => format!("session {}", ended(*reason)),
        Rejection::OutOfBounds { value } => format!("out of bounds, at {value}"),
        Rejection::NotExpected { value } => format!("not expected, at {value}"),
        Rejection::WaitTimedOut => "wait timed out".to_owned(),
        Rejection::Withdrawn => "withdrawn".to_owned(),
        Rejection::TooManyWaits => "too many wait".to_owned(),
    }
}
