//! Runs the handler of each job's task.

use std::{collections::BTreeMap, error, fmt, panic::Location, sync::Arc, time::Duration};

use futures_util::future::{self, BoxFuture, FutureExt as _};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Task,
    format::{Call, Rejection},
    strict,
};
use crate::{
    error::Error,
    queue::{
        failure,
        job::{Job, RESULT_BYTES_MAX},
        work::{Next, Worker},
    },
};

/// How many registered tasks the error of an unknown one lists.
const LISTED_MAX: usize = 20;
/// The least delay after an unknown name. A deployment takes minutes, which must not use up the
/// attempts of the new release's jobs.
const UNKNOWN_DELAY: Duration = Duration::from_secs(60);
/// The last attempt after which the default backoff, 32 s by then, is shorter than that.
const UNKNOWN_DELAYED_ATTEMPTS: u32 = 6;

type Running = BoxFuture<'static, Result<Next, String>>;
type Route = Arc<dyn Fn(Call, Job) -> Result<Running, Rejection> + Send + Sync>;

/// The handlers of tasks, by name. Run it with [`Worker::run_tasks`].
///
/// An unknown task or argument name fails the attempt, since a worker of a newer release may know
/// it. The job is retried after a minute, and from its seventh attempt on after its queue's backoff,
/// which by default is longer by then. A job is dead at once if its body is no task, or if an
/// argument is missing or has the wrong type.
#[derive(Clone, Default)]
#[must_use = "a router runs no tasks until a worker has it"]
pub struct Router {
    routes: BTreeMap<&'static str, Route>,
}

/// Why a task's handler did not complete its job. `?` converts any error into one that is retried,
/// and records its causes and the place of the `?`. A `Box<dyn Error + Send + Sync>` first needs
/// `.map_err(|error| error as Box<dyn Error>)`.
#[derive(Debug)]
pub struct TaskError(Kind);

#[derive(Debug)]
enum Kind {
    Failed(String),
    Permanent(String),
    Snoozed(Duration),
    GroupSnoozed(Duration),
}

impl TaskError {
    /// Makes the job dead at once, since a retry cannot help.
    pub fn permanent(error: impl fmt::Display) -> TaskError {
        TaskError(Kind::Permanent(error.to_string()))
    }

    /// Reruns the job after `delay`, without using an attempt.
    pub fn snooze(delay: Duration) -> TaskError {
        TaskError(Kind::Snoozed(delay))
    }

    /// Gives the job back without using an attempt, and pauses its whole group for `delay`; see
    /// [`Claim::snooze_group`](crate::Claim::snooze_group).
    pub fn snooze_group(delay: Duration) -> TaskError {
        TaskError(Kind::GroupSnoozed(delay))
    }
}

/// It cannot also be an [`Error`](error::Error), since every such type converts into it.
impl fmt::Display for TaskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Kind::Failed(error) | Kind::Permanent(error) => f.write_str(error),
            Kind::Snoozed(delay) => write!(f, "snoozed for {delay:?}"),
            Kind::GroupSnoozed(delay) => write!(f, "snoozed with its group for {delay:?}"),
        }
    }
}

impl<E: Into<Box<dyn error::Error>>> From<E> for TaskError {
    #[track_caller]
    fn from(error: E) -> TaskError {
        let place = format!("\n  at {}", Location::caller());
        TaskError(Kind::Failed(failure::with_causes(&*error.into(), &place)))
    }
}

impl Router {
    /// Creates a router without tasks.
    pub fn new() -> Router {
        Router::default()
    }

    /// Adds a task's handler. What it returns becomes the job's result. One that cannot be encoded
    /// [unchanged](Task::strict) is dropped with a warning, and the job still completes. A handler with shared state clones
    /// that for each job, as the example of [`Worker`] does.
    ///
    /// # Panics
    /// If a task with this name has a handler.
    #[track_caller]
    pub fn route<A, R, F, W>(mut self, task: Task<A, R>, handler: F) -> Router
    where
        A: DeserializeOwned,
        R: Serialize + 'static,
        F: Fn(A, Job) -> W + Send + Sync + 'static,
        W: Future<Output = Result<R, TaskError>> + Send + 'static,
    {
        let (name, is_strict) = (task.name, task.is_strict);
        let route = move |call: Call, job: Job| {
            let running = handler(call.into_args()?, job);
            Ok(running
                .map(move |ended| next(name, is_strict, ended))
                .boxed())
        };
        let earlier = self.routes.insert(name, Arc::new(route));
        assert!(earlier.is_none(), "task {name:?} has two handlers");
        self
    }

    /// Runs one job. For a worker that wraps its tasks in other code; see [`Worker::run`].
    pub fn handle(&self, job: Job) -> impl Future<Output = Result<Next, String>> + Send + use<> {
        let attempt = job.attempt();
        self.start(job)
            .unwrap_or_else(|rejection| future::ready(rejected(rejection, attempt)).boxed())
    }

    fn start(&self, job: Job) -> Result<Running, Rejection> {
        let call = Call::decode(job.body()).map_err(Rejection::Invalid)?;
        match self.routes.get(&call.task[..]) {
            Some(route) => route(call, job),
            None => Err(Rejection::Unknown(self.unknown(&call.task))),
        }
    }

    fn unknown(&self, task: &str) -> String {
        let mut known = Vec::from_iter(self.routes.keys().copied().take(LISTED_MAX));
        known.extend((self.routes.len() > LISTED_MAX).then_some("..."));
        let task = &task[..task.floor_char_boundary(200)];
        format!(
            "unknown task {task:?}; this worker has: {}",
            known.join(", ")
        )
    }
}

fn rejected(rejection: Rejection, attempt: u32) -> Result<Next, String> {
    match rejection {
        Rejection::Invalid(error) => Ok(Next::bury(error)),
        Rejection::Unknown(error) if attempt > UNKNOWN_DELAYED_ATTEMPTS => Err(error),
        Rejection::Unknown(error) => Ok(Next::retry_after(error, UNKNOWN_DELAY)),
    }
}

fn next(
    task: &str,
    is_strict: bool,
    ended: Result<impl Serialize, TaskError>,
) -> Result<Next, String> {
    match ended {
        Ok(result) => {
            let checked = is_strict.then(|| strict::check(&result)).transpose();
            let encode = |_| serde_json::to_vec(&result).map_err(|error| error.to_string());
            let encoded = checked.and_then(encode).unwrap_or_else(|error| {
                tracing::warn!(task, %error, "dropping a result that cannot be encoded");
                // Too large to be sent, so the job completes with a dropped result.
                vec![0; RESULT_BYTES_MAX + 1]
            });
            Ok(Next::result(encoded))
        }
        Err(TaskError(Kind::Failed(error))) => Err(error),
        Err(TaskError(Kind::Permanent(error))) => Ok(Next::bury(error)),
        Err(TaskError(Kind::Snoozed(delay))) => Ok(Next::snooze(delay)),
        Err(TaskError(Kind::GroupSnoozed(delay))) => Ok(Next::snooze_group(delay)),
    }
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.routes.keys()).finish()
    }
}

impl Worker {
    /// Like [`Worker::run`], with the handler of each job's task. Needs the cargo feature `tasks`.
    pub async fn run_tasks(self, router: Router) -> Result<(), Error> {
        self.run(move |job| router.handle(job)).await
    }
}
