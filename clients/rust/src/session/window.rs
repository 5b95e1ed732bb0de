//! Keeps a session below the cluster's limit of 4,096 unfinished requests, so that releases and
//! reports on jobs, which bypass this module, always find room. Excess requests queue here.
//!
//! Waits cannot simply queue for room, since those in the cluster may never end. Once the common
//! room is full, equal waits therefore form a line, whose first gets spare room. If that is full
//! too, the first of each line asks the cluster now and then, without waiting.

use std::{
    collections::BTreeMap,
    future,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    sync::{Mutex as Turn, Semaphore, SemaphorePermit},
    time::{Instant, sleep},
};

use crate::error::Error;

/// Room for requests that do not wait, for any waits, and for the first wait of each line.
const CALLS_MAX: usize = 1_024;
const COMMON_WAITS_MAX: usize = 1_024;
const SPARE_WAITS_MAX: usize = 1_536;
/// The interval at which a wait without room asks: a minimum, and a share for each line.
const ASK_INTERVAL_MIN: Duration = Duration::from_millis(500);
const ASK_INTERVAL_PER_LINE: Duration = Duration::from_millis(1);
/// A wait that lasts this long is logged.
pub(crate) const LOG_AFTER: Duration = Duration::from_secs(5);

/// The room for one session's requests.
#[derive(Debug)]
pub(crate) struct Window {
    calls: Semaphore,
    common: Semaphore,
    spare: Semaphore,
    lines: Mutex<BTreeMap<String, Arc<Turn<()>>>>,
}

/// Membership of a line. The last member removes the line.
struct InLine<'a> {
    window: &'a Window,
    key: String,
    turn: Option<Arc<Turn<()>>>,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            calls: Semaphore::new(CALLS_MAX),
            common: Semaphore::new(COMMON_WAITS_MAX),
            spare: Semaphore::new(SPARE_WAITS_MAX),
            lines: Mutex::default(),
        }
    }
}

impl Window {
    /// Waits for room for a request that does not wait in the cluster.
    pub(crate) async fn call(&self) -> SemaphorePermit<'_> {
        room(&self.calls).await
    }

    /// Runs `request` with the remainder of the timeout `wait`, once there is room for it.
    ///
    /// Waits with the same `line` must end in order of arrival anyway. With a timeout of zero,
    /// `request` must fail with a retryable error if it would have to wait.
    pub(crate) async fn wait<T, F>(
        &self,
        line: impl FnOnce() -> String,
        wait: Option<Duration>,
        request: impl Fn(Option<Duration>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let room = match wait {
            Some(Duration::ZERO) => Some(self.call().await),
            _ if self.lines().is_empty() => self.common.try_acquire().ok(),
            _ => None,
        };
        match room {
            Some(_room) => request(wait).await,
            None => Box::pin(self.wait_in_line(line(), wait, request)).await,
        }
    }

    async fn wait_in_line<T, F>(
        &self,
        key: String,
        wait: Option<Duration>,
        request: impl Fn(Option<Duration>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let started = Instant::now();
        let mut expired = pin!(sleep(wait.unwrap_or(Duration::MAX)));
        let turn = Arc::clone(self.lines().entry(key.clone()).or_default());
        let line = InLine {
            window: self,
            key,
            turn: Some(turn),
        };
        let first = tokio::select! {
            biased;
            first = line.turn.as_ref().expect("only `drop` takes it").lock() => first,
            () = &mut expired => return Err(Error::WaitTimedOut),
        };
        let mut common = pin!(room(&self.common));
        let mut spare = pin!(room(&self.spare));
        let mut pause = Duration::ZERO;
        let (_room, is_spare) = loop {
            tokio::select! {
                biased;
                room = &mut common => break (room, false),
                room = &mut spare => break (room, true),
                () = &mut expired => return Err(Error::WaitTimedOut),
                () = sleep(pause) => {}
            }
            let _room = self.call().await;
            match request(Some(Duration::ZERO)).await {
                Err(error) if error.is_retryable() => pause = self.ask_interval(),
                done => return done,
            }
        };
        // A pending request for room would be given some, and keep it.
        common.set(room(&self.common));
        spare.set(room(&self.spare));
        let _first = is_spare.then_some(first);
        // Zero would mean "do not wait".
        let left = |wait: Duration| {
            let left = wait.saturating_sub(started.elapsed());
            left.max(Duration::from_millis(1))
        };
        request(wait.map(left)).await
    }

    fn ask_interval(&self) -> Duration {
        let lines = u32::try_from(self.lines().len()).unwrap_or(u32::MAX);
        ASK_INTERVAL_MIN.max(ASK_INTERVAL_PER_LINE * lines)
    }

    fn lines(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Turn<()>>>> {
        self.lines.lock().expect("the mutex is not poisoned")
    }
}

impl Drop for InLine<'_> {
    fn drop(&mut self) {
        let mut lines = self.window.lines();
        self.turn = None;
        if lines.get(&self.key).map(Arc::strong_count) == Some(1) {
            lines.remove(&self.key);
        }
    }
}

async fn room(semaphore: &Semaphore) -> SemaphorePermit<'_> {
    semaphore.acquire().await.expect("it is never closed")
}

/// Logs once what a wait is for, if it lasts. Never resolves.
pub(crate) async fn log_if_lasting<T>(kind: &str, name: &str) -> T {
    if tracing::enabled!(tracing::Level::INFO) {
        sleep(LOG_AFTER).await;
        tracing::info!("still waiting for the {kind} `{name}`");
    }
    future::pending().await
}
