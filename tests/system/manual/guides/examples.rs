// Generated from docs/guides by `CONCLAVE_GENERATE=1 cargo test`.

pub const ALL: &[super::Example] = &[
|client| Box::pin(async move {
use conclave_client::{Error, SessionOptions};

let session = client.session(SessionOptions::default()).await?;
let barrier = session.barrier("phases", 2);
let worker = async || {
    for phase in ["map", "reduce"] {
        if barrier.wait().await?.index == 0 {
            println!("everybody is ready to {phase}");
        }
    }
    Ok::<(), Error>(())
};

// Usually, each party is a different process.
tokio::try_join!(worker(), worker())?;
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::config::{Format, Import, Rollback};

let kv = client.kv();
let entries = Format::Env.parse(b"color=green\nsize=01\n")?;
kv.import(&Import::new("shop/", entries)).await?;

let entries = Format::Json.parse(br#"{"color": "purpel"}"#)?;
let changes = kv.import(&Import::new("shop/", entries).prune()).await?;
for event in kv.history("shop/color", None, 10).await?.events {
    println!("{} {:?}", event.kv.mod_revision, event.kv.value);
}

let plan = kv.plan_rollback(&Rollback::prefix("shop/", changes.base_revision)).await?;
println!("restoring {} keys", plan.changes().len());
plan.apply().await?;
print!("{}", Format::Json.write(&kv.export("shop/", None).await?.entries)?);
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::Put;

let staging = client.namespace("staging/");
let lock = staging.lock("deploy").await?;
staging.kv().guarded(lock.name(), lock.token()).put(Put::new("color", "green")).await?;

assert!(client.check("staging/deploy", lock.token()).await?);
assert_eq!(client.kv().get("staging/color").await?.count, 1);
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::SessionOptions;

let session = client.session(SessionOptions::default()).await?;
let done = session.counter("export/done");

// Usually, each addition comes from a different process.
let (total, _, _) = tokio::try_join!(done.wait(2), done.add(1), done.add(1))?;
println!("{total} parts are done");
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::{Error, SessionOptions};

let session = client.session(SessionOptions::default()).await?;
match session.counter("tickets").add_within(1, ..=100).await {
    Ok(sold) => println!("sold ticket {sold}"),
    Err(Error::OutOfBounds { value }) => println!("sold out at {value}"),
    Err(error) => return Err(error.into()),
}
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::SessionOptions;

let session = client.session(SessionOptions::default()).await?;
let invoice = session.sequence("invoices").next("2 apples").await?;
println!("invoice {} is at {:?}", invoice.number, invoice.key);

// With `bound`, the key is deleted when the session ends.
let worker = session.sequence("workers").bound().next("10.0.0.7").await?;
println!("this is worker {}", worker.number);
Ok(())
}),
|client| Box::pin(async move {
use std::time::Duration;

use conclave_client::NewInstance;
use tonic::transport::{Server, server::TcpIncoming};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

let service = client.service("services/health")?;

// In each server: listen, then register.
let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?;
let instance = NewInstance::new(incoming.local_addr()?.to_string())?;
let (_, health) = tonic_health::server::health_reporter();
tokio::spawn(Server::builder().serve_with_incoming(health, incoming));
let registration = service.register(instance).await?;

// In each client:
let timeout = Duration::from_secs(2);
let channel = service.channel_with(move |it| Ok(it.endpoint()?.timeout(timeout))).await?;
HealthClient::new(channel).check(HealthCheckRequest::default()).await?;

// To stop without a failed call: deregister, keep serving for a second, then shut down.
registration.deregister().await?;
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::Put;

client.kv().put(Put::new("config/color", "green")).await?;
let mut config = client.cache("config/").await?;
assert_eq!(config.snapshot().len(), 1);    // no call to the cluster

let written = client.kv().put(Put::new("config/color", "blue")).await?;
let snapshot = config.changed().await;
assert_eq!(snapshot.revision(), written.revision);
println!("{:?}", snapshot.get("config/color"));
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::{Put, Session, SessionOptions};

let campaign = |session: &Session| session.campaign("primary").value("10.0.0.7:5432");
let written = client.lead(SessionOptions::default(), campaign, |leadership| {
    let kv = client.kv().guarded(leadership.name(), leadership.term());
    async move { kv.put(Put::new("primary-state", "ready")).await }
})
.await?;
println!("wrote revision {}", written?.revision);
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::SessionOptions;

let mut observer = client.observe("database");
assert!(observer.next().await?.leader.is_none());

let session = client.session(SessionOptions::default()).await?;
let leadership = session.campaign("database").value("10.0.0.7:5432").await?;
leadership.proclaim("10.0.0.7:6432").await?;    // publishes a new value
leadership.resign().await?;

// Prints both addresses, and ends at the resignation.
while let Some(leader) = observer.next().await?.leader {
    println!("term {}: {:?}", leader.term, leader.value);
}
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::{Compare, Put, Txn};

let kv = client.kv();
loop {
    let found = kv.get("config/hosts").await?;
    let (mut hosts, revision) = match found.kvs.first() {
        Some(key) => (key.value.to_vec(), key.mod_revision),
        None => (Vec::new(), 0),
    };
    hosts.extend_from_slice(b"10.0.0.7\n");
    let unchanged = Compare::mod_revision("config/hosts").equals(revision);
    let update = Txn::when([unchanged]).then([Put::new("config/hosts", hosts)]);
    if kv.txn(update).await?.succeeded {
        break;
    }
}
Ok(())
}),
|client| Box::pin(async move {
use std::time::Duration;

use conclave_client::{EventKind, KeyRange, Put, Watch};

let services = KeyRange::prefix("services/");
let found = client.kv().get(services.clone()).await?;
let mut watch = client.watch(Watch::new(services).from_revision(found.revision + 1)).await?;

// A service registers and leaves.
let lease = client.lease(Duration::from_secs(10)).await?;
client.kv().put(Put::new("services/web/b", "10.0.0.8:80").lease(lease.id())).await?;
lease.revoke().await?;

'watching: loop {
    for event in watch.next().await? {
        println!("{:?} {:?}", event.kind, event.kv.key);
        if event.kind == EventKind::Delete {
            break 'watching;
        }
    }
}
Ok(())
}),
|client| Box::pin(async move {
async fn deploy(token: u64) {
    println!("deploying with token {token}");
}

client.lock("deploy").run(async |lock| deploy(lock.token()).await).await?;
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::{Error, Put};

let lock = client.lock("deploy").await?;
let kv = client.kv().guarded(lock.name(), lock.token());
kv.put(Put::new("shop/version", "2")).await?;

lock.release().await?;
let late = kv.put(Put::new("shop/version", "1")).await;
assert!(matches!(late, Err(Error::NotHolder { .. })));
Ok(())
}),
|client| Box::pin(async move {
use std::time::Duration;

use conclave_client::{JobOutcome, NewJob, Next, QueueSettings};

let queues = client.queues();
let retries = QueueSettings {
    attempts_max: Some(5),
    backoff_ms: Some(200),
    ..QueueSettings::default()
};
queues.configure("mail", retries).await?;

let queue = client.queue("mail");
let mail = NewJob::new("ann@example.com").keep_result(Duration::from_secs(60));
let number = queue.put(mail).await?.number;

// A service would stop at a signal. This worker stops when the job has finished.
let finished = async move {
    let _ = client.queues().wait(number).await;
};
queue
    .worker()
    .until(finished)
    .run(|job| async move {
        if job.attempt() == 1 {
            return Err("mail server is busy");    // retried after the backoff
        }
        println!("sending to {:?}", job.body());
        Ok(Next::result("sent"))
    })
    .await?;
assert_eq!(queues.wait(number).await?, JobOutcome::Done("sent".into()));
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::{NewJob, Rule};

let rule = Rule::cron("0 3 * * *").zone("Europe/Berlin");
let report = NewJob::new("all").queue("reports");
client.queues().schedule("nightly", rule, report).await?;
Ok(())
}),
|client| Box::pin(async move {
let writer = client.lock("db").await?;
writer.downgrade().await?;
assert!(writer.is_shared());

let reader = client.lock("db").shared().await?;
assert!(reader.token() > writer.token());
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::LockSpec;

let request = client.lock("accounts/ann").with("accounts/bob");
let locks = request.with(LockSpec::semaphore("transfers", 1, 10)).await?;
assert!(client.check("accounts/bob", locks.token()).await?);
locks.release().await?;
Ok(())
}),
|client| Box::pin(async move {
use conclave_client::tasks::{Router, Task};

#[derive(serde::Serialize, serde::Deserialize)]
struct Mail {
    to: String,
}
const SEND: Task<Mail, String> = Task::new("send");

let router = Router::new().route(SEND, async |mail, _job| Ok(format!("sent to {}", mail.to)));
tokio::spawn(client.queue("mail").worker().run_tasks(router));

let job = SEND.job(&Mail { to: "ann".into() })?.priority(5); // or schedule it
let put = client.queue("mail").put(job).await?;
println!("{}", SEND.result(&client.queue("mail"), put.number).await?);
Ok(())
}),
|client| Box::pin(async move {
let first = client.timestamp().await?;
let second = client.timestamp().await?;
assert!(first < second);
Ok(())
}),
|client| Box::pin(async move {
use std::time::Duration;

let session = client.session(Default::default()).await?;
let gc = session.safe_point("db");
let pin = gc.pin().await?;
let start = pin.timestamp();    // fresh, and readable until the pin ends
gc.hold("backup", start, Duration::from_secs(3600)).await?;    // repeat to renew
pin.check().await?;    // after the last read, and before the commit
pin.finish()?;    // fails if the session was lost
gc.release("backup").await?;
let safe = gc.advance(Duration::from_secs(600)).await?;    // nobody reads below this
assert!(safe <= start);
Ok(())
}),
];
