//! Searches the finished jobs in small steps, between two lookups by number.

use std::collections::BTreeSet;

use conclave_core::replica::{AnswerBody, Query as Read};
use conclave_primitives::{
    coordinator,
    queue::{Cursor, Found, JobInfo, Query, QueryResult, Search, SearchStep, Which},
};

use super::{QUEUE, any_group};
use crate::{
    checkers::kept_search::{Groups, KeptSearch},
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Pending,
        tally::Operation,
        workloads::{
            limited::{handle_response, read},
            pace::{Pace, Paced},
        },
    },
};

#[derive(Debug)]
pub(crate) struct KeptSearcher {
    pace: Pace<()>,
    /// The jobs that it has seen in the queue, unless they were gone at the last lookup.
    numbers: BTreeSet<u64>,
    next: Step,
    search: KeptSearch,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    List,
    LookUpBefore,
    Search(Option<Cursor>),
    LookUpAfter,
}

impl KeptSearcher {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            numbers: BTreeSet::new(),
            next: Step::List,
            search: KeptSearch::default(),
        }
    }

    fn search_step(&self, cursor: Option<Cursor>, limit: usize) -> CallBody {
        let mut search = Search::default();
        QUEUE.clone_into(&mut search.queue);
        search.group.clone_from(&self.search.group);
        search.finished = true;
        search.cursor = cursor;
        search.limit = limit;
        let step = coordinator::Query::Search(SearchStep::new(search, (0, 0)));
        CallBody::Read(Read::Machine(step))
    }

    fn shown(&mut self, jobs: &[JobInfo], context: &mut SimContext) {
        let numbers = jobs.iter().map(|it| it.number);
        let kept = jobs.iter().filter(|it| it.finished.is_some());
        let kept = Groups::from_iter(kept.map(|it| (it.number, it.job.group.clone())));
        self.next = match self.next {
            Step::List => {
                self.numbers.extend(numbers);
                Step::LookUpBefore
            }
            Step::LookUpBefore => {
                self.search = KeptSearch::new(any_group(&mut context.rng), kept);
                Step::Search(None)
            }
            Step::Search(_) | Step::LookUpAfter => {
                context.checks.note(self.search.ended(&kept));
                self.numbers = numbers.collect();
                Step::List
            }
        };
    }

    fn found(&mut self, found: &Found, context: &mut SimContext) {
        for info in &found.jobs {
            context.did(Operation::KeptJobFound);
            let verdict = self.search.listed(info.number, &info.job.group);
            context.checks.note(verdict);
        }
        self.next = match found.cursor {
            None => Step::LookUpAfter,
            cursor => Step::Search(cursor),
        };
    }
}

impl Paced for KeptSearcher {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let body = match self.next {
            Step::List => read(Query::Jobs {
                queue: QUEUE.to_owned(),
                which: Which::All(0),
                limit: 0,
                body_bytes_max: 0,
            }),
            Step::LookUpBefore | Step::LookUpAfter => {
                read(Query::Numbers(self.numbers.iter().copied().collect()))
            }
            Step::Search(cursor) => self.search_step(cursor, 1 + context.rng.index(4)),
        };
        self.pace.call(body, CallInfo::Other, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = context.rng.between(10_000, 150_000);
        let response = handle_response(&mut self.pace, reply, idle_us, context);
        let Some((_, AnswerBody::Query(result))) = response else {
            return;
        };
        match result {
            coordinator::QueryResult::Queue(QueryResult::Jobs { jobs, .. }) => {
                self.shown(&jobs, context);
            }
            coordinator::QueryResult::Search(found) => self.found(&found, context),
            other => unreachable!("unexpected result: {other:?}"),
        }
    }
}
