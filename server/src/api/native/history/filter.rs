//! The events that a request asks for.

use bytes::Bytes;
use conclave_core::{
    history::{Category, Event, Events, Subject, event},
    ids::SessionId,
    keyspace::KeyRange,
    limits,
};
use conclave_primitives::coordinator::GrantScope;
use conclave_proto::v1;

use crate::node::status::Invalid;

#[derive(Clone, Debug)]
pub(super) struct Filter {
    subject: Subject,
    name: Bytes,
    /// The ID in `name`, if the subject is a session.
    session: Option<i64>,
    pub(super) job: u64,
    /// That job's queue if it is known, and whether the job still exists or has ended by itself.
    job_queue: Option<Bytes>,
    is_not_purged: bool,
    user: String,
    calls_only: bool,
    since_ms: u64,
    until_ms: u64,
    pub(super) before: u64,
    pub(super) limit: usize,
}

impl Filter {
    pub(super) fn new(request: v1::ListHistoryRequest) -> Result<Self, Invalid> {
        let or_max = |value| if value == 0 { u64::MAX } else { value };
        let subject = Subject::try_from(request.subject);
        let subject = subject.map_err(|_| Invalid::Argument("subject: unknown"))?;
        if request.name.len().max(request.user.len()) > limits::HISTORY_TEXT_BYTES_MAX {
            return Err(Invalid::Argument(
                "name, user: must be at most 1,024 bytes each",
            ));
        } else if request.since_ms > or_max(request.until_ms) {
            return Err(Invalid::Argument("since_ms: must not be after until_ms"));
        }
        let is_session = subject == Subject::Session && !request.name.is_empty();
        Ok(Self {
            subject,
            session: is_session.then(|| session_id(&request.name)).transpose()?,
            name: request.name,
            job: request.job,
            job_queue: None,
            is_not_purged: false,
            user: request.user,
            calls_only: request.calls_only,
            since_ms: request.since_ms,
            until_ms: or_max(request.until_ms),
            before: or_max(request.before),
            limit: or_max(request.limit.into()).min(limits::LIST_EVENTS_MAX as u64) as usize,
        })
    }

    /// The current grants that belong on this page.
    pub(super) fn grant_scope(&self) -> Option<GrantScope> {
        let has_time = self.since_ms != 0 || self.until_ms != u64::MAX;
        let is_any = self.subject == Subject::Any;
        if self.before != u64::MAX || self.calls_only || self.job != 0 || !self.user.is_empty() {
            None
        } else if let Some(id) = self.session {
            Some(GrantScope::Session(SessionId(id)))
        } else if self.name.is_empty() {
            (is_lock(self.subject) || is_any && has_time).then_some(GrantScope::All)
        } else {
            (is_lock(self.subject) || is_any).then(|| GrantScope::Lock(self.name.clone()))
        }
    }

    /// Learns the queue of the job, from the job itself or else from one of its events.
    pub(super) fn locate_job(&mut self, queue: Option<Bytes>, events: &Events) {
        if self.job == 0 {
            return;
        }
        let needle = varint(self.job);
        let all = self
            .categories()
            .flat_map(|it| events.newest_first(it, u64::MAX, &needle));
        let own = all.filter(|it| it.subject() == Subject::Queue && it.jobs.contains(&self.job));
        let last = own.max_by_key(|event| event.number);
        // A cancellation rules out a purge only if it has a count, since a purge also cancels the runs
        // of schedules, but without a count.
        let has_ended =
            |it: &Event| it.action == "done" || it.action == "cancelled" && it.count > 0;
        self.is_not_purged = queue.is_some() || last.as_ref().is_some_and(has_ended);
        self.job_queue = queue.or_else(|| last.map(|event| event.name));
    }

    /// No match was dropped after this time.
    pub(super) fn complete_since_ms(&self, events: &Events) -> u64 {
        let since_ms = |category| match self.source_in(category) {
            Some(name) => events.complete_since_ms_for(category, name),
            None => events.complete_since_ms(category),
        };
        self.categories().map(since_ms).max().unwrap_or(0)
    }

    /// The name for which all matches in a category count, if there is one.
    fn source_in(&self, category: Category) -> Option<&[u8]> {
        let has_runs = matches!(category, Category::Runs | Category::FrequentRuns);
        let is_source = match self.subject {
            Subject::Any | Subject::Session | Subject::Keys => false,
            Subject::Queue => !has_runs,
            _ => true,
        };
        (is_source && !self.name.is_empty()).then_some(&self.name)
    }

    /// An event that the caller must be allowed to see, or it could see no match.
    pub(super) fn example(&self) -> Option<Event> {
        match self.subject {
            Subject::Any | Subject::Session | Subject::Keys => None,
            Subject::Lock | Subject::Election | Subject::Queue | Subject::Schedule
                if self.name.is_empty() =>
            {
                None
            }
            subject => Some(event(subject, &self.name, "")),
        }
    }

    /// The categories that can have matches.
    pub(super) fn categories(&self) -> impl Iterator<Item = Category> {
        let all = self.subject_categories().iter().copied();
        all.filter(|it| it.is_audited() || !self.calls_only)
    }

    fn subject_categories(&self) -> &'static [Category] {
        use Category::{
            Administration, Attempts, BriefGrants, Deletes, FrequentRuns, JobOperations,
            LongGrants, QueueOperations, Runs, Sessions, Terms,
        };
        match self.subject {
            _ if self.job != 0 => &[QueueOperations, JobOperations, Attempts, Runs, FrequentRuns],
            Subject::Queue => &[QueueOperations, JobOperations, Attempts, Runs, FrequentRuns],
            Subject::Schedule => &[QueueOperations, JobOperations, Runs, FrequentRuns],
            Subject::Lock | Subject::Election => {
                &[Administration, Deletes, Terms, LongGrants, BriefGrants]
            }
            Subject::Session if self.session.is_none() => &[Administration, Sessions],
            Subject::Keys => &[Deletes],
            Subject::User | Subject::Role | Subject::Member | Subject::Cluster => &[Administration],
            Subject::Any | Subject::Session => &Category::ALL,
        }
    }

    /// Bytes that the encoding of every match in a category contains.
    pub(super) fn needle(&self, category: Category) -> Vec<u8> {
        match self.session {
            Some(id) => varint(id.cast_unsigned()),
            // Purges and redrives do not list their jobs.
            None if self.job != 0 && category == Category::QueueOperations => Vec::new(),
            None if self.job != 0 => varint(self.job),
            None if self.name.is_empty() || self.subject == Subject::Keys => {
                self.user.clone().into_bytes()
            }
            None => self.name.to_vec(),
        }
    }

    pub(super) fn matches(&self, event: &Event) -> bool {
        self.is_in_time(event)
            && (self.job == 0 || event.jobs.contains(&self.job) || self.may_include_job(event))
            && (self.user.is_empty() || event.user == self.user)
            && self.is_about(event)
    }

    fn is_in_time(&self, event: &Event) -> bool {
        let overlaps = |from_ms, to_ms| from_ms <= self.until_ms && to_ms >= self.since_ms;
        let (since_ms, time_ms) = (event.since_ms, event.time_ms);
        match &*event.action {
            "held" => overlaps(since_ms, u64::MAX),
            "missed" | "restored" => overlaps(since_ms, time_ms),
            _ if is_grant(event) => overlaps(since_ms, time_ms),
            // A late run also counts for the time at which it was due.
            _ => overlaps(time_ms, time_ms) || since_ms != 0 && overlaps(since_ms, since_ms),
        }
    }

    /// Whether this is a purge or redrive that may have included the job.
    fn may_include_job(&self, event: &Event) -> bool {
        (event.first_job..=event.last_job).contains(&self.job)
            && self.job_queue.as_ref().is_none_or(|it| *it == event.name)
            && (event.action == "redriven" || !self.is_not_purged)
    }

    fn is_about(&self, event: &Event) -> bool {
        let has_name = self.name.is_empty() || self.name == event.name;
        match (self.subject, event.subject()) {
            _ if self.session.is_some() => {
                event.holder.as_ref().map(|it| it.session_id) == self.session
            }
            (Subject::Any, _) => has_name,
            (Subject::Keys, Subject::Keys) => {
                let deleted = KeyRange::new(event.name.clone(), event.end.clone());
                event.name.starts_with(&self.name) || deleted.contains(&self.name)
            }
            (Subject::Schedule, Subject::Queue) if !event.schedule.is_empty() => {
                self.name.is_empty() || self.name == event.schedule
            }
            (asked, is) => has_name && (asked == is || is_lock(asked) && is_lock(is)),
        }
    }
}

/// Whether the event stands for the whole time in which a lock or election was held.
pub(super) fn is_grant(event: &Event) -> bool {
    is_lock(event.subject()) && !matches!(&*event.action, "cleared" | "transfer")
}

fn varint(value: u64) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::encode_varint(value, &mut encoded);
    encoded
}

fn is_lock(subject: Subject) -> bool {
    matches!(subject, Subject::Lock | Subject::Election)
}

fn session_id(hex: &[u8]) -> Result<i64, Invalid> {
    let id = str::from_utf8(hex).ok();
    let id = id.and_then(|hex| u64::from_str_radix(hex, 16).ok());
    let invalid = Invalid::Argument("name: a session ID has up to 16 hex digits");
    id.map(u64::cast_signed).ok_or(invalid)
}
