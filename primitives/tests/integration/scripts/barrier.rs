//! Commands of barriers:
//!
//! ```text
//! arrive SESSION BARRIER parties=N [wait=MS] [party=NAME] [REQUEST]
//! barriers [after=BARRIER] [limit=N]
//! ```

use conclave_core::machine::Machine as _;
use conclave_primitives::{
    barrier::{BarrierInfo, Opened, Query},
    coordinator,
};
use conclave_proto::internal::BarrierCommand;

use super::{Args, Script};

impl Script {
    pub(super) fn arrive(&mut self, rest: &[&str], words: &Args<'_>) -> String {
        let step = self.driver.run(coordinator::command(BarrierCommand {
            name: rest[1].to_owned(),
            session_id: self.session(rest[0]).0,
            request: Some(words.request()),
            parties: words.number("parties").unwrap().try_into().unwrap(),
            wait_ms: words.number("wait"),
            party: words.text("party"),
        }));
        self.report(step)
    }

    pub(super) fn barriers(&self, words: &Args<'_>) -> String {
        let query = coordinator::Query::Barrier(Query {
            after: words.text("after"),
            limit: usize::try_from(words.number("limit").unwrap_or_default()).unwrap(),
        });
        let state = &self.driver.state;
        let found = state.machine().query(state.view(), query);
        let coordinator::QueryResult::Barrier(page) = found else {
            panic!("no list of barriers: {found:?}");
        };
        let line = |it: &BarrierInfo| {
            let names = it.session_names.join(" ");
            format!("{}, {} of {}: {names}\n", it.name, it.waiting, it.parties)
        };
        let more = page.next.map(|_| "and more\n".to_owned());
        page.barriers.iter().map(line).chain(more).collect()
    }
}

pub(super) fn result(Opened { generation, index }: Opened) -> String {
    format!("generation {generation}, index {index}")
}
