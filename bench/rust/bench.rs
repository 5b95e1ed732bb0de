//! Benchmark workloads. Each client has one request in flight, and a session if it needs one.
//!
//! Only operations within the measurement window are counted. An operation of two calls (lock and
//! unlock, campaign and resign) counts once.

use std::{
    cell::RefCell,
    error::Error,
    fmt::Display,
    fs,
    rc::Rc,
    time::{Duration, Instant},
};

use etcd_client::{Client, GetOptions, LockOptions, ResignOptions, Txn, TxnOp, WatchOptions};
use etcd_compat::{Access, Arguments, connect};
use tokio::task::LocalSet;

type Failure = Box<dyn Error>;

/// The default workloads.
const WORKLOADS: [&str; 8] = [
    "put",
    "get",
    "lock",
    "hot-lock-16",
    "hot-lock-64",
    "campaign",
    "keep-alive",
    "watch",
];
/// Time to establish connections and warm caches before measuring.
const WARM_UP: Duration = Duration::from_millis(500);
const LEASE_SECONDS: i64 = 120;
const VALUE: [u8; 128] = [b'v'; 128];
/// The number of clients that log in continuously during `put-and-logins`.
const LOGINS_BESIDE: usize = 4;
/// Keys per transaction when preloading.
const KEYS_OF_TXN: usize = 100;

/// State shared by the clients of a workload.
struct Plan {
    clients: Vec<Client>,
    count: usize,
    name: String,
    /// Puts and gets choose uniformly among this many keys; 0 means one key per client.
    keys: usize,
    /// The credentials for logins.
    user: (String, String),
    begin: Instant,
    end: Instant,
    /// In microseconds.
    latencies: RefCell<Vec<u64>>,
}

impl Plan {
    fn is_running(&self) -> bool {
        Instant::now() < self.end
    }

    fn done(&self, since: Instant) {
        let now = Instant::now();
        if since >= self.begin && now <= self.end {
            let micros = now.duration_since(since).as_micros();
            let micros = u64::try_from(micros).unwrap_or(u64::MAX);
            self.latencies.borrow_mut().push(micros);
        }
    }
}

/// The result of one workload.
#[derive(Clone, Debug)]
pub struct Measured {
    name: String,
    clients: usize,
    connections: usize,
    seconds: usize,
    keys: usize,
    ops: usize,
    /// Median latency, in microseconds.
    pub p50_us: u64,
    pub p99_us: u64,
    max_us: u64,
    /// CPU time of all servers per operation, if their process IDs are known.
    pub server_cpu_us: Option<u64>,
}

/// Benchmark options.
#[derive(Clone, Debug)]
pub struct Bench {
    pub names: Vec<String>,
    pub access: Access,
    clients: usize,
    connections: usize,
    seconds: usize,
    keys: usize,
}

impl Bench {
    pub fn new(arguments: &Arguments) -> Self {
        let names = match &arguments.names[..] {
            [] => WORKLOADS.iter().map(|name| (*name).to_owned()).collect(),
            named => named.to_vec(),
        };
        Self {
            names,
            access: Access::new(arguments),
            clients: arguments.number("clients", 64),
            connections: arguments.number("connections", 4),
            seconds: arguments.number("seconds", 5),
            keys: arguments.number("keys", 0),
        }
    }

    /// Runs one workload.
    pub async fn run(
        &self,
        name: &str,
        endpoints: &[String],
        pids: &[String],
    ) -> Result<Measured, Failure> {
        let count = match name {
            "hot-lock-16" => 16,
            _ => self.clients,
        };
        let mut clients = Vec::new();
        for _ in 0..self.connections {
            clients.push(connect(endpoints, &self.access).await?);
        }
        let work = workload(self, name, clients, count, pids);
        LocalSet::new().run_until(work).await
    }
}

/// Runs the named workloads, or all, and prints a line for each.
pub async fn run(endpoints: &[String], arguments: &Arguments) -> Result<(), Failure> {
    let bench = Bench::new(arguments);
    let pids = arguments.list("pids");
    for name in &bench.names {
        println!("{}", bench.run(name, endpoints, &pids).await?.json());
    }
    Ok(())
}

async fn workload(
    bench: &Bench,
    name: &str,
    mut clients: Vec<Client>,
    count: usize,
    pids: &[String],
) -> Result<Measured, Failure> {
    let mut leases = Vec::new();
    for number in 0..count {
        let of = number % clients.len();
        leases.push(clients[of].lease_grant(LEASE_SECONDS, None).await?.id());
    }
    let keys = match name {
        "put" | "get" => bench.keys,
        _ => 0,
    };
    fill(&clients, keys).await?;
    let begin = Instant::now() + WARM_UP;
    let plan = Rc::new(Plan {
        clients,
        count,
        name: format!("bench/{name}/{}", std::process::id()),
        keys,
        user: bench.access.user.clone().unwrap_or_default(),
        begin,
        end: begin + Duration::from_secs(bench.seconds as u64),
        latencies: RefCell::new(Vec::new()),
    });
    let mut running = Vec::new();
    if name == "put-and-logins" {
        for number in 0..LOGINS_BESIDE {
            let plan = plan.clone();
            running.push(tokio::task::spawn_local(async move {
                while plan.is_running() {
                    log_in(&plan, number).await?;
                }
                Ok(())
            }));
        }
    }
    for (number, lease) in leases.iter().copied().enumerate() {
        let (plan, name) = (plan.clone(), name.to_owned());
        running.push(tokio::task::spawn_local(async move {
            match name.as_str() {
                "put" | "put-and-logins" => put(&plan, number).await,
                "get" => get(&plan, number).await,
                "lock" => lock(&plan, number, lease, format!("{}/{number}", plan.name)).await,
                "hot-lock-16" | "hot-lock-64" => {
                    lock(&plan, number, lease, plan.name.clone()).await
                }
                "campaign" => campaign(&plan, number, lease).await,
                "keep-alive" => keep_alive(&plan, number, lease).await,
                "watch" => watch(&plan, number).await,
                "login" => login(&plan, number).await,
                _ => Err(format!("unknown workload {name}").into()),
            }
        }));
    }
    tokio::time::sleep_until(plan.begin.into()).await;
    let before = cpu_time(pids);
    tokio::time::sleep_until(plan.end.into()).await;
    let used = cpu_time(pids) - before;
    for client in running {
        client.await??;
    }
    for (number, lease) in leases.into_iter().enumerate() {
        let mut client = plan.clients[number % plan.clients.len()].clone();
        client.lease_revoke(lease).await?;
    }
    let used = (!pids.is_empty()).then_some(used);
    Ok(measured(name, &plan, bench.seconds, used))
}

fn measured(name: &str, plan: &Plan, seconds: usize, used: Option<Duration>) -> Measured {
    let mut latencies = plan.latencies.take();
    latencies.sort_unstable();
    let ops = latencies.len();
    let quantile = |percent: usize| {
        let at = (ops * percent / 100).min(ops.saturating_sub(1));
        latencies.get(at).copied().unwrap_or_default()
    };
    let per_op = |used: Duration| u64::try_from(used.as_micros() / ops.max(1) as u128);
    Measured {
        name: name.to_owned(),
        clients: plan.count,
        connections: plan.clients.len(),
        seconds,
        keys: plan.keys,
        ops,
        p50_us: quantile(50),
        p99_us: quantile(99),
        max_us: quantile(100),
        server_cpu_us: used.and_then(|used| per_op(used).ok()),
    }
}

impl Measured {
    pub fn ops_s(&self) -> u64 {
        (self.ops / self.seconds.max(1)) as u64
    }

    fn json(&self) -> String {
        let mut fields = vec![
            ("clients", self.clients as u64),
            ("connections", self.connections as u64),
            ("keys", self.keys as u64),
            ("max_us", self.max_us),
            ("ops", self.ops as u64),
            ("ops_s", self.ops_s()),
            ("p50_us", self.p50_us),
            ("p99_us", self.p99_us),
            ("seconds", self.seconds as u64),
        ];
        fields.extend(self.server_cpu_us.map(|us| ("server_cpu_us_per_op", us)));
        let fields = fields
            .iter()
            .map(|(field, value)| format!("\"{field}\":{value}"));
        let fields: Vec<_> = fields.collect();
        format!("{{\"bench\":\"{}\",{}}}", self.name, fields.join(","))
    }
}

/// The user and system CPU time of these processes so far.
fn cpu_time(pids: &[String]) -> Duration {
    /// The unit of CPU times in /proc.
    const TICKS_PER_SECOND: u64 = 100;
    let ticks = pids.iter().map(|pid| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let rest = stat.rsplit(") ").next().unwrap_or_default();
        let fields: Vec<_> = rest.split(' ').collect();
        let field = |at: usize| fields.get(at).and_then(|f| f.parse().ok()).unwrap_or(0u64);
        field(11) + field(12)
    });
    Duration::from_millis(ticks.sum::<u64>() * 1000 / TICKS_PER_SECOND)
}

impl Plan {
    fn client(&self, number: usize) -> Client {
        self.clients[number % self.clients.len()].clone()
    }
}

/// Preloads the keys, unless they exist.
async fn fill(clients: &[Client], keys: usize) -> Result<(), Failure> {
    let range = GetOptions::new().with_prefix().with_count_only();
    let mut client = clients[0].clone();
    let there = client
        .get(format!("bench/of-{keys}/"), Some(range))
        .await?
        .count();
    if usize::try_from(there) == Ok(keys) {
        return Ok(());
    }
    let mut filling = Vec::new();
    let txns = keys.div_ceil(KEYS_OF_TXN);
    for (number, client) in clients.iter().cycle().take(64).enumerate() {
        let mut client = client.clone();
        filling.push(tokio::task::spawn_local(async move {
            for txn in (number..txns).step_by(64) {
                let keys_of = txn * KEYS_OF_TXN..keys.min((txn + 1) * KEYS_OF_TXN);
                let puts = keys_of.map(|key| TxnOp::put(drawn_key(keys, key), VALUE, None));
                let txn = Txn::new().and_then(puts.collect::<Vec<_>>());
                client.txn(txn).await?;
            }
            Ok::<_, etcd_client::Error>(())
        }));
    }
    for part in filling {
        part.await??;
    }
    Ok(())
}

fn drawn_key(keys: usize, key: impl Display) -> String {
    format!("bench/of-{keys}/{key:0>8}")
}

/// Returns a generator of the keys that a client puts or gets.
fn keys_of(plan: &Plan, number: usize) -> impl FnMut() -> String {
    let (own, keys) = (format!("{}/{number}", plan.name), plan.keys as u64);
    let mut drawn = number as u64;
    move || {
        if keys == 0 {
            return own.clone();
        }
        // Knuth's linear congruential generator; its high bits are the better ones.
        drawn = drawn
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        drawn_key(keys as usize, (drawn >> 33) % keys)
    }
}

async fn put(plan: &Plan, number: usize) -> Result<(), Failure> {
    let mut client = plan.client(number);
    let mut key = keys_of(plan, number);
    while plan.is_running() {
        let since = Instant::now();
        client.put(key(), VALUE, None).await?;
        plan.done(since);
    }
    Ok(())
}

async fn login(plan: &Plan, number: usize) -> Result<(), Failure> {
    while plan.is_running() {
        let since = Instant::now();
        log_in(plan, number).await?;
        plan.done(since);
    }
    Ok(())
}

async fn log_in(plan: &Plan, number: usize) -> Result<(), Failure> {
    let (name, password) = plan.user.clone();
    let mut auth = plan.client(number).auth_client();
    auth.authenticate(name, password).await?;
    Ok(())
}

async fn get(plan: &Plan, number: usize) -> Result<(), Failure> {
    let mut client = plan.client(number);
    let mut key = keys_of(plan, number);
    if plan.keys == 0 {
        client.put(key(), VALUE, None).await?;
    }
    while plan.is_running() {
        let since = Instant::now();
        client.get(key(), None).await?;
        plan.done(since);
    }
    Ok(())
}

async fn lock(plan: &Plan, number: usize, lease: i64, name: String) -> Result<(), Failure> {
    let mut client = plan.client(number);
    while plan.is_running() {
        let since = Instant::now();
        let options = LockOptions::new().with_lease(lease);
        let held = client.lock(name.as_str(), Some(options)).await?;
        client.unlock(held.key()).await?;
        plan.done(since);
    }
    Ok(())
}

async fn campaign(plan: &Plan, number: usize, lease: i64) -> Result<(), Failure> {
    let mut client = plan.client(number);
    let name = format!("{}/{number}", plan.name);
    while plan.is_running() {
        let since = Instant::now();
        let won = client.campaign(name.as_str(), "value", lease).await?;
        let leader = won.leader().ok_or("no leader key")?.clone();
        let options = ResignOptions::new().with_leader(leader);
        client.resign(Some(options)).await?;
        plan.done(since);
    }
    Ok(())
}

async fn keep_alive(plan: &Plan, number: usize, lease: i64) -> Result<(), Failure> {
    let mut client = plan.client(number);
    let (mut keeper, mut responses) = client.lease_keep_alive(lease).await?;
    while plan.is_running() {
        let since = Instant::now();
        keeper.keep_alive().await?;
        let kept = responses.message().await?.ok_or("stream closed")?;
        if kept.ttl() <= 0 {
            return Err("lease expired".into());
        }
        plan.done(since);
    }
    Ok(())
}

/// Measures the latency from a put to its event at one watcher of the key.
async fn watch(plan: &Plan, number: usize) -> Result<(), Failure> {
    /// Keeps the rate low enough that the latency includes no queueing.
    const PAUSE: Duration = Duration::from_millis(20);
    let mut client = plan.client(number);
    let key = format!("{}/{number}", plan.name);
    let mut stream = client
        .watch(key.as_str(), Some(WatchOptions::new()))
        .await?;
    stream.message().await?.ok_or("stream closed")?;
    while plan.is_running() {
        let since = Instant::now();
        let (put, event) = tokio::join!(client.put(key.as_str(), VALUE, None), async {
            let event = stream.message().await;
            plan.done(since);
            event
        });
        put?;
        event?.ok_or("stream closed")?;
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}
