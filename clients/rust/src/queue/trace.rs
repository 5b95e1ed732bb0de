//! Passes the W3C trace context from producers to workers, and on to follow-up jobs.

#[cfg(feature = "opentelemetry")]
mod spans;

use conclave_proto::v1;

#[cfg(feature = "opentelemetry")]
pub(crate) use self::spans::Attempt;
use super::Headers;

const PARENT: &str = "traceparent";
const STATE: &str = "tracestate";
/// The length of a `traceparent` of version 00.
const PARENT_BYTES: usize = 55;
/// W3C Trace Context allows dropping a longer `tracestate`.
const STATE_BYTES_MAX: usize = 512;
/// The cluster's limit for the headers of a job.
const HEADERS_BYTES_MAX: usize = 16 << 10;
/// Covers the names of both headers, and their encoding.
const OVERHEAD_BYTES: usize = 48;

tokio::task_local! {
    static CURRENT: Option<TraceContext>;
}

/// A position in a distributed trace. Jobs carry it in the headers `traceparent` and `tracestate`.
///
/// A job without a `traceparent` header gets the current context when it is put, unless that would
/// exceed a size limit. In a [`Worker`](crate::Worker)'s handler and for follow-up jobs, that is the
/// running job's. With the cargo feature `opentelemetry`, it is the current span's, except in
/// [`TraceContext::scope`], and a worker runs each attempt in a span of the global tracer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceContext {
    parent: String,
    state: String,
}

impl TraceContext {
    /// `None` if `traceparent` is invalid. Drops a `tracestate` that is too long or not printable.
    pub fn new(traceparent: &str, tracestate: &str) -> Option<TraceContext> {
        let (parent, state) = (traceparent.trim(), tracestate.trim());
        let is_printable = state.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        let has_state = is_printable && state.len() <= STATE_BYTES_MAX;
        is_valid(parent).then(|| TraceContext {
            // Later versions may append fields, which this one must not pass on.
            parent: format!("00{}", &parent[2..PARENT_BYTES]),
            state: if has_state { state } else { "" }.to_owned(),
        })
    }

    /// The `traceparent` header.
    pub fn traceparent(&self) -> &str {
        &self.parent
    }

    /// The `tracestate` header; empty if there is none.
    pub fn tracestate(&self) -> &str {
        &self.state
    }

    /// Runs `work` with this context. Tasks that it spawns do not inherit it.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(Some(self), work)
    }

    pub(crate) fn of(headers: &Headers) -> Option<TraceContext> {
        let parent = headers.get(PARENT)?;
        TraceContext::new(parent, headers.get(STATE).map_or("", String::as_str))
    }

    pub(crate) fn current() -> Option<TraceContext> {
        let scoped = CURRENT.try_with(Option::clone).ok().flatten();
        #[cfg(feature = "opentelemetry")]
        let scoped = scoped.or_else(spans::current);
        scoped
    }

    /// Adds this context to the jobs that have none, if all of them together may grow by `room`.
    pub(crate) fn add_to(&self, jobs: &mut [v1::NewJob], room: usize) {
        let bytes = self.parent.len() + self.state.len() + OVERHEAD_BYTES;
        let takes_it = |job: &&mut v1::NewJob| {
            let headers = job.headers.iter();
            let used: usize = headers.map(|(name, value)| name.len() + value.len()).sum();
            !job.headers.contains_key(PARENT) && used + bytes <= HEADERS_BYTES_MAX
        };
        for job in jobs.iter_mut().filter(takes_it).take(room / bytes) {
            job.headers.insert(PARENT.to_owned(), self.parent.clone());
            if !self.state.is_empty() && !job.headers.contains_key(STATE) {
                job.headers.insert(STATE.to_owned(), self.state.clone());
            }
        }
    }
}

/// One run of a handler. Without spans, it only passes the job's context on.
#[cfg(not(feature = "opentelemetry"))]
pub(crate) struct Attempt(Option<TraceContext>);

#[cfg(not(feature = "opentelemetry"))]
impl Attempt {
    pub(crate) fn begin(job: &super::job::Job) -> Attempt {
        Attempt(job.trace())
    }

    pub(crate) fn run<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self.0, work)
    }
}

fn is_valid(parent: &str) -> bool {
    let is_hex = |field: &str, digits| {
        field.len() == digits
            && field
                .bytes()
                .all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |field: &str, digits| is_hex(field, digits) && field.bytes().any(|it| it != b'0');
    match Vec::from_iter(parent.splitn(5, '-'))[..] {
        ["ff", ..] | ["00", _, _, _, _] => false,
        [version, trace, span, flags, ..] => {
            is_hex(version, 2) && is_id(trace, 32) && is_id(span, 16) && is_hex(flags, 2)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "0123456789abcdef0123456789abcdef-0123456789abcdef";

    #[test]
    fn only_valid_contexts_are_passed_on() {
        let parent = |text: String| TraceContext::new(&text, "").map(|it| it.parent);
        let valid = Some(format!("00-{IDS}-01"));
        assert_eq!(parent(format!(" 00-{IDS}-01\n")), valid);
        assert_eq!(parent(format!("07-{IDS}-01-more")), valid);
        for invalid in [
            format!("00-{IDS}-01-more"),
            format!("ff-{IDS}-01"),
            format!("00-{}-01", IDS.to_uppercase()),
            format!("00-{}-0123456789abcdef-01", "0".repeat(32)),
            format!("00-{IDS}"),
            "é".repeat(40),
        ] {
            assert_eq!(parent(invalid), None);
        }
    }

    #[test]
    fn a_context_never_replaces_another_or_exceeds_a_limit() {
        let context = TraceContext::new(&format!("00-{IDS}-01"), "a=b").unwrap();
        let job = |name: &str, bytes| v1::NewJob {
            headers: [(name.to_owned(), "x".repeat(bytes))].into(),
            ..v1::NewJob::default()
        };
        let full = job("a", HEADERS_BYTES_MAX - 1);
        let mut jobs = [job(PARENT, 1), full, job("a", 1), job("a", 1)];
        context.add_to(&mut jobs, 150);
        assert_eq!(jobs.map(|job| job.headers.len()), [1, 1, 3, 1]);
    }
}
