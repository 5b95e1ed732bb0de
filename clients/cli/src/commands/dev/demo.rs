//! `conclave dev --demo`: programs that use the cluster, so that the console has something to show.
//! Some are in trouble on purpose: a deadlock, a queue without a worker, jobs that keep failing, and a
//! customer whose webhooks are paused.

use std::{
    convert::Infallible,
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use conclave_client::{
    Client, Delete, Error, GroupLimits, GroupRate, Job, KeyRange, LockRequest, NewInstance, NewJob,
    Next, Put, QueueOptions, QueueSettings, Rule, Session, SessionOptions,
};
use serde_json::{Value, json};
use tokio::{task::JoinSet, time::sleep};

const RESULTS_KEPT: Duration = Duration::from_secs(300);
/// How long a resolved deadlock stays resolved.
const DEADLOCK_PAUSE: Duration = Duration::from_secs(30);
/// An export takes a hundred steps, and so about half a minute.
const EXPORT_ROWS: u64 = 50_000;
const EXPORT_STEP_ROWS: u64 = 500;
const CUSTOMERS: [&str; 3] = ["acme", "globex", "initech"];

/// What a program does in its session.
#[derive(Clone, Copy)]
enum Role {
    Shop,
    Mailer,
    Resizer,
    Accountant,
    Exporter,
    Notifier,
    Deployer,
    Trainer,
    Scheduler,
    Transfer,
}

const PROGRAMS: [(&str, Role, usize); 10] = [
    ("shop", Role::Shop, 3),
    ("mailer", Role::Mailer, 2),
    ("resizer", Role::Resizer, 1),
    ("accountant", Role::Accountant, 1),
    ("exporter", Role::Exporter, 2),
    ("notifier", Role::Notifier, 1),
    ("deployer", Role::Deployer, 3),
    ("trainer", Role::Trainer, 3),
    ("scheduler", Role::Scheduler, 3),
    ("transfer", Role::Transfer, 2),
];

/// Stores some data, and starts programs that run until the result is dropped.
pub(super) async fn start(client: &Client) -> Result<JoinSet<Infallible>, Error> {
    store(client).await?;
    make_history(client).await?;
    let mut programs = JoinSet::new();
    for (name, role, count) in PROGRAMS {
        for n in 1..=count {
            programs.spawn(keep_running(client.clone(), format!("{name}-{n}"), role, n));
        }
    }
    for n in 1..=3 {
        programs.spawn(serve_shards(client.clone(), format!("indexer-{n}")));
    }
    Ok(programs)
}

/// Shares slots with the other indexers. `serve` has its own session, and outlasts outages.
async fn serve_shards(client: Client, name: String) -> Infallible {
    let options = SessionOptions {
        name: name.clone(),
        ..SessionOptions::default()
    };
    let shards = client.slots("search-index", 16).session_options(options);
    loop {
        let served = shards.serve(name.clone(), |slot| async move {
            slot.stepping_down().await;
            Ok::<_, Infallible>(())
        });
        // A new cluster rejects slots until its members have agreed on their version.
        served.await.ok();
        sleep(Duration::from_secs(1)).await;
    }
}

async fn store(client: &Client) -> Result<(), Error> {
    let kv = client.kv();
    for (pool, timeout) in [(10, 30), (25, 30), (25, 5)] {
        let value = format!("host: db.internal\nport: 5432\npool: {pool}\ntimeout: {timeout}s\n");
        kv.put(Put::new("config/shop/database.yaml", value)).await?;
    }
    for (key, value) in [
        ("config/shop/currency", "EUR"),
        ("config/mailer/sender", "shop@example.com"),
        (
            "features/new-checkout",
            r#"{"enabled": true, "percent": 25}"#,
        ),
        ("maintenance", "false"),
    ] {
        kv.put(Put::new(key, value)).await?;
    }
    let settings = QueueSettings {
        attempts_max: Some(3),
        ..QueueSettings::default()
    };
    client.queues().configure("thumbnails", settings).await?;
    // A customer only owns its exports, so a dead one must not halt the later ones.
    let of_owners = QueueOptions {
        unordered: Some(true),
        ..QueueOptions::default()
    };
    client.queues().configure("exports", of_owners).await?;
    let report = NewJob::new("sales by hour").queue("reports");
    client
        .queues()
        .schedule("sales-report", Rule::every(Duration::from_secs(20)), report)
        .await?;
    let digest = NewJob::new("daily digest").queue("mail");
    client
        .queues()
        .schedule("digest", Rule::cron("0 8 * * *"), digest)
        .await?;
    Ok(())
}

/// An incident: a migration hangs, and an operator cleans up.
async fn make_history(client: &Client) -> Result<(), Error> {
    let options = SessionOptions {
        name: "migration".to_owned(),
        ..SessionOptions::default()
    };
    let session = client.session(options).await?;
    let _held = session.lock("deploy").await?;
    let imports = session.queue("imports");
    let queues = client.queues();
    imports
        .put_all(["customers.csv", "orders.csv", "refunds.csv"])
        .await?;
    for claim in imports.take().await? {
        claim.bury("line 7: expected 12 columns, found 11").await?;
    }
    for step in ["customers", "orders"] {
        client
            .kv()
            .put(Put::new(format!("migration/{step}"), "started"))
            .await?;
    }
    client
        .force_release("deploy", "the migration hangs", None)
        .await?;
    queues.purge("imports", false, drop).await?;
    client
        .kv()
        .delete(Delete::new(KeyRange::prefix("migration/")))
        .await?;
    queues.run_schedule("digest").await?;
    session.close().await
}

/// Starts the program again after an error, such as a killed server or a closed session.
async fn keep_running(client: Client, name: String, role: Role, n: usize) -> Infallible {
    loop {
        let options = SessionOptions {
            name: name.clone(),
            ..SessionOptions::default()
        };
        let run = async {
            let session = client.session(options).await?;
            match role {
                Role::Shop => shop(&client, &session, n).await,
                Role::Mailer => {
                    session
                        .queue("mail")
                        .worker()
                        .concurrency(4)
                        .run(send)
                        .await
                }
                Role::Resizer => {
                    session
                        .queue("thumbnails")
                        .worker()
                        .concurrency(4)
                        .run(resize)
                        .await
                }
                Role::Accountant => request_exports(&session).await,
                Role::Exporter => {
                    session
                        .queue("exports")
                        .worker()
                        .concurrency(2)
                        .run(export)
                        .await
                }
                Role::Notifier => notify(&client, &session).await,
                Role::Deployer => hold(|| session.lock("deploy")).await,
                Role::Trainer => hold(|| session.lock("gpus").limit(4).permits(2)).await,
                Role::Scheduler => lead(&session, n).await,
                Role::Transfer => transfer(&session, n).await,
            }
        };
        if let Err(error) = run.await {
            tracing::debug!(name, %error, "a demo program failed");
        }
        pause(1_000).await;
    }
}

async fn shop(client: &Client, session: &Session, n: usize) -> Result<(), Error> {
    let instance =
        NewInstance::new(format!("10.0.0.{n}:8080"))?.metadata(json!({"zone": format!("eu-{n}")}));
    let _registered = client.service("services/shop")?.register(instance).await?;
    let _reading = session.lock("schema").shared().await?;
    loop {
        let order = session.counter("orders").add(1).await?;
        let mail = NewJob::new(format!(r#"{{"template": "receipt", "order": {order}}}"#));
        session
            .queue("mail")
            .put(mail.keep_result(RESULTS_KEPT))
            .await?;
        if order % 4 == 0 {
            let kind = if order % 400 == 4 { "heic" } else { "jpg" };
            session
                .queue("thumbnails")
                .put(format!("uploads/{order}.{kind}"))
                .await?;
        }
        pause(250).await;
    }
}

async fn send(_: Job) -> Result<Next, Infallible> {
    pause(400).await;
    Ok(Next::result("250 queued for delivery"))
}

async fn resize(job: Job) -> Result<(), &'static str> {
    pause(800).await;
    if job.body().ends_with(b".heic") {
        Err("unsupported image format: HEIC")
    } else {
        Ok(())
    }
}

/// The key limits each customer to one unfinished export.
async fn request_exports(session: &Session) -> Result<(), Error> {
    loop {
        for customer in CUSTOMERS {
            let body = format!(r#"{{"task":"export_orders","args":{{"customer":"{customer}"}}}}"#);
            let job = NewJob::new(body)
                .group(customer)
                .key(customer)
                .keep_result(RESULTS_KEPT);
            session.queue("exports").put(job).await?;
            pause(3_000).await;
        }
    }
}

/// Reports its progress. One customer's exports fail halfway, and then resume from there.
async fn export(job: Job) -> Result<Next, String> {
    let saved: Option<Value> = job
        .progress()
        .and_then(|text| serde_json::from_str(&text).ok());
    let mut done = saved.and_then(|it| it["done"].as_u64()).unwrap_or(0);
    while done < EXPORT_ROWS {
        pause(300).await;
        done += EXPORT_STEP_ROWS;
        let progress = json!({"done": done, "total": EXPORT_ROWS});
        job.set_progress(progress.to_string())
            .map_err(|error| error.to_string())?;
        if job.group() == "globex" && done == EXPORT_ROWS / 2 {
            return Err("the database closed the connection".to_owned());
        }
    }
    let file = format!("exports/{}.csv", job.number());
    Ok(Next::result(
        json!({"file": file, "rows": done}).to_string(),
    ))
}

/// Sends webhooks, with a rate for each customer.
async fn notify(client: &Client, session: &Session) -> Result<(), Error> {
    let queues = client.queues();
    let rate = GroupRate {
        rate_max: Some(2),
        ..GroupRate::default()
    };
    queues.configure("webhooks", rate).await?;
    let larger = GroupLimits::default().rate(10, Duration::from_secs(1));
    queues.limit_group("webhooks", "globex", larger).await?;
    let worker = session.queue("webhooks").worker().concurrency(3);
    tokio::select! {
        ended = worker.run(deliver) => ended,
        ended = announce_orders(session) => ended,
    }
}

async fn announce_orders(session: &Session) -> Result<(), Error> {
    for event in 0_u64.. {
        let body = format!(r#"{{"event": "order.paid", "id": {event}}}"#);
        let jobs = CUSTOMERS.map(|customer| NewJob::new(body.clone()).group(customer));
        session.queue("webhooks").put_all(jobs).await?;
        pause(2_000).await;
    }
    Ok(())
}

/// One customer's server answers each twentieth webhook with "429, Retry-After: 20".
async fn deliver(job: Job) -> Result<Next, serde_json::Error> {
    pause(200).await;
    let event: Value = serde_json::from_slice(job.body())?;
    let is_rejected = event["id"].as_u64().is_some_and(|id| id % 20 == 0) && job.snoozes() == 0;
    if job.group() == "acme" && is_rejected {
        return Ok(Next::snooze_group(Duration::from_secs(20)));
    }
    Ok(Next::default())
}

async fn hold(request: impl Fn() -> LockRequest) -> Result<(), Error> {
    loop {
        let guard = request().await?;
        tokio::select! {
            () = pause(12_000) => guard.release().await?,
            _ = guard.lost() => {}
        }
    }
}

async fn lead(session: &Session, n: usize) -> Result<(), Error> {
    loop {
        session
            .campaign("scheduler")
            .value(format!("10.0.1.{n}:9000"))
            .await?
            .lost()
            .await;
    }
}

/// Two of these take the same two locks in opposite order.
async fn transfer(session: &Session, n: usize) -> Result<(), Error> {
    let accounts = ["accounts/checking", "accounts/savings"];
    loop {
        session.barrier("transfers", 2).wait().await?;
        let from = session.lock(accounts[n % 2]).await?;
        sleep(Duration::from_secs(1)).await;
        tokio::select! {
            to = session.lock(accounts[(n + 1) % 2]) => drop(to?),
            _ = from.lost() => {}
        }
        drop(from);
        sleep(DEADLOCK_PAUSE).await;
    }
}

/// Sleeps for half to one and a half times this long.
async fn pause(millis: u64) {
    let random = RandomState::new().hash_one(0) % millis;
    sleep(Duration::from_millis(millis / 2 + random)).await;
}
