//! Fills a queue and drains it, in turn. A few jobs die, and so outlive the others in their packs.

use conclave_core::replica::AnswerBody;
use conclave_primitives::{
    coordinator,
    queue::{Reply as QueueReply, Taken},
};
use conclave_proto::internal::{
    Job, JobClaim, JobHeader, JobNack, NewJob, QueueFinish, QueuePut, queue_command::Command,
};

use crate::{
    checkers::{Verdict, broken, payloads},
    sim::{
        context::{CallInfo, Reply, SimContext},
        link::Pending,
        workloads::{
            dispatch::{claim_of, take},
            limited::{command, handle_response},
            pace::{Pace, Paced},
        },
    },
};

const QUEUE: &str = "backlog";
/// The probability that a job is reported as dead, per million.
const DIES: u64 = 30_000;

#[derive(Debug)]
pub(crate) struct BacklogClient {
    pace: Pace<()>,
    /// The puts until it starts to drain.
    puts_left: u64,
    claims: Vec<JobClaim>,
}

impl BacklogClient {
    pub(crate) fn new(actor: usize, context: &mut SimContext) -> Self {
        Self {
            pace: Pace::new(actor, context),
            puts_left: 0,
            claims: Vec::new(),
        }
    }

    /// A job whose header says what its body is.
    fn job(&mut self, context: &mut SimContext) -> NewJob {
        let (value, times) = (self.pace.fresh_value().to_string(), context.rng.index(60));
        let name = times.to_string();
        NewJob {
            queue: QUEUE.to_owned(),
            body: value.repeat(times).into(),
            headers: vec![JobHeader { name, value }],
            priority: context.rng.below(2) as i32,
            ..NewJob::default()
        }
    }

    fn report(&mut self, context: &mut SimContext) -> QueueFinish {
        let claims = self.claims.drain(..);
        let (dead, acks): (Vec<_>, _) = claims.partition(|_| context.rng.chance(DIES));
        let nack = |claim| JobNack {
            claim: Some(claim),
            dead: true,
            ..JobNack::default()
        };
        QueueFinish {
            acks,
            nacks: dead.into_iter().map(nack).collect(),
            ..QueueFinish::default()
        }
    }
}

fn is_intact(taken: &Taken) -> Verdict {
    let has_its_body = |job: &Job| match &job.headers[..] {
        [it] => it
            .name
            .parse()
            .is_ok_and(|n| job.body == it.value.repeat(n)),
        _ => false,
    };
    if taken.job.as_ref().is_none_or(has_its_body) {
        Ok(())
    } else {
        broken(payloads::NAME, format!("a job has changed: {taken:?}"))
    }
}

impl Paced for BacklogClient {
    type Call = ();

    fn pace(&mut self) -> &mut Pace<()> {
        &mut self.pace
    }

    fn begin(&mut self, context: &mut SimContext) {
        self.pace.maybe_switch_server(context);
        let next = if !self.claims.is_empty() {
            Command::Finish(self.report(context))
        } else if self.puts_left > 0 {
            self.puts_left -= 1;
            let jobs = (0..context.rng.between(1, 5)).map(|_| self.job(context));
            let jobs = jobs.collect();
            Command::Put(QueuePut { jobs })
        } else {
            Command::Take(take(QUEUE, 0, context.rng.between(1, 12) as u32))
        };
        self.pace.call(command(next), CallInfo::Other, (), context);
    }

    fn ended(&mut self, (): (), _: Pending, reply: Reply, context: &mut SimContext) {
        let idle_us = context.rng.below(40_000);
        let response = handle_response(&mut self.pace, reply, idle_us, context);
        let Some((_, AnswerBody::Machine(Ok(coordinator::Reply::Queue(QueueReply::Taken(taken)))))) =
            response
        else {
            return;
        };
        context.checks.note(taken.iter().try_for_each(is_intact));
        self.claims.extend(taken.iter().map(claim_of));
        if taken.is_empty() || context.rng.chance(20_000) {
            self.puts_left = context.rng.between(5, 100);
        }
    }
}
