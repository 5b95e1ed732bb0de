//! A newcomer's mistakes explain themselves.

use std::time::Duration;

use conclave_client::{Error, NewJob, Put};
use conclave_harness::{Cluster, reported};
use conclave_proto::v1::{self, election_client::ElectionClient, lock_client::LockClient};
use conclave_testkit::{eventually, free_ports};
use tokio::{
    io::{AsyncWriteExt as _, copy, sink},
    net::TcpListener,
};
use tonic::transport::Endpoint;

const TTL: Duration = Duration::from_secs(60);

/// Starts a server that sends this to every client, and returns its port.
async fn serve(greeting: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.write_all(greeting.as_bytes()).await.ok();
            tokio::spawn(async move { copy(&mut stream, &mut sink()).await });
        }
    });
    port
}

#[tokio::test]
async fn an_error_names_a_wrong_endpoint_and_its_likely_cause() {
    let mut cluster = Cluster::ready("wrong-endpoint", 1).await;
    let metrics = free_ports(1)[0];
    cluster.stop(0).await;
    cluster.spawn_with(
        0,
        &[&format!("--listen-metrics-urls=http://127.0.0.1:{metrics}")],
    );
    cluster.leader().await;
    let mut running = Vec::new();
    for (port, cause) in [
        (cluster.ports(0).1, "peer port"),
        (metrics, "metrics port"),
        (
            serve("HTTP/1.1 400 Bad Request\r\n\r\n").await,
            "web server",
        ),
        (serve("SSH-2.0-OpenSSH_9.2\r\n").await, "another program"),
    ] {
        for line in ["lock a -- true", "kv put a b", "slots", "--user a:b tso"] {
            let line = format!("--endpoints 127.0.0.1:{port} {line}");
            running.push((cluster.own_directory().begin(&line), port, cause));
        }
    }
    for (process, port, cause) in running {
        let said = process.ended().await.stderr;
        assert!(
            said.matches("(servers").count() < 2
                && said.contains(&port.to_string())
                && said.contains(cause),
            "{cause}: {said}"
        );
    }
}

#[tokio::test]
async fn the_server_names_the_key_that_blocks_a_lock() {
    let cluster = Cluster::ready("blocked-lock", 1).await;
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    let url = format!("http://{}", cluster.endpoints()[0]);
    let channel = Endpoint::from_shared(url).unwrap().connect_lazy();
    let mut locks = LockClient::new(channel.clone());
    let (name, session_id) = (|| "settings".to_owned(), session.id());
    let check = || v1::CheckRequest {
        name: name(),
        token: 0,
    };
    let acquire = |wait_ms| v1::AcquireRequest {
        name: name(),
        session_id,
        owner: "other".to_owned(),
        wait_ms: Some(wait_ms),
        ..v1::AcquireRequest::default()
    };

    let held = session.lock("settings").at_least(TTL).await.unwrap();
    assert_eq!(locks.check(check()).await.unwrap().get_ref().obstacle, "");
    assert!(
        !locks
            .acquire(acquire(0))
            .await
            .unwrap_err()
            .message()
            .contains("blocked")
    );

    let key = format!("settings/color\n{}", "é".repeat(2_000));
    client.kv().put(Put::new(key, "blue")).await.unwrap();
    let obstacle = locks.check(check()).await.unwrap().into_inner().obstacle;
    assert!(
        obstacle.contains("`settings/color?é") && obstacle.len() < 500,
        "{obstacle}"
    );
    held.release().await.unwrap();
    let campaign = v1::CampaignRequest {
        name: name(),
        session_id,
        wait_ms: Some(0),
        ..v1::CampaignRequest::default()
    };
    let set = v1::AcquireSetRequest {
        locks: ["free".to_owned(), name()]
            .map(|name| v1::LockSpec {
                name,
                ..v1::LockSpec::default()
            })
            .into(),
        session_id,
        wait_ms: Some(0),
        ..v1::AcquireSetRequest::default()
    };
    let mut elections = ElectionClient::new(channel);
    for error in [
        locks.acquire(acquire(0)).await.unwrap_err(),
        locks.acquire(acquire(10)).await.unwrap_err(),
        locks.acquire_set(set).await.unwrap_err(),
        elections.campaign(campaign).await.unwrap_err(),
    ] {
        assert!(error.message().ends_with(&obstacle), "{error}");
    }
}

#[tokio::test]
async fn the_rust_client_logs_a_blocking_key_once() {
    let cluster = Cluster::ready("blocked-log", 1).await;
    let path = cluster.directory().join("client.log");
    let file = std::sync::Arc::new(std::fs::File::create(&path).unwrap());
    // With one subscriber only, `tracing` caches whether the first thread at a call site has it.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _logging =
        tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(file).finish());
    let count = |key| std::fs::read_to_string(&path).unwrap().matches(key).count();
    let client = cluster.client();
    let session = cluster.session(&client, TTL).await;
    for key in ["tried/key", "awaited/key"] {
        client.kv().put(Put::new(key, "")).await.unwrap();
    }
    for _ in 0..3 {
        assert!(matches!(
            session.lock("tried").try_now().await,
            Err(Error::LockHeld)
        ));
    }
    assert_eq!(count("tried/key"), 1);
    tokio::select! {
        _ = session.lock("awaited") => panic!("the wait has ended"),
        () = eventually("the warning", || async { (count("awaited/key") == 1).then_some(()) }) => {}
    }
}

#[tokio::test]
async fn the_cli_notices_slips() {
    let cluster = Cluster::ready("slips", 1).await;
    let run = async |line: &str| cluster.run(line.split(' ')).await;
    reported(&cluster.begin(["lock", "list"]), "mean `conclave locks`").await;
    let ended = run("lock a --wait 5000 -- true").await;
    assert_eq!((ended.code, ended.stderr.lines().count()), (0, 1));
    let ended = run("lock a --ttl 30000 -- true").await;
    assert_eq!(ended.code, 64);
    assert!(ended.stderr.contains("30000 means 8h20m"));
    assert_eq!(
        run("lock a --ttl 30000s --wait 18000 -- true").await.stderr,
        ""
    );

    let session = cluster.session(&cluster.client(), TTL).await;
    let leased = Put::new("b/color", "blue").lease(session.id());
    cluster.client().kv().put(leased).await.unwrap();
    assert!(run("lock b --try").await.stderr.contains("key `b/color`"));

    let jobs = ["a", "b", "c"].map(|body| NewJob::new(body).group("g"));
    session.queue("q").put_all(jobs).await.unwrap();
    let listed = run("queue").await.stdout;
    let (header, row) = listed.split_once('\n').unwrap();
    let cells = Vec::from_iter(header.split_whitespace().zip(row.split_whitespace()));
    assert!(
        cells.contains(&("READY", "1")) && cells.contains(&("BLOCKED", "2")),
        "{listed}"
    );
    assert_eq!(run("queue retry q").await.code, 0);

    let _pin = session.safe_point("db").pin().await.unwrap();
    run("tso safe-point db --advance --keep 0").await;
    assert_eq!(run("tso safe-point db").await.stderr, "");
}
