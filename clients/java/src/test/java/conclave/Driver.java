package conclave;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Runs the conformance scenarios' commands; docs/reference/clients.md has the protocol. The client
 * has no counters, so those use its session directly.
 */
final class Driver {
  private record Untyped(Object value) {}

  private final Client client;
  private final Map<String, Grant> grants = new ConcurrentHashMap<>();
  private final Map<String, Thread> commands = new ConcurrentHashMap<>();
  private final Map<String, Worker> workers = new ConcurrentHashMap<>();
  private final Map<Long, Pin> pins = new ConcurrentHashMap<>();

  private Driver(Client client) {
    this.client = client;
  }

  public static void main(String[] arguments) throws IOException {
    var ttl = Duration.ofMillis(Long.parseLong(System.getenv("DRIVER_TTL_MS")));
    try (Client client = new Settings().ttl(ttl).connect()) {
      var driver = new Driver(client);
      var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
      for (String line; (line = input.readLine()) != null; ) {
        driver.start(line.split(" "));
      }
    }
  }

  private void start(String[] words) {
    String id = words[0];
    var thread =
        new Thread(
            () ->
                System.out.println(
                    id + " " + reply(id, Arrays.copyOfRange(words, 1, words.length))));
    thread.setDaemon(true);
    commands.put(id, thread);
    thread.start();
  }

  private String reply(String id, String[] words) {
    try {
      return "ok " + run(id, words);
    } catch (InterruptedException e) {
      return "error ABORTED";
    } catch (ConclaveException e) {
      boolean hasText = Set.of("try", "fill").contains(words[0]) || e.is("RESULT_DROPPED");
      return "error " + reasonOf(e) + (hasText ? " " + e.getMessage().replaceAll("\\s+", " ") : "");
    } catch (IllegalArgumentException e) {
      e.printStackTrace();
      return "error INVALID_ARGUMENT";
    } catch (ExecutionException | RuntimeException e) {
      e.printStackTrace();
      return "error UNKNOWN";
    } finally {
      commands.remove(id);
    }
  }

  private Object run(String id, String[] words) throws InterruptedException, ExecutionException {
    String name = words[1];
    return switch (words[0]) {
      case "lock" -> keep(id, client.lock(name));
      case "campaign" -> keep(id, client.election(name).campaign(""));
      case "status" -> grants.get(name).loss().map(Driver::describe).orElse("HELD");
      case "lost" -> describe(grants.get(name).onLoss().get());
      case "add" -> add(name);
      case "put" ->
          words.length == 3
              ? client.queue(name).put(words[2])
              : client
                  .queue(name)
                  .putAll(
                      List.of(NewJob.of(words[2])), new Guard(words[3], Long.parseLong(words[4])))
                  .get(0);
      case "try" -> Client.within(millis(words[2]), () -> tryLock(name));
      case "result" ->
          new String(client.queue(name).result(Long.parseLong(words[2]), millis(words[3])), UTF_8);
      case "cancel-job" -> client.queue(name).cancel(Long.parseLong(words[2]));
      case "put-with" -> putWith(words);
      case "within" -> writeAfterLoss(name, client.queue(words[2]));
      case "transfer" -> client.election(name).transfer(words[2], millis(words[3])).term();
      case "move" -> slots(words).transfer(Integer.parseInt(words[3]), words[4]).term();
      case "hold" -> {
        try (Grant grant = client.lock(LockSpec.exclusive(name).atLeast(millis(words[2])))) {
          yield grant.token();
        }
      }
      case "cancel" ->
          client.queue(name).cancelMatching(new JobFilter().bodyContains(words[2])) + " 0";
      case "redrive" -> {
        Redriven redriven =
            client.queue(name).redriveMatching(new JobFilter().bodyContains(words[2]));
        yield redriven.count() + " " + redriven.skipped().size();
      }
      case "timestamps" -> timestamps(Integer.parseInt(name), Integer.parseInt(words[2]));
      case "pin" -> {
        Pin pin = client.safePoint(name).pin();
        pins.put(pin.timestamp(), pin);
        yield pin.timestamp();
      }
      case "unhold" -> client.safePoint(name).release(words[2]);
      case "advance" -> client.safePoint(name).advance(millis(words[2]));
      case "fill" -> client.queue(name).put(NewJob.of(new byte[Integer.parseInt(words[2])]));
      default -> {
        perform(id, name, words);
        yield "";
      }
    };
  }

  private String putWith(String[] words) throws InterruptedException {
    NewJob job = NewJob.of(words[2]);
    for (String option : Arrays.copyOfRange(words, 3, words.length)) {
      String[] parts = option.split("=", 2);
      job =
          switch (parts[0]) {
            case "key" -> job.key(parts[1]);
            case "group" -> job.group(parts[1]);
            case "batch" -> job.batch(parts[1]);
            case "after" -> job.after(parts[1]);
            case "allow_empty" -> job.allowEmpty();
            case "replace" -> job.replace();
            default -> throw new IllegalStateException("unknown option " + option);
          };
    }
    Receipt receipt = client.queue(words[1]).putWithReceipt(job);
    return receipt.number() + (receipt.isDuplicate() ? " duplicate" : " new");
  }

  private String writeAfterLoss(String name, JobQueue queue)
      throws InterruptedException, ExecutionException {
    String outcome = "applied";
    try (Grant grant = client.lock(name)) {
      countDespiteInterrupts(name + "-entered");
      grant.onLoss().get();
      Thread.sleep(500);
      try {
        queue.put("stale");
      } catch (LockLostException e) {
        outcome = "refused";
      }
      Client.despiteLoss(() -> queue.put("recorded"));
    } catch (LockLostException e) {
      System.err.println("left the block: " + e);
    }
    return outcome;
  }

  private static void drain(JobQueue queue, boolean isAllowed) throws InterruptedException {
    try {
      if (isAllowed) {
        Testing.drain(queue, job -> {}, Testing.Option.ALLOW_REAL_CLUSTER);
      } else {
        Testing.drain(queue, job -> {});
      }
    } catch (IllegalStateException e) {
      throw new ConclaveException("REFUSED", e.getMessage());
    }
  }

  private String timestamps(int callers, int calls)
      throws InterruptedException, ExecutionException {
    var seen = new TreeSet<Long>();
    for (var caller : Checks.together(callers, index -> increasingTimestamps(calls))) {
      try {
        seen.addAll(caller.task().get());
      } catch (ExecutionException e) {
        if (e.getCause() instanceof ConclaveException failure) {
          throw failure;
        }
        throw e;
      }
    }
    return seen.size() + " " + seen.last();
  }

  private Set<Long> increasingTimestamps(int calls) throws InterruptedException {
    var own = new TreeSet<Long>();
    while (own.size() < calls) {
      long next = client.timestamp();
      if (!own.add(next) || own.last() != next) {
        throw new IllegalStateException("got " + next + " after " + own.last());
      }
    }
    return own;
  }

  private void perform(String id, String name, String[] words)
      throws InterruptedException, ExecutionException {
    switch (words[0]) {
      case "release" -> grants.remove(name).close();
      case "wait" -> client.queue(name).job(Long.parseLong(words[2])).await(millis(words[3]));
      case "schedule" -> client.queue(name).schedule(words[2], Duration.ofHours(1), NewJob.of(""));
      case "unschedule" -> client.queue(name).unschedule(words[2]);
      case "drain-test" -> drain(client.queue(name), words.length > 2);
      case "damaged" ->
          new Task<>("damaged", name, Untyped.class, Void.class)
              .enqueue(client, new Untyped(Set.of(1)));
      case "check-pin" -> pins.get(Long.parseLong(words[2])).check();
      case "unpin" -> pins.remove(Long.parseLong(name)).close();
      case "hold-at" ->
          client.safePoint(name).hold(words[2], Long.parseLong(words[3]), millis(words[4]));
      case "abort" -> Optional.ofNullable(commands.get(name)).ifPresent(Thread::interrupt);
      case "work" -> client.queue(name).worker(8, job -> forward(job, words)).run();
      case "serve" -> {
        workers.put(id, client.queue(name).worker(Integer.parseInt(words[2]), this::handle));
        workers.get(id).run();
      }
      case "stop" -> workers.get(name).stop(millis(words[2]));
      case "lead" ->
          client
              .election(name)
              .lead(
                  "",
                  leadership -> {
                    count(name);
                    leadership.onLoss().get();
                  });
      case "preside" -> ranked(words).lead(words[2], it -> own(it, words[2], false));
      case "slots" -> {
        var hangs = new AtomicBoolean(words[3].startsWith("hang"));
        Slots.Work work = it -> own(it, words[3], it.index() == 0 && hangs.getAndSet(false));
        slots(words).serve(words[3], work);
      }
      case "drain" -> slots(words).drain(words[3]);
      case "resume" -> slots(words).resume(words[3]);
      case "nest" -> {
        try (Grant outer = client.lock(name)) {
          add(words[3]);
          awaitCounter(words[3], 2);
          client.lock(words[2]).close();
          outer.check();
        }
      }
      default -> throw new IllegalStateException("unknown command " + words[0]);
    }
  }

  private Slots slots(String[] words) {
    return client.slots(words[1], Integer.parseInt(words[2]));
  }

  private Election ranked(String[] words) {
    Election election = client.election(words[1]);
    int priority = Integer.parseInt(words[3]);
    return words.length > 4
        ? election.withPriority(priority, millis(words[4]))
        : election.withPriority(priority);
  }

  private void own(Leadership leadership, String value, boolean hangs) throws IOException {
    countDespiteInterrupts(value + "-started");
    if (value.startsWith("fail")) {
      throw new IOException("failed at the start");
    } else if (hangs) {
      new Semaphore(0).acquireUninterruptibly();
    }
    Time.uninterruptibly(() -> leadership.awaitSteppingDown(Duration.ofDays(1)));
    countDespiteInterrupts(value + "-ended");
    if (value.startsWith("throw")) {
      throw new IOException("failed while stepping down");
    }
  }

  private void countDespiteInterrupts(String name) {
    Time.outwait(Background.run(() -> count(name)));
  }

  private long keep(String id, Grant grant) {
    grants.put(id, grant);
    return grant.token();
  }

  private long tryLock(String name) throws InterruptedException {
    while (true) {
      try (Grant grant =
          client
              .tryLock(name, Duration.ZERO)
              .orElseThrow(() -> new ConclaveException("LOCK_HELD", "held"))) {
        return grant.token();
      } catch (SessionLostException e) {
        System.err.println("trying again: " + e);
      }
    }
  }

  private void forward(Job job, String[] words) throws InterruptedException {
    Thread.sleep(Long.parseLong(words[3]));
    if (words.length > 4) {
      awaitCounter(words[4], 1);
    }
    job.then(NewJob.of(job.text() + " java").queue(words[2]));
  }

  private void handle(Job job) throws InterruptedException, IOException {
    String[] words = job.text().split(" ");
    switch (words[0]) {
      case "sleep" -> {
        try {
          Thread.sleep(Long.parseLong(words[1]));
          job.setResult("done".getBytes(UTF_8));
        } catch (InterruptedException e) {
          count(job.queue() + "-ended");
        }
      }
      case "linger" -> {
        countDespiteInterrupts(job.queue() + "-started");
        try {
          Thread.sleep(Long.MAX_VALUE);
        } catch (InterruptedException e) {
          Time.outwait(
              Background.completeAfter(Long.parseLong(words[1]), new CompletableFuture<>()));
          count(job.queue() + "-ended");
        }
      }
      case "lock" -> {
        try (Grant grant = client.lock(words[1])) {
          add(job.queue() + "-locked");
          grant.check();
        }
      }
      case "wrap" -> throw new IllegalStateException("outer", new IOException("inner"));
      case "garble" -> throw new Checks.Garbled();
      case "crash" -> throw new StackOverflowError();
      case "exit" -> {
        Thread.sleep(300);
        Runtime.getRuntime().halt(1);
      }
      case "hang" -> new Semaphore(0).acquireUninterruptibly();
      default -> throw new IOException("the job failed");
    }
  }

  private long add(String name) throws InterruptedException {
    var body = Wire.object("name", name, "amount", 1);
    return client
        .session()
        .ask("counter/add", body, Transport.Kind.ORDINARY)
        .path("value")
        .asLong();
  }

  private void count(String name) throws InterruptedException {
    while (true) {
      try {
        Client.despiteLoss(() -> add(name));
        return;
      } catch (SessionLostException | UnavailableException e) {
        System.err.println("counting again: " + e);
      }
    }
  }

  private void awaitCounter(String name, int value) throws InterruptedException {
    while (client.transport.call("counter/get", Wire.object("name", name)).path("value").asLong()
        < value) {
      Thread.sleep(50);
    }
  }

  private static String reasonOf(ConclaveException error) {
    if (error instanceof UnavailableException) {
      return "UNAVAILABLE";
    } else if (error instanceof WaitTimeoutException) {
      return "WAIT_TIMEOUT";
    }
    return error.is("") ? "UNKNOWN" : error.reason();
  }

  private static Duration millis(String text) {
    return Duration.ofMillis(Long.parseLong(text));
  }

  private static String describe(Loss loss) {
    return (loss.reason() + " " + loss.detail()).strip();
  }
}
