//! Tests that what a handler logs can be attributed to its job and its worker.

use std::{fs, sync::Arc};

use conclave_client::{Error, NewJob};
use conclave_harness::Cluster;
use conclave_testkit::soon;
use tracing::{Dispatch, Instrument as _, subscriber::NoSubscriber};

use crate::support::client::LONG;

/// Runs one job under a log filter. Returns its number, and its handler's line.
async fn logged_line(cluster: &Cluster, filter: &str) -> (u64, String) {
    let path = cluster.directory().join("handler.log");
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_env_filter(filter)
        .with_writer(Arc::new(fs::File::create(&path).unwrap()));
    // With only one subscriber, tracing lets the first thread that reaches a span disable it for all.
    let _second = Dispatch::new(NoSubscriber::new());
    let _default = tracing::subscriber::set_default(subscriber.finish());
    let client = cluster.client();
    let queue = client.queue("invoices");
    let job = NewJob::new("x").keep_result(LONG);
    let number = queue.put(job).await.unwrap().number;
    let finished = async move { drop(client.queues().wait(number).await) };
    let worker = queue.worker().until(finished).run(async |_| {
        tracing::warn!("in the handler");
        Ok::<_, Error>(())
    });
    let worker = worker.instrument(tracing::warn_span!("billing"));
    soon(worker).await.unwrap();
    let log = fs::read_to_string(path).unwrap();
    let line = log.lines().find(|line| line.contains("in the handler"));
    (number, line.unwrap().to_owned())
}

#[tokio::test]
async fn a_handler_logs_inside_its_job_and_its_worker() {
    let cluster = Cluster::ready("log-spans", 1).await;
    let (number, line) = logged_line(&cluster, "warn").await;
    let spans = format!(r#"billing:job{{queue="invoices" number={number} attempt=1}}:"#);
    assert!(line.contains(&spans), "{line}");

    let (_, line) = logged_line(&cluster, "system=warn").await;
    assert!(
        line.contains("billing:") && !line.contains("job{"),
        "{line}"
    );
}
