//! Tests that a trace context passes from producers to workers and their follow-up jobs.

use conclave_harness::{Cluster, Process};

use crate::support::cli::{ok, run};

const PARENT: &str = "00-7d3a91c05be2486f9a10c4e8d2f6b357-52c8e1a09f3d47b6-01";

#[tokio::test]
async fn the_cli_passes_the_context_through_its_environment() {
    let cluster = Cluster::ready("trace-cli", 1).await;
    let mut put = cluster.conclave(["queue", "put", "first", "traced"]);
    put.env("TRACEPARENT", PARENT).env("TRACESTATE", "a=b");
    assert_eq!(
        Process::start(cluster.directory(), &mut put)
            .ended()
            .await
            .code,
        0
    );
    ok(&cluster, "queue put first plain").await;
    let script = r#"printf %s "$TRACEPARENT $TRACESTATE""#;
    let mut work = cluster.conclave([
        "queue", "work", "first", "--then", "next", "--", "sh", "-c", script,
    ]);
    work.env("TRACEPARENT", PARENT.replace('7', "8"));
    let _worker = Process::start(cluster.directory(), &mut work);
    let next = async || {
        let job = run(&cluster, "queue take next --wait 20s -o json")
            .await
            .json();
        (
            job["body"].as_str().unwrap().to_owned(),
            job["headers"]["traceparent"].as_str().map(str::to_owned),
        )
    };
    assert_eq!(
        next().await,
        (format!("{PARENT} a=b"), Some(PARENT.to_owned()))
    );
    assert_eq!(next().await, (" ".to_owned(), None));
}
