//! Tests the OpenTelemetry spans of the Rust client. The tracer is global, so no other test shares
//! this binary.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

use std::sync::Mutex;

use conclave_client::{Job, NewJob, Next};
use conclave_harness::Cluster;
use conclave_testkit::{TIMEOUT, eventually};
use opentelemetry::{
    Context, global,
    trace::{FutureExt as _, Status, TraceContextExt as _, Tracer as _},
};
use opentelemetry_sdk::{
    error::OTelSdkResult,
    trace::{SdkTracerProvider, SpanData, SpanExporter},
};

static SPANS: Mutex<Vec<SpanData>> = Mutex::new(Vec::new());

#[derive(Debug)]
struct Exporter;

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        SPANS.lock().unwrap().extend(batch);
        Ok(())
    }
}

#[tokio::test]
async fn attempts_and_follow_ups_are_spans_of_the_producers_trace() {
    global::set_tracer_provider(
        SdkTracerProvider::builder()
            .with_simple_exporter(Exporter)
            .build(),
    );
    let cluster = Cluster::ready("trace-spans", 1).await;
    let queue = cluster
        .session(&cluster.client(), TIMEOUT)
        .await
        .queue("traced");
    let request = Context::current_with_span(global::tracer("test").start("request"));
    queue
        .put("first")
        .with_context(request.clone())
        .await
        .unwrap();
    let handler = async |job: Job| match (&job.body()[..], job.attempt()) {
        (b"first", 1) => Err("not yet"),
        (b"first", _) => Ok(Next::from(NewJob::new("second"))),
        _ => Ok(Next::default()),
    };
    let worker = tokio::spawn(queue.worker().run(handler));
    let spans = eventually("three attempts", || async {
        Some(SPANS.lock().unwrap().clone()).filter(|spans| spans.len() == 3)
    })
    .await;
    worker.abort();
    let request = request.span().span_context().clone();
    let parents = [
        request.span_id(),
        request.span_id(),
        spans[1].span_context.span_id(),
    ];
    for (span, parent) in spans.iter().zip(parents) {
        assert_eq!(
            (span.span_context.trace_id(), span.parent_span_id),
            (request.trace_id(), parent)
        );
    }
    assert_eq!(
        (&spans[0].status, &spans[1].status),
        (&Status::error("not yet"), &Status::Unset)
    );
}
