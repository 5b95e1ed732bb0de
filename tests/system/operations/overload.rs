//! Tests overload and misbehaving clients: all calls get a response and renewed sessions survive.

use std::{
    fs,
    io::Write as _,
    net::TcpStream,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use conclave_client::Error;
use conclave_harness::{Cluster, Directory, Process, conclave_at, reported};
use conclave_proto::v1::{
    AcquireRequest, OpenSessionRequest, ReleaseRequest, WatchSessionsRequest,
    lock_client::LockClient, session_client::SessionClient,
};
use conclave_testkit::{TIMEOUT, eventually, free_ports, ready, running};
use rustix::process::Signal;
use tokio::{io::AsyncReadExt as _, task::JoinSet, time::timeout};
use tonic::{
    Code,
    codegen::tokio_stream,
    transport::{Channel, Endpoint},
};

/// The most concurrent calls.
const CALLS: usize = 6_000;
/// The latency at which the cluster counts as overloaded.
const QUEUED: Duration = Duration::from_millis(700);
/// The duration of the overload; longer than the TTL of [`holder`].
const FLOOD: Duration = Duration::from_secs(8);
/// On a busy machine the default causes elections, which fail the calls in flight.
const FLAGS: &[&str] = &["--election-timeout", "4000"];

async fn channel(cluster: &Cluster, node: usize) -> Channel {
    let endpoint = format!("http://{}", cluster.endpoints()[node]);
    let endpoint = Endpoint::from_shared(endpoint).unwrap();
    endpoint.connect().await.unwrap()
}

/// Opens a session that outlives any test without being renewed.
async fn open(channel: &Channel) -> i64 {
    let request = OpenSessionRequest {
        ttl_ms: 600_000,
        ..OpenSessionRequest::default()
    };
    let opened = SessionClient::new(channel.clone()).open(request).await;
    opened.unwrap().into_inner().session_id
}

fn acquire(name: &str, session_id: i64, wait_ms: Option<u64>) -> AcquireRequest {
    AcquireRequest {
        name: name.to_owned(),
        session_id,
        wait_ms,
        ..AcquireRequest::default()
    }
}

/// Holds the lock `held` in a separate process, with a short TTL.
async fn holder(cluster: &Cluster) -> Process {
    let holder = cluster.begin(["lock", "held", "--ttl", "7s"]);
    holder.printed("token").await;
    holder
}

/// Asserts that the holder never lost its lock and that the cluster is available.
async fn assert_healthy(cluster: &mut Cluster, holder: Process) {
    let other = cluster.run(["lock", "other", "--", "true"]).await;
    assert_eq!(other.code, 0, "{other:?}");
    holder.signal(Signal::TERM);
    let ended = holder.ended().await;
    assert_eq!(ended.code, 0, "{ended:?}");
    for node in 0..3 {
        assert!(cluster.is_running(node));
        assert!(!cluster.log(node).contains("panicked"), "n{node}");
    }
}

/// Connects to a port on this machine from another loopback address.
async fn connect_from(host: u8, port: u16) -> tokio::net::TcpStream {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    socket.connect(([127, 0, 0, 1], port).into()).await.unwrap()
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn at_the_limit_of_open_files_one_line_names_the_address_with_the_most_connections() {
    let (directory, ports) = (Directory::new("open-files"), free_ports(2));
    let script = format!(
        "ulimit -n 200 && exec \"$0\" serve --listen-client-urls http://127.0.0.1:{} \
         --listen-peer-urls http://127.0.0.1:{}",
        ports[0], ports[1]
    );
    let mut shell = conclave_at("sh".as_ref());
    shell.args(["-c", &script, env!("CARGO_BIN_EXE_conclave")]);
    let server = Process::start(directory.path(), shell.current_dir(directory.path()));
    ready(ports[0]).await;
    // Clients get 100 places.
    let mut held = Vec::new();
    for host in [[2; 20].as_slice(), &[3; 60], &[4; 20]].concat() {
        held.push(connect_from(host, ports[0]).await);
    }
    // One place keeps becoming free, so the member reaches the limit again and again.
    for _ in 0..10 {
        drop(held.remove(0));
        held.push(connect_from(5, ports[0]).await);
        let mut surplus = connect_from(5, ports[0]).await;
        // It gets the free place instead if the member has noticed that late.
        drop(timeout(Duration::from_millis(100), surplus.read(&mut [0])).await);
        held.push(surplus);
    }
    reported(&server, r#"most_from="127.0.0.3" its_connections=60"#).await;
    drop(held);
    ready(ports[0]).await;
    assert_eq!(server.stderr().matches("connection limit").count(), 1);
}

/// Counts a server's open file descriptors.
fn open_files(cluster: &Cluster, node: usize) -> usize {
    let directory = cluster.data_dir(node);
    let server = running(&directory.to_string_lossy())[0];
    fs::read_dir(format!("/proc/{server}/fd")).unwrap().count()
}

/// Acquires and releases a lock in a loop, and returns the number of successes. Every call must get
/// a response, and acquire errors must be retryable.
async fn work(channel: Channel, session: i64, name: String, stop: Arc<AtomicBool>) -> usize {
    let mut locks = LockClient::new(channel);
    let mut done = 0;
    while !stop.load(Ordering::Relaxed) {
        let acquired = timeout(TIMEOUT, locks.acquire(acquire(&name, session, Some(0))));
        let acquired = acquired.await.expect("an acquire without an answer");
        let token = match acquired {
            Ok(granted) => granted.into_inner().token,
            Err(status) => {
                let may_retry = [Code::ResourceExhausted, Code::Unavailable];
                assert!(may_retry.contains(&status.code()), "{status:?}");
                break;
            }
        };
        let request = ReleaseRequest {
            name: name.clone(),
            session_id: session,
            token,
            ..ReleaseRequest::default()
        };
        let released = timeout(TIMEOUT, locks.release(request)).await;
        let released = released.expect("a release without an answer");
        if released.is_err() {
            break;
        }
        done += 1;
    }
    done
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn under_overload_every_call_gets_a_response_and_no_session_expires() {
    let mut cluster = Cluster::start_with("flood", 3, FLAGS);
    cluster.leader().await;
    let holder = holder(&cluster).await;
    let stop = Arc::new(AtomicBool::new(false));
    let mut workers = JoinSet::new();
    let session = open(&channel(&cluster, 0).await).await;
    let mut channels = Vec::new();
    for node in 0..3 {
        channels.push(channel(&cluster, node).await);
    }
    // How many calls are an overload depends on the machine: add more until they queue up.
    while workers.len() < CALLS {
        for channel in channels.iter().cycle().take(CALLS / 40) {
            let name = format!("flood/{}", workers.len());
            workers.spawn(work(channel.clone(), session, name, Arc::clone(&stop)));
        }
        let mut locks = LockClient::new(channels[0].clone());
        let probe = locks.acquire(acquire("held", session, Some(0)));
        match timeout(QUEUED, probe)
            .await
            .map(|it| it.unwrap_err().code())
        {
            Err(_) | Ok(Code::ResourceExhausted | Code::Unavailable) => break,
            Ok(code) => assert_eq!(code, Code::FailedPrecondition),
        }
    }
    tokio::time::sleep(FLOOD).await;
    stop.store(true, Ordering::Relaxed);
    let mut done = 0;
    while let Some(worker) = workers.join_next().await {
        done += worker.unwrap();
    }
    assert!(done > 0, "nobody was served");
    assert_healthy(&mut cluster, holder).await;
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn dropped_connections_leave_no_open_files_or_waiters() {
    let mut cluster = Cluster::start_with("drops", 3, FLAGS);
    cluster.leader().await;
    let holder = holder(&cluster).await;
    let session = open(&channel(&cluster, 0).await).await;
    let before: Vec<usize> = (0..3).map(|node| open_files(&cluster, node)).collect();
    let count = AtomicUsize::new(0);
    for round in 0..60 {
        let node = round % 3;
        let mut calls = JoinSet::new();
        let channel = channel(&cluster, node).await;
        for _ in 0..5 {
            let owner = count.fetch_add(1, Ordering::Relaxed).to_string();
            let mut locks = LockClient::new(channel.clone());
            let request = AcquireRequest {
                owner,
                ..acquire("held", session, None)
            };
            calls.spawn(async move { locks.acquire(request).await.map(|_| ()) });
        }
        // Vary the delay, so that only some calls arrive before the connection closes.
        tokio::time::sleep(Duration::from_millis(round as u64 % 8)).await;
        drop((calls, channel));
        let port = cluster.ports(node).0;
        for _ in 0..10 {
            let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
            stream.write_all(b"PRI * HTTP/2.0").unwrap();
        }
    }
    cluster.waiters("held", 0).await;
    eventually("connections to be closed", || async {
        let after = (0..3).map(|node| open_files(&cluster, node));
        let settled = |(after, before): (usize, &usize)| after <= before + 10;
        after.zip(&before).all(settled).then_some(())
    })
    .await;
    assert_healthy(&mut cluster, holder).await;
}

#[tokio::test]
#[ignore = ".ci/run loads"]
async fn a_client_that_reads_nothing_does_not_disturb_others() {
    let mut cluster = Cluster::start_with("unread", 3, FLAGS);
    let leader = cluster.leader().await;
    let holder = holder(&cluster).await;
    let channel = channel(&cluster, leader).await;
    let session = open(&channel).await;
    let requests = tokio_stream::iter([WatchSessionsRequest {
        session_id: session,
        attachment: 0,
    }]);
    let mut sessions = SessionClient::new(channel.clone());
    let unread = sessions.watch(requests).await.unwrap();
    let client = cluster.client();
    // Each forced release sends the stream an event with a reason of maximum length.
    let reason = "x".repeat(1_024);
    for round in 0..4 {
        let mut forced = JoinSet::new();
        for lock in 0..500 {
            let (client, reason) = (client.clone(), reason.clone());
            let mut locks = LockClient::new(channel.clone());
            forced.spawn(async move {
                let name = format!("unread/{round}/{lock}");
                let granted = locks.acquire(acquire(&name, session, Some(0))).await;
                let token = granted.unwrap().into_inner().token;
                client.force_release(&name, &reason, Some(token)).await
            });
        }
        while let Some(released) = forced.join_next().await {
            // After a timeout, the retry may find that the first attempt succeeded.
            match released.unwrap() {
                Ok(_) | Err(Error::NotHeld | Error::OutcomeUnknown { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }
    assert_healthy(&mut cluster, holder).await;
    drop(unread);
}
