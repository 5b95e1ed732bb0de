//! The schedule workload: repeatedly declares a schedule, supplies its run times as the leader's
//! server does, and deletes the jobs that it enqueues.

use conclave_core::replica::AnswerBody;
use conclave_primitives::{
    coordinator,
    queue::{Interval, Query, QueryResult, Which, more_dates},
};
use conclave_proto::internal::{
    JobSchedule, NewJob, Queue, QueueConfigure, QueueDelete, QueueSchedule, queue_command::Command,
};

use crate::{
    checkers::scheduled::EVERY_MS,
    sim::{
        context::{CallBody, CallInfo, Reply, SimContext},
        link::Pending,
        node::wall_ms,
        tally::Operation,
        workloads::{
            limited::{command, handle_response, read},
            pace::{Pace, Paced},
        },
    },
};

/// The name of the schedule and of its queue.
pub(crate) const NAME: &str = "ticks";

#[derive(Debug)]
pub(crate) struct Scheduler {
    pace: Pace<()>,
    /// The command that follows from the last read.
    next: Option<Command>,
}

impl Scheduler {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        context.scheduler = actor;
        Self {
            pace: Pace::new(actor, context),
            next: None,
        }
    }
}

fn choose(context: &mut SimContext) -> CallBody {
    match context.rng.below(7) {
        0 => command(Command::Schedule(QueueSchedule {
            name: NAME.to_owned(),
            queue: String::new(),
            schedule: Some(JobSchedule {
                job: Some(NewJob {
                    queue: NAME.to_owned(),
                    ..NewJob::default()
                }),
                every_ms: EVERY_MS,
                skips_missed: context.rng.chance(800_000),
                ..JobSchedule::default()
            }),
        })),
        // With room for one job, runs find the queue full.
        6 => command(Command::Configure(QueueConfigure {
            queue: NAME.to_owned(),
            settings: Some(Queue {
                jobs_max: Some(context.rng.below(4).min(1)),
                ..Queue::default()
            }),
        })),
        1 => read(Query::SchedulesAhead),
        2 | 3 => read(Query::ShortSchedules {
            after: String::new(),
        }),
        _ => read(Query::Jobs {
            queue: NAME.to_owned(),
            which: Which::All(0),
            limit: 0,
            body_bytes_max: 0,
        }),
    }
}

fn follow_up(found: QueryResult, context: &mut SimContext) -> Option<Command> {
    match found {
        QueryResult::Schedules {
            mut schedules,
            date_ms,
            ..
        } => {
            let (name, schedule) = schedules.pop()?;
            let mut more = more_dates(name, &schedule, &Interval(EVERY_MS), date_ms)?;
            // Supply few enough that they run out during faults.
            more.dates.truncate(2);
            Some(Command::Dates(more))
        }
        QueryResult::Jobs { jobs, .. } if !jobs.is_empty() => {
            context.did(Operation::JobScheduled);
            let now_ms = wall_ms(context.now_us);
            for info in &jobs {
                let verdict =
                    context
                        .checks
                        .scheduled
                        .seen(info.number, info.job.scheduled_ms, now_ms);
                context.checks.note(verdict);
            }
            let numbers = jobs.iter().map(|info| info.number).collect();
            Some(Command::Delete(QueueDelete {
                numbers,
                claimed: false,
                dead_only: false,
                found_at: 0,
            }))
        }
        _ => None,
    }
}

impl Paced for Scheduler {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        let body = self.next.take().map_or_else(|| choose(context), command);
        self.pace.call(body, CallInfo::Other, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = context.rng.between(100_000, 700_000);
        let response = handle_response(&mut self.pace, reply, idle_us, context);
        if let Some((_, AnswerBody::Query(coordinator::QueryResult::Queue(found)))) = response {
            self.next = follow_up(found, context);
        }
    }
}
