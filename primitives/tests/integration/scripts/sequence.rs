//! Commands of sequences:
//!
//! ```text
//! number SESSION SEQUENCE [value=TEXT] [lease=SESSION] [REQUEST]
//! forget SESSION SEQUENCE [REQUEST]
//! ```

use conclave_primitives::{
    coordinator,
    sequence::{Rejection, Reply},
};
use conclave_proto::internal::{SequenceCommand, SequenceNext, sequence_command::Command};

use super::{Args, Script, ended};

impl Script {
    pub(super) fn sequence(&mut self, verb: &str, rest: &[&str], words: &Args<'_>) -> String {
        let lease = words.named.get("lease");
        let command = match verb {
            "number" => Command::Next(SequenceNext {
                value: words.text("value").into(),
                lease: lease.map_or(0, |session| self.session(session).0),
            }),
            _ => Command::Forget(true),
        };
        let body = coordinator::command(SequenceCommand {
            session_id: self.session(rest[0]).0,
            request: Some(words.request()),
            name: rest[1].to_owned(),
            command: Some(command),
        });
        let step = self.driver.run(body);
        self.report(step)
    }
}

pub(super) fn result(reply: &Reply) -> String {
    match reply {
        Reply::Next(number) => format!("number {number}"),
        Reply::Forgotten => "forgotten".to_owned(),
    }
}

pub(super) fn describe_rejection(rejection: &Rejection) -> String {
    match rejection {
        Rejection::Invalid(invalid) => invalid.to_string(),
        Rejection::SessionEnded(reason) => format!("session {}", ended(*reason)),
        Rejection::NoLease => "there is no such lease".to_owned(),
        Rejection::IsLock => "this is a lock or election".to_owned(),
    }
}
