//! The driver of the Rust client.

mod owners;
mod safe_calls;
mod timestamps;

use std::{
    collections::HashMap,
    env, fmt, future, io, process,
    sync::{Arc, Mutex},
    time::Duration,
};

use conclave_client::{
    Client, Error, Job, Leadership, LockGuard, LossReason, NewJob, Next, Pin, Session,
    SessionOptions,
};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, stdin},
    sync::watch,
    task::AbortHandle,
    time::sleep,
};

enum Grant {
    Lock(LockGuard),
    Leadership(Leadership),
}

struct Driver {
    client: Client,
    ttl: Duration,
    session: tokio::sync::Mutex<Option<Session>>,
    grants: Mutex<HashMap<String, Arc<Grant>>>,
    /// The open transactions, by their timestamps.
    pins: Mutex<HashMap<String, Pin>>,
    commands: Mutex<HashMap<String, AbortHandle>>,
    /// For each `serve`: where to send its stop timeout. The worker drops the receiver on return.
    workers: Mutex<HashMap<String, watch::Sender<Option<Duration>>>>,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The error of the jobs `wrap` and `garble`. Without a cause, it cannot be printed.
#[derive(Debug)]
struct Outer(Option<io::Error>);

impl fmt::Display for Outer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        assert!(self.0.is_some(), "the error has no text");
        f.write_str("outer")
    }
}

impl std::error::Error for Outer {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.0.as_ref()?)
    }
}

#[tokio::test]
#[ignore = "not a test: the scenarios run it as a process"]
#[expect(clippy::print_stdout, reason = "the driver protocol")]
async fn process() {
    let Ok(ttl_ms) = env::var("DRIVER_TTL_MS") else {
        return;
    };
    let mut client = Client::builder(env::var("CONCLAVE_ENDPOINTS").unwrap().split(','));
    if let Some((user, password)) = env::var("CONCLAVE_USER")
        .unwrap_or_default()
        .split_once(':')
    {
        client = client.user(user, password);
    }
    let driver = Arc::new(Driver {
        client: client.connect().unwrap(),
        ttl: Duration::from_millis(ttl_ms.parse().unwrap()),
        session: tokio::sync::Mutex::default(),
        grants: Mutex::default(),
        pins: Mutex::default(),
        commands: Mutex::default(),
        workers: Mutex::default(),
    });
    // Ends the test runner's line.
    println!();
    let mut lines = BufReader::new(stdin()).lines();
    while let Some(line) = lines.next_line().await.unwrap() {
        let (id, own) = (
            line.split(' ').next().unwrap().to_owned(),
            Arc::clone(&driver),
        );
        let command = tokio::spawn(async move { own.run(&Vec::from_iter(line.split(' '))).await });
        driver
            .commands
            .lock()
            .unwrap()
            .insert(id.clone(), command.abort_handle());
        tokio::spawn(async move {
            match command.await {
                Ok(Ok(value)) => println!("{id} ok {value}"),
                Ok(Err(error)) => println!("{id} error {}", reason(error)),
                Err(error) if error.is_cancelled() => println!("{id} error ABORTED"),
                Err(error) => println!("{id} error {error}"),
            }
        });
    }
}

impl Driver {
    async fn run(self: &Arc<Self>, words: &[&str]) -> Result<String, Error> {
        Ok(match *words {
            [id, "lock", name] => {
                let lock = self.session().await?.lock(name).owner(id).await?;
                self.keep(id, lock.token(), Grant::Lock(lock))
            }
            [id, "campaign", name] => {
                let leadership = self.session().await?.campaign(name).owner(id).await?;
                self.keep(id, leadership.term(), Grant::Leadership(leadership))
            }
            [_, "release", id] => {
                let grant = self.grants.lock().unwrap().remove(id).unwrap();
                match Arc::into_inner(grant).unwrap() {
                    Grant::Lock(lock) => lock.release().await?,
                    Grant::Leadership(leadership) => leadership.resign().await?,
                }
                String::new()
            }
            [_, verb @ ("status" | "lost"), id] => {
                let grant = Arc::clone(&self.grants.lock().unwrap()[id]);
                match &*grant {
                    grant if verb == "status" && !grant.remaining().is_zero() => "HELD".to_owned(),
                    Grant::Lock(lock) => loss(lock.lost().await),
                    Grant::Leadership(leadership) => loss(leadership.lost().await),
                }
            }
            [_, "add", name] => self
                .session()
                .await?
                .counter(name)
                .add(1)
                .await?
                .to_string(),
            [_, "put", name, body, ref guard @ ..] => {
                let mut queue = self.session().await?.queue(name);
                if let [lock, token] = guard {
                    queue = queue.guarded(*lock, token.parse().unwrap());
                }
                queue.put(body.to_owned()).await?.number.to_string()
            }
            [_, "work", from, to, millis, ref gate @ ..] => {
                return Err(self.work(from, to, millis, gate.first().copied()).await);
            }
            [_, "abort", id] => {
                self.commands.lock().unwrap()[id].abort();
                String::new()
            }
            _ => return self.run_in_outage(words).await,
        })
    }

    /// The commands for limits, outages and failing handlers.
    async fn run_in_outage(self: &Arc<Self>, words: &[&str]) -> Result<String, Error> {
        match *words {
            [id, "serve", queue, jobs] => self.serve(id, queue, jobs.parse().unwrap()).await?,
            [_, "stop", id, limit] => {
                let worker = self.workers.lock().unwrap()[id].clone();
                worker.send_replace(Some(millis(limit)));
                worker.closed().await;
            }
            [id, "try", name, limit] => {
                let tried = self.client.within(millis(limit), async {
                    let lock = self.session().await?.lock(name).owner(id).try_now().await?;
                    let token = lock.token();
                    lock.release().await.map(|()| token.to_string())
                });
                return tried.await;
            }
            [_, "fill", queue, bytes] => {
                let body = vec![b'x'; bytes.parse().unwrap()];
                let put = self.session().await?.queue(queue).put(body).await;
                return put.map(|put| put.number.to_string());
            }
            [_, verb @ ("cancel" | "redrive"), queue, text] => {
                let search = self
                    .client
                    .queues()
                    .find(queue)
                    .body_contains(text.to_owned());
                let done = match verb {
                    "cancel" => search.cancel_with(None, |_| ()).await?,
                    _ => search.redrive_with(None, |_| ()).await?,
                };
                return Ok(format!("{} {}", done.changed.len(), done.skipped.len()));
            }
            [_, "lead", name] => {
                let campaign = |session: &Session| session.campaign(name);
                let term = |leadership: Arc<Leadership>| async move {
                    leadership.session().counter(name).add(1).await.ok();
                    future::pending::<()>().await;
                };
                self.client.lead(self.options(), campaign, term).await?;
            }
            [id, "nest", first, second, counter] => {
                let session = self.session().await?;
                let outer = session.lock(first).owner(id).await?;
                session.counter(counter).add(1).await?;
                session.counter(counter).wait(2).await?;
                outer.lock(second).await?.release().await?;
                outer.release().await?;
            }
            _ => return self.run_safe_call(words).await,
        }
        Ok(String::new())
    }

    fn options(&self) -> SessionOptions {
        SessionOptions {
            ttl: self.ttl,
            ..SessionOptions::default()
        }
    }

    async fn serve(self: &Arc<Self>, id: &str, queue: &str, jobs: usize) -> Result<(), Error> {
        let (stop, stopped) = watch::channel(None);
        self.workers.lock().unwrap().insert(id.to_owned(), stop);
        let mut asked = stopped.clone();
        let limit = async move { asked.wait_for(Option::is_some).await.unwrap().unwrap() };
        let worker = self.client.worker(queue, self.options()).concurrency(jobs);
        let worker = worker.until_with_timeout(limit);
        worker.run(|job| Arc::clone(self).handle(job)).await
    }

    async fn handle(self: Arc<Self>, job: Job) -> Result<Next, Failure> {
        let body = String::from_utf8_lossy(job.body()).into_owned();
        let time = match body.split_once(' ').unwrap_or((&body, "")) {
            ("sleep", time) => millis(time),
            ("crash", _) => panic!("the handler crashed"),
            ("exit", _) => {
                sleep(Duration::from_millis(300)).await;
                process::exit(1)
            }
            ("linger", time) => return self.linger(job, millis(time)).await,
            ("lock", name) => {
                let lock = self.client.lock(name).await?;
                self.count(format!("{}-locked", job.queue())).await?;
                return Ok(lock.release().await.map(Next::from)?);
            }
            ("hang", _) => future::pending().await,
            ("wrap", _) => return Err(Outer(Some(io::Error::other("inner"))).into()),
            ("garble", _) => return Err(Outer(None).into()),
            _ => return Err("the handler failed".into()),
        };
        let name = format!("{}-ended", job.queue());
        // In a task of its own, since a lost session drops the handler.
        let watched = tokio::spawn(async move {
            tokio::select! {
                () = sleep(time) => Ok(Next::result("done")),
                _ = job.cancelled() => {
                    self.session().await?.counter(name).add(1).await.map(|_| Next::default())
                }
            }
        });
        Ok(watched.await.unwrap()?)
    }

    /// Unlike the other clients, the Rust client leaves it to the program to replace a session.
    async fn session(&self) -> Result<Session, Error> {
        let mut session = self.session.lock().await;
        if session.as_ref().is_none_or(|it| it.remaining().is_zero()) {
            *session = Some(self.client.session(self.options()).await?);
        }
        Ok(session.clone().unwrap())
    }

    fn keep(&self, id: &str, token: u64, grant: Grant) -> String {
        self.grants
            .lock()
            .unwrap()
            .insert(id.to_owned(), Arc::new(grant));
        token.to_string()
    }

    async fn work(&self, from: &str, to: &str, millis: &str, gate: Option<&str>) -> Error {
        let duration = Duration::from_millis(millis.parse().unwrap());
        loop {
            let Ok(session) = self.session().await else {
                continue;
            };
            let handle = |job: Job| {
                let next = NewJob::new([job.body(), &b" rust"[..]].concat()).queue(to);
                let gate = gate.map(|name| session.counter(name));
                async move {
                    sleep(duration).await;
                    if let Some(gate) = gate {
                        gate.wait(1).await?;
                    }
                    Ok::<_, Error>(next)
                }
            };
            match session
                .queue(from)
                .worker()
                .concurrency(8)
                .run(handle)
                .await
            {
                Ok(()) | Err(Error::SessionLost(_)) => {}
                Err(error) => return error,
            }
        }
    }
}

impl Grant {
    fn remaining(&self) -> Duration {
        match self {
            Self::Lock(lock) => lock.remaining(),
            Self::Leadership(leadership) => leadership.remaining(),
        }
    }
}

fn millis(text: &str) -> Duration {
    Duration::from_millis(text.parse().unwrap())
}

fn loss(reason: LossReason) -> String {
    match reason {
        LossReason::Forced { reason } => format!("FORCED {reason}"),
        LossReason::SessionExpired => "SESSION_EXPIRED".to_owned(),
        LossReason::Revoked => "SESSION_REVOKED".to_owned(),
        LossReason::KeyDeleted => "KEY_DELETED".to_owned(),
        other => other.to_string(),
    }
}

fn reason(error: Error) -> String {
    match error {
        Error::NotHolder { .. } => "NOT_HOLDER".to_owned(),
        Error::SessionLost(reason) => loss(reason),
        Error::Server { reason, message } if reason == "RESULT_DROPPED" => {
            format!("{reason} {message}")
        }
        Error::Server { reason, .. } => reason,
        Error::InvalidArgument { reason, message } => format!("{reason} {message}"),
        Error::WaitTimedOut => "WAIT_TIMEOUT".to_owned(),
        Error::LockHeld => "LOCK_HELD".to_owned(),
        Error::Unreachable { .. } | Error::OutcomeUnknown { .. } => format!("UNAVAILABLE {error}"),
        other => other.to_string(),
    }
}
