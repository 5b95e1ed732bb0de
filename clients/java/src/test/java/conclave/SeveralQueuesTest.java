package conclave;

import static conclave.Checks.*;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.BiFunction;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

@ExtendWith(ConclaveExtension.class)
class SeveralQueuesTest {
  record Note() {}

  @Test
  void busyQueuesTakeTurns(Client client) throws Exception {
    String order = served(client, "turns-", (names, router) -> client.worker(names, 1, router));
    assertEquals("abeabeabe", order);
  }

  @Test
  void inOrderEmptiesEarlierQueuesFirst(Client client) throws Exception {
    String order =
        served(client, "order-", (names, router) -> client.workerInOrder(names, 1, router));
    assertEquals("aaabbbeee", order);
  }

  @Test
  void aBusyWorkerLeavesItsOtherQueuesToOthers(Client client, Client other) throws Exception {
    var started = new LinkedBlockingQueue<String>();
    Worker.Handler handler =
        job -> {
          started.add(job.queue());
          new CountDownLatch(1).await();
        };
    var working = run(client.worker(List.of("idle", "busy"), 1, handler)::run);
    eventually(() -> stats(other, "idle").path("waiting").asInt() == 1);
    other.queue("busy").put("");
    assertEquals("busy", started.take());
    assertEquals(0, stats(other, "idle").path("waiting").asInt());
    other.queue("idle").put("");
    assertEquals(1, other.queue("idle").take(1).get(0).attempt());
    working.assertInterruptible();
  }

  @Test
  void aWorkerNeedsOneToAHundredNames(Client client) throws Exception {
    List<String> names = IntStream.range(0, 101).mapToObj(index -> "many-" + index).toList();
    for (var invalid : List.of(List.<String>of(), List.of("many-0", ""), names)) {
      assertThrows(IllegalArgumentException.class, () -> client.worker(invalid, 1, job -> {}));
    }
    var working = run(client.worker(names.subList(0, 100), 1, job -> {})::run);
    JobQueue last = client.queue("many-99");
    last.result(last.put(kept("")));
    working.assertInterruptible();
  }

  /**
   * Gives a, b and e three tasks each, and returns the order in which a worker of a to e runs them.
   */
  private static String served(
      Client client, String prefix, BiFunction<List<String>, Worker.Handler, Worker> workers)
      throws Exception {
    var note = new Task<>("note", prefix, Note.class, Boolean.class);
    for (String letter : "eba".repeat(3).split("")) {
      client.queue(prefix).put(note.job(new Note()).queue(prefix + letter));
    }
    var started = new LinkedBlockingQueue<String>();
    var router = Task.router(note.handle((none, job) -> started.add(job.queue())));
    List<String> names = Stream.of("a", "b", "a", "c", "d", "e").map(prefix::concat).toList();
    Worker worker = workers.apply(names, router);
    run(worker::run);
    var order = new StringBuilder();
    while (order.length() < 9) {
      order.append(started.take().substring(prefix.length()));
    }
    worker.stop(Duration.ofMinutes(1));
    return order.toString();
  }
}
