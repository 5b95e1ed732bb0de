//! Commands of queues:
//!
//! ```text
//! job SESSION QUEUE put=BODY [priority=N] [delay=MS] [due=DATE] [group=G] [key=K]
//!     [kept=MS] [REQUEST]
//! take SESSION QUEUE [max=N] [wait=MS] [timeout=MS] [tag=N] [REQUEST]
//! park SESSION REQUEST_ID tag=N
//! ack SESSION NUMBER token=N [then=QUEUE] [put=BODY] [REQUEST]
//! nack SESSION NUMBER token=N [delay=MS] [error=TEXT] [dead=1] [REQUEST]
//! extend SESSION NUMBER token=N timeout=MS [REQUEST]
//! return SESSION NUMBER token=N [REQUEST]
//! queue SESSION QUEUE [attempts=N] [backoff=MS] [jobs=N] [bytes=N] [paused=0|1]
//!     [waiting=MS] [dead=MS] [rate=N burst=N]
//! reschedule SESSION NUMBER [delay=MS] [due=DATE] [claimed=1] | delete SESSION NUMBER
//! schedule SESSION NAME [queue=QUEUE put=BODY [key=K] [skips=1]]
//! dates SESSION NAME known=DATE next=DATE
//! purge SESSION QUEUE [after=N] [upto=N] [only=dead] [settings=1]
//! redrive SESSION QUEUE [after=N] [upto=N]
//! queues | schedules | show NUMBER
//! ```

use std::fmt::Write as _;

use conclave_primitives::{
    coordinator,
    queue::{JobInfo, Query, QueryResult, Rejection, Reply, Status},
};
use conclave_proto::internal::{
    JobClaim, JobExtension, JobNack, JobSchedule, NewJob, Queue, QueueCommand, QueueConfigure,
    QueueDates, QueueDelete, QueueFinish, QueuePark, QueuePolicy, QueuePurge, QueuePut,
    QueueRedrive, QueueReschedule, QueueSchedule, QueueTake, queue_command::Command,
};

use super::{Args, Script, ended};

pub(super) const VERBS: [&str; 17] = [
    "job",
    "take",
    "park",
    "ack",
    "nack",
    "extend",
    "return",
    "queue",
    "reschedule",
    "delete",
    "purge",
    "redrive",
    "schedule",
    "dates",
    "queues",
    "schedules",
    "show",
];

impl Script {
    pub(super) fn queue(&mut self, verb: &str, rest: &[&str], words: &Args<'_>) -> String {
        match verb {
            "queues" => self.queues(),
            "schedules" => self.schedules(),
            "show" => self.show_job(rest[0]),
            _ => {
                let body = coordinator::command(self.queue_command(verb, rest, words));
                let step = self.driver.run(body);
                self.report(step)
            }
        }
    }

    fn queue_command(&self, verb: &str, rest: &[&str], words: &Args<'_>) -> QueueCommand {
        let subject = rest[1];
        let command = match verb {
            "job" | "take" | "schedule" | "dates" => client_command(verb, subject, words),
            "ack" | "nack" | "extend" | "return" => Command::Finish(finish(verb, subject, words)),
            "park" => Command::Park(QueuePark {
                session_id: self.session(rest[0]).0,
                request: subject.parse().unwrap(),
                tag: number_or_0(words, "tag"),
            }),
            _ => operator_command(verb, subject, words),
        };
        QueueCommand {
            session_id: self.session(rest[0]).0,
            request: Some(words.request()),
            command: Some(command),
        }
    }

    fn queues(&self) -> String {
        let after = String::new();
        let QueryResult::Queues { queues, .. } =
            self.driver.ask_queues(Query::Queues { after, limit: 0 })
        else {
            panic!("no list of queues");
        };
        let mut out = String::new();
        for queue in queues {
            let counts = queue.counts;
            let paused = if queue.settings.paused() {
                ", paused"
            } else {
                ""
            };
            writeln!(
                out,
                "{}{paused}: {} ready, {} blocked, {} delayed, {} retrying, {} claimed, \
                 {} dead, {} done, {} waiting",
                queue.name,
                counts.ready,
                counts.blocked,
                counts.delayed,
                counts.retrying,
                counts.claimed,
                counts.dead,
                counts.done,
                queue.waits
            )
            .unwrap();
        }
        out
    }

    fn schedules(&self) -> String {
        let after = String::new();
        let query = Query::Schedules { after, limit: 0 };
        let QueryResult::Schedules { schedules, .. } = self.driver.ask_queues(query) else {
            panic!("no list of schedules");
        };
        let line = |(name, schedule): (String, JobSchedule)| {
            let (dates, known) = (schedule.dates, schedule.known_ms);
            format!("{name}: at {dates:?}, known up to {known}\n")
        };
        schedules.into_iter().map(line).collect()
    }

    fn show_job(&self, number: &str) -> String {
        let query = Query::Numbers(vec![number.parse().unwrap()]);
        let QueryResult::Jobs { jobs, .. } = self.driver.ask_queues(query) else {
            panic!("no jobs");
        };
        let Some(JobInfo {
            number,
            status,
            attempts,
            error,
            job,
            ..
        }) = jobs.into_iter().next()
        else {
            return "no such job\n".to_owned();
        };
        let status = match status {
            Status::Ready => "ready".to_owned(),
            Status::Delayed(until) => format!("delayed until {until}"),
            Status::Due(due_ms) => format!("due at {due_ms}"),
            Status::Retrying(until) => format!("retrying at {until}"),
            Status::Claimed(0) => "claimed".to_owned(),
            Status::Claimed(until) => format!("claimed until {until}"),
            Status::Dead(0) => "dead".to_owned(),
            Status::Dead(until) => format!("dead until {until}"),
            Status::Done(until) => format!("done, its key is kept until {until}"),
        };
        let error = if error.is_empty() {
            String::new()
        } else {
            format!(", {error}")
        };
        format!(
            "{number} in {}, {:?}: {status}, attempts {attempts}{error}\n",
            job.queue, job.body
        )
    }
}

fn number_or_0(words: &Args<'_>, name: &str) -> u64 {
    words.number(name).unwrap_or_default()
}

fn new_job(queue: &str, words: &Args<'_>) -> NewJob {
    NewJob {
        queue: queue.to_owned(),
        body: words.text("put").into(),
        headers: Vec::new(),
        priority: words.text("priority").parse().unwrap_or_default(),
        delay_ms: number_or_0(words, "delay"),
        due_ms: number_or_0(words, "due"),
        group: words.text("group"),
        key: words.text("key"),
        key_kept_ms: number_or_0(words, "kept"),
        ..NewJob::default()
    }
}

fn client_command(verb: &str, subject: &str, words: &Args<'_>) -> Command {
    match verb {
        "job" => Command::Put(QueuePut {
            jobs: vec![new_job(subject, words)],
        }),
        "take" => Command::Take(QueueTake {
            queue: subject.to_owned(),
            max: number_or_0(words, "max").max(1) as u32,
            wait_ms: words.number("wait"),
            timeout_ms: number_or_0(words, "timeout"),
            tag: number_or_0(words, "tag"),
            ..QueueTake::default()
        }),
        "schedule" => Command::Schedule(QueueSchedule {
            name: subject.to_owned(),
            queue: String::new(),
            schedule: words.named.get("queue").map(|queue| JobSchedule {
                job: Some(new_job(queue, words)),
                skips_missed: number_or_0(words, "skips") == 1,
                ..JobSchedule::default()
            }),
        }),
        _ => Command::Dates(QueueDates {
            name: subject.to_owned(),
            known_ms: number_or_0(words, "known"),
            dates: vec![number_or_0(words, "next")],
            ..QueueDates::default()
        }),
    }
}

fn operator_command(verb: &str, subject: &str, words: &Args<'_>) -> Command {
    let numbers = subject.parse().into_iter().collect();
    match verb {
        "queue" => Command::Configure(QueueConfigure {
            queue: subject.to_owned(),
            settings: Some(Queue {
                attempts_max: words.number("attempts").map(|max| max as u32),
                backoff_ms: words.number("backoff"),
                jobs_max: words.number("jobs"),
                paused: words.number("paused").map(|paused| paused == 1),
                bytes_max: words.number("bytes"),
                waiting_ms_max: words.number("waiting"),
                dead_ms_max: words.number("dead"),
                policy: words.number("rate").map(|rate| QueuePolicy {
                    rate_max: Some(rate as u32),
                    burst_max: Some(number_or_0(words, "burst") as u32),
                    ..QueuePolicy::default()
                }),
                ..Queue::default()
            }),
        }),
        "reschedule" => Command::Reschedule(QueueReschedule {
            numbers,
            delay_ms: number_or_0(words, "delay"),
            due_ms: number_or_0(words, "due"),
            claimed: number_or_0(words, "claimed") == 1,
            ..QueueReschedule::default()
        }),
        "redrive" => Command::Redrive(QueueRedrive {
            queue: subject.to_owned(),
            after: number_or_0(words, "after"),
            up_to: number_or_0(words, "upto"),
        }),
        "purge" => Command::Purge(QueuePurge {
            queue: subject.to_owned(),
            after: number_or_0(words, "after"),
            up_to: number_or_0(words, "upto"),
            dead_only: words.text("only") == "dead",
            with_settings: number_or_0(words, "settings") == 1,
        }),
        _ => Command::Delete(QueueDelete {
            numbers,
            claimed: false,
            dead_only: false,
            found_at: 0,
        }),
    }
}

fn finish(verb: &str, number: &str, words: &Args<'_>) -> QueueFinish {
    let claim = JobClaim {
        number: number.parse().unwrap(),
        token: words.number("token").unwrap(),
        ..JobClaim::default()
    };
    let next = words.named.get("then");
    let mut finish = QueueFinish {
        jobs: next
            .map(|queue| new_job(queue, words))
            .into_iter()
            .collect(),
        ..QueueFinish::default()
    };
    match verb {
        "ack" => finish.acks.push(claim),
        "nack" => finish.nacks.push(JobNack {
            claim: Some(claim),
            error: words.text("error"),
            delay_ms: words.number("delay"),
            dead: number_or_0(words, "dead") == 1,
        }),
        "extend" => finish.extensions.push(JobExtension {
            claim: Some(claim),
            timeout_ms: number_or_0(words, "timeout"),
        }),
        _ => finish.releases.push(claim),
    }
    finish
}

pub(super) fn result(reply: &Reply) -> String {
    match reply {
        Reply::Numbers(numbers) if numbers.all.is_empty() => "done".to_owned(),
        Reply::Numbers(numbers) if numbers.known.is_empty() => {
            format!("jobs {}", listed(&numbers.all))
        }
        Reply::Numbers(numbers) => {
            let known = listed(&numbers.known);
            format!("jobs {}; there before: {known}", listed(&numbers.all))
        }
        Reply::Finished(stale) if stale.is_empty() => "done".to_owned(),
        Reply::Finished(stale) => format!("claimed no more: {}", listed_claims(stale)),
        Reply::Stepped {
            changed,
            after,
            up_to,
        } => format!("changed {changed}, up to {after} of {up_to}"),
        Reply::Taken(taken) if taken.is_empty() => "no job".to_owned(),
        Reply::Taken(taken) => {
            let one = taken.iter().map(|taken| {
                let body = taken.job.as_ref().map(|job| job.body.clone());
                let (number, token) = (taken.number, taken.token);
                match body {
                    Some(body) => format!("took {number}, {body:?}, token {token}"),
                    None => format!("took {number}, token {token}"),
                }
            });
            one.collect::<Vec<_>>().join("; ")
        }
    }
}

pub(super) fn describe_rejection(rejection: &Rejection) -> String {
    match rejection {
        Rejection::Invalid(invalid) => invalid.to_string(),
        Rejection::SessionEnded(reason) => format!("session {}", ended(*reason)),
        Rejection::StaleClaims(stale) => format!("claimed no more: {}", listed_claims(stale)),
        Rejection::Full(_, queue) => format!("{queue} is full"),
        Rejection::Conflict(conflict, subject) => format!("{subject}: {conflict}"),
        Rejection::TooManyWaits => "too many wait".to_owned(),
        Rejection::TooManyJobs => "too many jobs".to_owned(),
        Rejection::Withdrawn => "withdrawn".to_owned(),
        Rejection::BackoffAboveMax => "backoff above its maximum".to_owned(),
    }
}

fn listed_claims(claims: &[JobClaim]) -> String {
    let numbers: Vec<_> = claims.iter().map(|claim| claim.number).collect();
    listed(&numbers)
}

fn listed(numbers: &[u64]) -> String {
    let numbers: Vec<_> = numbers.iter().map(ToString::to_string).collect();
    numbers.join(", ")
}
