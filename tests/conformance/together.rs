//! Processes of all languages share one lock and one queue, while they and the members are killed
//! and paused. `CONCLAVE_TOGETHER_JOBS` sets the number of jobs.

use std::{cell::Cell, collections::BTreeMap, env, time::Duration};

use conclave_client::{Client, QueuePolicy, Session};
use conclave_harness::Cluster;
use conclave_testkit::{eventually, ready};
use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::time::sleep;

use super::driver::{Driver, Program};

const TTL: Duration = Duration::from_secs(3);
/// The jobs that are enqueued at a time, just before a fault.
const BATCH: usize = 500;

/// What became of one language's guarded writes.
#[derive(Debug, Default)]
struct Writes {
    acknowledged: Vec<u64>,
    /// Those that a paused holder sent after it had lost the lock, and that the cluster rejected.
    fenced: usize,
    kills: usize,
}

struct Run {
    client: Client,
    endpoints: Vec<String>,
    is_over: Cell<bool>,
}

impl Run {
    fn worker(&self, program: &Program) -> Driver {
        let mut driver = program.start(&self.endpoints, TTL);
        driver.send("work in out 20");
        driver
    }

    /// Runs a worker and a contender in one process after another. Each process is paused until it
    /// loses the lock, and later killed while it holds the lock.
    async fn contend(&self, program: &Program) -> Writes {
        let mut writes = Writes::default();
        while !self.is_over.get() || writes.fenced == 0 {
            let mut driver = self.worker(program);
            for round in 0..30 {
                self.write(&mut driver, round == 10, &mut writes).await;
            }
            driver.send("lock a").reply().await.ok();
            writes.kills += 1;
            assert!(
                writes.fenced > 0 || writes.kills < 5,
                "no stale write was rejected"
            );
        }
        writes
    }

    /// Writes the token under its lock. Any call may fail, since sessions expire.
    async fn write(&self, driver: &mut Driver, pauses: bool, writes: &mut Writes) {
        let lock = driver.send("lock a");
        let id = lock.id;
        let Ok(token) = lock.reply().await else {
            return;
        };
        let token: u64 = token.parse().unwrap();
        if pauses {
            driver.signal(Signal::STOP);
            eventually("the loss of the lock", || async {
                (!self.client.check("a", token).await.ok()?).then_some(())
            })
            .await;
        }
        let write = driver.send(format!("put writes {token} a {token}"));
        driver.signal(Signal::CONT);
        match write.reply().await {
            Ok(_) if pauses => panic!("a stale write with token {token} was applied"),
            Ok(_) => writes.acknowledged.push(token),
            Err(reason) => writes.fenced += usize::from(pauses && reason == "NOT_HOLDER"),
        }
        driver.send(format!("release {id}")).reply().await.ok();
    }

    /// Enqueues the jobs. During each batch, it kills a worker, and kills or pauses a member.
    async fn disturb(
        &self,
        cluster: &mut Cluster,
        session: &Session,
        programs: &[Program],
        jobs: usize,
    ) {
        let mut workers = Vec::from_iter(programs.iter().map(|program| self.worker(program)));
        for (round, first) in (0..jobs).step_by(BATCH).enumerate() {
            let batch = (first..jobs.min(first + BATCH)).map(|job| job.to_string());
            session.queue("in").put_all(batch).await.unwrap();
            sleep(Duration::from_millis(200)).await;
            let killed = round % programs.len();
            workers[killed] = self.worker(&programs[killed]);
            let victim = (cluster.leader().await + round / 2 % 2) % 3;
            if round % 2 == 0 {
                cluster.kill(victim);
                sleep(TTL / 2).await;
                cluster.spawn(victim);
            } else {
                cluster.signal(victim, Signal::STOP);
                sleep(TTL / 2).await;
                cluster.signal(victim, Signal::CONT);
            }
            ready(cluster.ports(victim).0).await;
            self.drain_to(BATCH as u64).await;
        }
        self.drain_to(0).await;
        self.is_over.set(true);
    }

    async fn drain_to(&self, jobs: u64) {
        eventually("finished jobs", || async {
            let it = self
                .client
                .queues()
                .stats("in")
                .await
                .ok()?
                .unwrap_or_default();
            assert_eq!(it.dead, 0);
            (it.ready + it.claimed + it.retrying <= jobs).then_some(())
        })
        .await;
    }

    /// The bodies of a queue's jobs, in the order of their enqueuing.
    async fn bodies(&self, queue: &str) -> Vec<String> {
        let (mut bodies, mut after) = (Vec::new(), 0);
        loop {
            let page = self
                .client
                .queues()
                .jobs_after(queue, after, false)
                .await
                .unwrap();
            let Some(last) = page.last() else {
                return bodies;
            };
            after = last.number;
            let page = page.into_iter().map(|it| it.job.unwrap().body);
            bodies.extend(page.map(|body| String::from_utf8(body.into()).unwrap()));
        }
    }
}

#[tokio::test]
#[expect(clippy::print_stderr, reason = "a long run reports its figures")]
#[ignore = ".ci/run failovers"]
async fn all_languages_lose_no_job_and_make_no_stale_write() {
    let Some(programs) = Program::all() else {
        return;
    };
    let jobs =
        env::var("CONCLAVE_TOGETHER_JOBS").map_or(programs.len() * BATCH, |it| it.parse().unwrap());
    let mut cluster = Cluster::start_with("together", 3, conclave_harness::QUICK_ELECTIONS);
    cluster.leader().await;
    let run = Run {
        client: cluster.client(),
        endpoints: cluster.endpoints(),
        is_over: Cell::new(false),
    };
    let session = cluster.session(&run.client, Duration::from_secs(600)).await;
    // Paused workers claim the last jobs again and again, and the backoff would double each time.
    let policy = QueuePolicy {
        backoff_ms_max: Some(1_000),
        ..QueuePolicy::default()
    };
    run.client.queues().configure("in", policy).await.unwrap();
    let ((), writes) = tokio::join!(
        run.disturb(&mut cluster, &session, &programs, jobs),
        join_all(programs.iter().map(|program| run.contend(program))),
    );

    let (mut done, mut by_language) = (Vec::<usize>::new(), BTreeMap::<_, usize>::new());
    let finished = run.bodies("out").await;
    for (job, language) in finished.iter().map(|body| body.split_once(' ').unwrap()) {
        done.push(job.parse().unwrap());
        *by_language.entry(language).or_default() += 1;
    }
    done.sort_unstable();
    assert!(
        done.into_iter().eq(0..jobs),
        "a job was lost, or completed twice"
    );
    assert_eq!(by_language.len(), programs.len(), "{by_language:?}");

    let written = run.bodies("writes").await.into_iter();
    let written = Vec::from_iter(written.map(|token| token.parse::<u64>().unwrap()));
    assert!(written.is_sorted_by(|one, next| one < next), "{written:?}");
    for (program, writes) in programs.iter().zip(writes) {
        let Writes {
            acknowledged,
            fenced,
            kills,
        } = writes;
        assert!(!acknowledged.is_empty());
        assert!(
            acknowledged
                .iter()
                .all(|token| written.binary_search(token).is_ok())
        );
        let (language, writes) = (program.language, acknowledged.len());
        let jobs = by_language[language];
        eprintln!(
            "{language}: {jobs} jobs, {writes} writes, {fenced} fenced, {kills} holders killed"
        );
    }
}
