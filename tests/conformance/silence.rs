//! Waits and streams outlast nginx's read timeout. One test has them all, since it takes a minute.

use std::{process::Command, time::Duration};

use conclave_harness::{Cluster, Process};
use conclave_testkit::{eventually, lacks};
use serde_json::Value;
use tokio::time::sleep;

use super::{
    driver::Program,
    scene::{Scene, Subject, contenders, counter_above},
    way::{Protocol, Way},
};
use crate::support::{
    client::{LONG, MEDIUM},
    queues::jobs,
};

const SILENCE: Duration = Duration::from_secs(63);

#[tokio::test]
#[ignore = ".ci/run nginx"]
async fn waits_and_streams_outlast_the_read_timeout_of_nginx() {
    if Way::Nginx.is_missing() || lacks("curl") {
        return;
    }
    tokio::join!(
        client_waits(Program::rust()),
        client_waits(Program::python()),
        client_waits(Program::go()),
        curl_observes()
    );
}

async fn client_waits(program: Option<Program>) {
    let Some(subject) = &Subject::new(program, Way::Nginx) else {
        return;
    };
    let scene = Scene::new(subject).await;
    let (client, mut driver) = (&scene.client, scene.driver(MEDIUM).await);
    let held = driver.send("lock a").granted().await;
    let other = scene.session.lock("b").await.unwrap();
    let waiting = driver.send("lock b");
    let running = scene.put("q", format!("sleep {}", LONG.as_millis())).await;
    let _serving = driver.send("serve q 2");
    contenders(client, "b", 2).await;
    jobs(client, "q", (0, 1)).await;

    sleep(SILENCE).await;
    other.release().await.unwrap();
    waiting.granted().await;
    scene.assert_served("q").await;
    client.queues().cancel(&[running]).await.unwrap();
    counter_above(client, "q-ended", 0).await;
    client.force_release("a", "test", None).await.unwrap();
    assert_eq!(driver.ok(format!("lost {}", held.id)).await, "FORCED test");
}

/// Unlike the clients, curl does not reconnect.
async fn curl_observes() {
    let cluster = Cluster::ready("silence", 1).await;
    let front = Way::Nginx.to(&cluster.endpoints(), Protocol::Json).await;
    let url = format!("http://{}/v1/election/observe", front.endpoints[0]);
    let mut curl = Command::new("curl");
    curl.args(["-sN", "--noproxy", "*", &url, "-d", r#"{"name": "e"}"#]);
    let curl = Process::start(cluster.directory(), &mut curl);
    curl.printed("\n").await;

    sleep(SILENCE).await;
    let session = cluster.session(&cluster.client(), LONG).await;
    let _leadership = session.campaign("e").await.unwrap();
    let lines = eventually("a second line", || async {
        Some(curl.stdout()).filter(|it| it.matches('\n').count() > 1)
    })
    .await;
    for line in lines.lines() {
        assert!(line.parse::<Value>().unwrap()["result"].is_object());
    }
}
