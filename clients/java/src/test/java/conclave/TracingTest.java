package conclave;

import static conclave.Checks.*;
import static io.opentelemetry.api.common.AttributeKey.stringKey;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import conclave.otel.OpenTelemetryTracing;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.sdk.testing.junit5.OpenTelemetryExtension;
import io.opentelemetry.sdk.trace.data.SpanData;
import java.io.IOException;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.RegisterExtension;

@ExtendWith(ConclaveExtension.class)
class TracingTest {
  @RegisterExtension static final OpenTelemetryExtension OTEL = OpenTelemetryExtension.create();

  private static final String PARENT = "00-7d3a91c05be2486f9a10c4e8d2f6b357-52c8e1a09f3d47b6-01";
  private static final Map<String, String> CONTEXT =
      Map.of("traceparent", PARENT, "tracestate", "shop=1");

  @Test
  void jobsInheritAValidContextWhereItFits(Client client) throws Exception {
    Map<String, String> detached = Map.of("traceparent", ""),
        full = Map.of("x", "x".repeat(16_380));
    Worker.Handler handler =
        job -> {
          NewJob next = NewJob.of("").queue(job.text());
          client.queue("any").putAll(List.of(next, next.headers(detached), next.headers(full)));
          job.then(next);
        };
    JobQueue queue = client.queue("inherit");
    var working = run(queue.worker(1, handler)::run);
    queue.result(queue.put(kept("valid").headers(CONTEXT)));
    assertEquals(List.of(CONTEXT, detached, full, CONTEXT), headers(client, "valid"));
    var invalid = Map.of("traceparent", PARENT + "-more", "tracestate", "shop=1");
    queue.result(queue.put(kept("invalid").headers(invalid)));
    assertEquals(List.of(Map.of(), detached, full, Map.of()), headers(client, "invalid"));
    working.assertInterruptible();
  }

  @Test
  void theContextYieldsToTheLimitOfARequest(Client client) throws Exception {
    NewJob next = NewJob.of(new byte[1250]).queue("crowded");
    JobQueue queue = client.queue("large");
    var working = run(queue.worker(1, job -> queue.putAll(Collections.nCopies(1000, next)))::run);
    queue.result(queue.put(kept("").headers(CONTEXT).attempts(1)));
    assertEquals(Map.of(), headers(client, "crowded").get(0));
    working.assertInterruptible();
  }

  @Test
  void putsAndAttemptsHaveSpansInOneTrace(TestCluster cluster) throws Exception {
    var tracing = new OpenTelemetryTracing(OTEL.getOpenTelemetry());
    try (Client client = cluster.settings().tracing(tracing).connect()) {
      JobQueue queue = client.queue("spans");
      queue.configure(new QueueOptions().backoff(Duration.ofMillis(1)));
      Worker.Handler handler =
          job -> {
            if (job.attempt() == 1) {
              throw new IOException("broken");
            }
            client.queue("nested").put("");
            job.then(NewJob.of("").queue("after"));
          };
      long number = queue.put(kept(""));
      run(queue.worker(1, handler)::run);
      queue.result(number);
      List<SpanData> spans = OTEL.getSpans();
      assertEquals(
          List.of("send spans", "process spans", "send nested", "process spans"),
          spans.stream().map(SpanData::getName).toList());
      SpanData send = spans.get(0), failed = spans.get(1), done = spans.get(3);
      assertEquals(SpanKind.PRODUCER, send.getKind());
      assertEquals("" + number, send.getAttributes().get(stringKey("messaging.message.id")));
      assertEquals(StatusCode.ERROR, failed.getStatus().getStatusCode());
      assertEquals("java.io.IOException", failed.getAttributes().get(stringKey("error.type")));
      assertEquals(StatusCode.UNSET, done.getStatus().getStatusCode());
      assertEquals(send.getSpanId(), failed.getParentSpanId());
      assertEquals(send.getSpanId(), done.getLinks().get(0).getSpanContext().getSpanId());
      assertEquals(done.getSpanId(), spans.get(2).getParentSpanId());
      String parent = headers(client, "after").get(0).get("traceparent");
      assertTrue(parent.startsWith("00-" + send.getTraceId() + "-" + done.getSpanId()), parent);
    }
  }

  @Test
  void aBrokenHookFailsNoJob(TestCluster cluster) throws Exception {
    var broken =
        new Tracing() {
          @Override
          public Span send(List<Outgoing> jobs) {
            throw new IllegalStateException();
          }

          @Override
          public Span process(Job job) {
            throw new NoClassDefFoundError();
          }
        };
    try (Client client = cluster.settings().tracing(broken).connect()) {
      JobQueue queue = client.queue("hook");
      run(queue.worker(1, job -> {})::run);
      queue.result(queue.put(kept("").attempts(1)));
    }
  }

  private static List<Map<String, String>> headers(Client client, String queue) throws Exception {
    return client.queue(queue).find(new JobFilter(), 10).stream().map(FoundJob::headers).toList();
  }
}
