package conclave;

import static conclave.Checks.*;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.function.Supplier;
import java.util.logging.Logger;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

@ExtendWith(ConclaveExtension.class)
class FailuresTest {
  private static final String PLACE = "  at conclave.FailuresTest.*\\(FailuresTest.java:\\d+\\)";

  /** An exception whose methods run other code. */
  private static final class Odd extends RuntimeException {
    private static final long serialVersionUID = 1;
    private final transient Supplier<String> text;
    private final transient Supplier<Throwable> cause;

    Odd(Supplier<String> text, Supplier<Throwable> cause) {
      this.text = text;
      this.cause = cause;
    }

    @Override
    public String toString() {
      return text.get();
    }

    @Override
    public synchronized Throwable getCause() {
      return cause.get();
    }
  }

  @Test
  void longMessagesPushOutNeitherThePlaceNorTheRootCause() throws Exception {
    Throwable thrown = new IOException("root " + "😀".repeat(2000));
    for (int i = 0; i < 20; i++) {
      thrown = new IllegalStateException("wrapped \ud800" + "ä".repeat(2000), thrown);
    }
    String text = Failure.of(thrown).text();
    assertTrue(text.getBytes(UTF_8).length <= 1024);
    List<String> lines = text.lines().toList();
    assertTrue(lines.get(0).startsWith("java.lang.IllegalStateException: wrapped ?ä"), text);
    assertTrue(lines.get(1).matches("  at .*\\(FailuresTest.java:\\d+\\)"), text);
    assertTrue(lines.get(lines.size() - 3).startsWith("caused by: java.io.IOException: root 😀"));
  }

  @Test
  void theErrorHasThePlaceAndTheCauses(Client client) throws Exception {
    JobQueue queue = client.queue("causes");
    Worker.Handler handler =
        job -> {
          throw new Permanent("outer", new IOException("inner"));
        };
    var working = run(queue.worker(1, handler)::run);
    WorkersTest.assertDead(queue, kept(""), "outer");
    assertLinesMatch(
        List.of("outer", PLACE, "caused by: java.io.IOException: inner", PLACE),
        queue.find(new JobFilter(), 1).get(0).error().lines().toList());
    working.assertInterruptible();
  }

  @Test
  void thePlaceIsTheInnermostFrameAndThoseOfTheApplication() throws Exception {
    var cause = at(new IOException(), "shop.Disk", "shop.Store", "java.lang.Thread");
    var thrown =
        at(
            new IOException("outer", cause),
            "java.lang.Integer",
            "sun.nio.Fs",
            "conclave.Task",
            "lib.A",
            "lib.B",
            "lib.C",
            "shop.Handler",
            "conclave.otel.Span",
            "conclave.Worker",
            "java.lang.Thread");
    assertEquals(
        List.of(
            "java.io.IOException: outer",
            "  at java.lang.Integer",
            "  at lib.A",
            "  at lib.B",
            "  at shop.Handler",
            "caused by: java.io.IOException",
            "  at shop.Disk"),
        Failure.of(thrown).text().replace(".run(A.java:1)", "").lines().toList());
  }

  @Test
  void aPermanentFailureWithoutACauseIsOnlyItsMessage() throws Exception {
    assertEquals("why", Failure.of(new Permanent("why")).text());
  }

  @Test
  void nothingThatFailsDuringAReportLeavesTheJobClaimed(Client client) throws Exception {
    var cycle = new IOException("first");
    cycle.initCause(new IOException("second", cycle));
    Map<String, Exception> thrown =
        Map.of(
            "Garbled", new Garbled(),
            "second", cycle,
            "Odd", new Odd(() -> null, () -> null),
            "endless", endless(),
            "causeless",
                new Odd(
                    () -> "causeless",
                    () -> {
                      throw new StackOverflowError();
                    }),
            "FailuresTest", new Odd(FailuresTest::hang, () -> null));
    Worker.Handler handler =
        job -> {
          Thread.currentThread().interrupt();
          throw thrown.get(job.text());
        };
    Logger logger = Logger.getLogger("conclave");
    logger.setFilter(
        it -> {
          throw new OutOfMemoryError();
        });
    try {
      JobQueue queue = client.queue("odd");
      var working = run(queue.worker(1, handler)::run);
      for (String name : thrown.keySet()) {
        WorkersTest.assertDead(queue, kept(name).attempts(1), name);
      }
      working.assertInterruptible();
    } finally {
      logger.setFilter(null);
    }
  }

  private static Throwable at(Throwable thrown, String... classes) {
    var frames = Stream.of(classes).map(it -> new StackTraceElement(it, "run", "A.java", 1));
    thrown.setStackTrace(frames.toArray(StackTraceElement[]::new));
    return thrown;
  }

  private static Odd endless() {
    return new Odd(() -> "endless", FailuresTest::endless);
  }

  private static String hang() {
    assertThrows(InterruptedException.class, new CountDownLatch(1)::await);
    return "";
  }
}
