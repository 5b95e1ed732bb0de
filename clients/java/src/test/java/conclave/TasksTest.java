package conclave;

import static conclave.Checks.*;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.DayOfWeek;
import java.time.Duration;
import java.time.Instant;
import java.time.OffsetDateTime;
import java.time.ZoneId;
import java.time.ZonedDateTime;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

@ExtendWith(ConclaveExtension.class)
class TasksTest {
  record Address(String city) {}

  record Mail(
      String to,
      @JsonProperty(defaultValue = "1") int copies,
      @JsonProperty(value = "reply_to", defaultValue = "null") Address replyTo) {}

  record Nothing() {}

  private static final Task<Mail, Mail> ECHO = new Task<>("echo", "tasks", Mail.class, Mail.class);
  private static final Task<Nothing, Void> PING =
      new Task<>("ping", "tasks", Nothing.class, Void.class);
  private static final Worker.Handler ROUTER =
      Task.router(ECHO.handle((mail, job) -> mail), PING.handle((nothing, job) -> null));

  @Test
  void argumentsAndResultsHaveTheSharedFormat(Client client) throws Exception {
    JobQueue queue = client.queue("tasks");
    var working = run(queue.worker(2, ROUTER)::run);
    var mail = new Mail("ann", 2, new Address("Köln"));
    assertEquals(mail, ECHO.result(client, ECHO.enqueue(client, mail)));
    assertNull(PING.result(client, PING.enqueue(client, new Nothing())));
    var results =
        Map.of(
            "{'task': 'ping'}", "null",
            "{'task': 'ping', 'args': null, 'other': 1}", "null",
            "{'task': 'echo', 'args': {'to': 'edited'}, 'java_hints': {'/args/to': 'Long'}}",
                "{'to': 'edited', 'copies': 1, 'reply_to': null}",
            "{'task': 'echo', 'args': {'to': 'bo', 'reply_to': {'city': 'Rome', 'zip': 1}}}",
                "{'to': 'bo', 'copies': 1, 'reply_to': {'city': 'Rome'}}");
    for (var it : results.entrySet()) {
      byte[] result = queue.result(queue.put(kept(it.getKey().replace('\'', '"'))));
      assertEquals(
          Wire.decode(it.getValue().replace('\'', '"')), Wire.decode(new String(result, UTF_8)));
    }
    working.assertInterruptible();
  }

  record Box<T>(T value) {}

  record Name(String first, boolean isShort) {
    public boolean isEmpty() {
      return first.isEmpty();
    }

    public List<String> getParts() {
      throw new UnsupportedOperationException();
    }

    public String getFirst() {
      return "not the component";
    }

    @Override
    public String first() {
      return "masked";
    }
  }

  record Order(Name name, List<Name> others, Set<Box<byte[]>> files) {
    @JsonProperty
    public int getCount() {
      return others.size();
    }
  }

  record Amounts(BigDecimal price, double zero, float tenth, double unknown, long large) {}

  record Times(Instant at, OffsetDateTime local, ZonedDateTime zoned, Duration length) {}

  @JsonInclude(JsonInclude.Include.NON_NULL)
  record Sparse(String absent, Map<String, Object> untyped) {}

  record Agenda(Map<ZonedDateTime, ZonedDateTime> moved, List<Double> weights) {}

  record Event(ZonedDateTime at, Map<String, Object> details) {}

  record Signed(byte[] signature, UUID by, ZonedDateTime at) {}

  record Login(String user, @JsonIgnore String password) {}

  record Anything(Object value) {}

  /** Jackson can write it, but not read it. */
  static final class Money {
    private final long cents;

    Money(long cents) {
      this.cents = cents;
    }

    public long getCents() {
      return cents;
    }
  }

  record Person(String first, String last) {
    public String getFull() {
      return first + " " + last;
    }
  }

  record Charge(Money amount) {}

  record Code(Runnable code) {}

  record Greet(List<Person> people, Object count) {}

  record Tagged(List<String> tags) {
    @Override
    public List<String> tags() {
      return tags == null ? List.of() : tags;
    }
  }

  record Reversed(List<Person> people) {
    @Override
    public List<Person> people() {
      return List.of(people.get(1), people.get(0));
    }
  }

  record Endless(int value) {
    public Endless getNext() {
      return new Endless(value + 1);
    }
  }

  record Link(String url) {
    @Override
    public String url() {
      return "https://" + url;
    }
  }

  @Task.Strict
  record StrictCharge(Money amount) {}

  @Task.Strict
  record StrictGreet(Person person) {}

  @Test
  void argumentsArriveExactly(Client client) throws Exception {
    var name = new Name("ann", true);
    var zoned = ZonedDateTime.of(2030, 1, 2, 3, 4, 5, 6, ZoneId.of("Asia/Tokyo"));
    Map<String, Object> untyped =
        Map.of("a/b", List.of(1, 2L, 0.1, 0.1f, Double.NaN, new BigDecimal("1.50")), "text", "1");
    for (Record sent :
        List.of(
            name,
            new Order(name, List.of(name), Set.of()),
            new Amounts(new BigDecimal("10.10"), -0.0, 0.1f, Double.NaN, Long.MAX_VALUE),
            new Times(zoned.toInstant(), zoned.toOffsetDateTime(), zoned, Duration.ofNanos(7)),
            new Agenda(Map.of(zoned, zoned.plusDays(1)), List.of()),
            // A hint for each number would make the job too large.
            new Agenda(Map.of(zoned, zoned), Collections.nCopies(50_000, 0.5)),
            new Anything(List.of((short) 1, BigInteger.ONE, BigDecimal.ONE, 1e10, -0.0, -0.0f)),
            new Sparse(null, untyped))) {
      assertEquals(sent, exactTrip(client, sent));
    }
    assertEquals(new Login("ann", null), exactTrip(client, new Login("ann", "secret")));
    // Their `equals` compares the identities of the arrays.
    assertEquals(zoned, exactTrip(client, new Signed(new byte[1], UUID.randomUUID(), zoned)).at());
    var files = Set.of(new Box<>(new byte[] {1}), new Box<>(new byte[] {2}));
    assertEquals(2, exactTrip(client, new Order(name, List.of(), files)).files().size());
  }

  @Test
  void workersInOtherLanguagesGetPlainJson() {
    var at = ZonedDateTime.of(2030, 1, 2, 3, 4, 5, 0, ZoneId.of("Asia/Tokyo"));
    var foreign = new Task<>("foreign", "tasks", Event.class, Void.class).lenient();
    Map.<Object, String>of(
            2L,
            "2",
            new Address("Rome"),
            "{'city': 'Rome'}",
            Set.of(DayOfWeek.MONDAY),
            "['MONDAY']",
            Collections.nCopies(50_000, 0.5),
            Collections.nCopies(50_000, 0.5).toString())
        .forEach(
            (value, json) -> {
              NewJob job = foreign.job(new Event(at, Map.of("it", value)));
              byte[] body = (byte[]) job.encode("").get("body");
              assertTrue(body.length <= 1 << 20);
              String expected = "{'at': '2030-01-02T03:04:05+09:00', 'details': {'it': %s}}";
              assertEquals(
                  Wire.decode(expected.formatted(json).replace('\'', '"')),
                  Wire.decode(new String(body, UTF_8)).get("args"));
            });
  }

  @Test
  void argumentsThatWouldChangeAreRejectedUnlessTheTaskIsLenient(Client client) throws Exception {
    for (Record sent :
        List.of(
            new Anything(new Address("Rome")),
            new Anything(List.of(UUID.randomUUID())),
            new Anything(Set.of(1)),
            new Anything(Map.of(7, 100)),
            new Settle(Set.of(new Payment("a", 1999))),
            new Settle(Set.of(new Refund("a"))),
            new Charge(new Money(5)),
            new Tagged(null))) {
      var error = assertThrows(IllegalArgumentException.class, () -> taskOf(sent).job(sent));
      assertTrue(error.getMessage().contains("lenient()"), error::getMessage);
      taskOf(sent).lenient().job(sent);
    }
    assertEquals(Map.of("city", "Rome"), trip(client, new Anything(new Address("Rome"))).value());
  }

  /** An entity, whose `equals` overlooks that Jackson cannot see its amount. */
  static class Payment {
    public String id;
    private long cents;
    private String cache = "";

    Payment() {}

    Payment(String id, long cents) {
      this.id = id;
      this.cents = cents;
    }

    @JsonIgnore
    public String getCache() {
      cache = id + cents;
      return cache;
    }

    @Override
    public boolean equals(Object other) {
      return other instanceof Payment it && id.equals(it.id);
    }

    @Override
    public int hashCode() {
      return id.hashCode();
    }
  }

  static final class Refund extends Payment {
    Refund(String id) {
      super(id, 0);
    }
  }

  record Settle(Set<Payment> payments) {}

  record Tables(HashSet<Integer> ids, HashMap<Integer, Payment> payments) {}

  @Test
  void ignoredFieldsAndTheOrderOfHashTablesDoNotMatter() {
    var tables = new Tables(new HashSet<>(1024), new HashMap<>(1024));
    for (int id : List.of(1, 16, 32)) {
      tables.ids.add(id);
      tables.payments.put(id, new Payment("p" + id, 0));
      tables.payments.get(id).getCache();
    }
    taskOf(tables).job(tables);
  }

  @Test
  void aResultThatWouldChangeIsDropped(Client client) throws Exception {
    var task = new Task<>("answer", "answers", Nothing.class, Object.class);
    var address = new Address("Rome");
    for (Object changing : List.of(address, Set.of(1), Double.NaN, Map.of(7, 100))) {
      var error = assertThrows(JobFailedException.class, () -> answer(client, task, changing));
      assertEquals("RESULT_DROPPED", error.reason());
    }
    assertEquals("{a=[1, 0.1]}", answer(client, task, Map.of("a", List.of(1L, 0.1))).toString());
    assertEquals(Map.of("city", "Rome"), answer(client, task.lenient(), address));
  }

  @Test
  void aTreeWithNumbersIsAResult(Client client) throws Exception {
    var task = new Task<>("tree", "trees", Nothing.class, JsonNode.class);
    ObjectNode tree = new ObjectMapper().createObjectNode().put("id", 5L).put("share", 0.1);
    assertEquals(tree.toString(), answer(client, task, tree).toString());
    assertThrows(JobFailedException.class, () -> answer(client, task, tree.put("x", Double.NaN)));
  }

  record Files(HashMap<String, byte[]> byName) {}

  @Test
  void aHashMapMayArriveInAnotherOrder(Client client) throws Exception {
    var files = new Files(new HashMap<>(1024));
    for (String name : List.of("alpha", "beta", "gamma", "delta")) {
      files.byName.put(name, name.getBytes(UTF_8));
    }
    new Task<>("store", "tables", Files.class, Void.class).job(files);
    var task = new Task<>("load", "tables", Nothing.class, Files.class);
    assertEquals(files.byName.keySet(), answer(client, task, files).byName.keySet());
  }

  private static <R> R answer(Client client, Task<Nothing, R> task, R result) throws Exception {
    long number = task.enqueue(client, new Nothing());
    Worker.Handler router = Task.router(task.handle((nothing, job) -> result));
    assertEquals(1, Testing.drain(client.queue(task.queue()), router).completed());
    return task.result(client, number);
  }

  @Test
  void aResultIsOnlyThatOfTheSameTaskAndQueue(Client client) throws Exception {
    var echo = new Task<>("echo", "own", Mail.class, Mail.class);
    var mail = new Mail("a".repeat(1000), 1, null);
    long number = echo.enqueue(client, mail);
    Testing.drain(client.queue("own"), ROUTER);
    assertEquals(mail, echo.result(client, number));
    for (var other : List.of(ECHO, new Task<>("echo2", "own", Mail.class, Mail.class))) {
      var error = assertThrows(JobFailedException.class, () -> other.result(client, number));
      assertEquals("NOT_FOUND", error.reason());
    }
    assertEquals(Optional.of("b"), nameIn("{'args': {'task': 'a'}, 'task': 'b', 'x"));
    assertEquals(Optional.empty(), nameIn("{'task': 'cut sho"));
  }

  private static Optional<String> nameIn(String start) {
    return TaskFormat.nameIn(start.replace('\'', '"').getBytes(UTF_8));
  }

  @Test
  void argumentsThatOnlyOtherLanguagesCanUseAreSentByALenientTask() throws Exception {
    var person = new Person("a", "b");
    assertSent(new Charge(new Money(5)), "{'amount': {'cents': 5}}");
    assertSent(new Code(() -> {}), "{'code': {}}");
    assertSent(new Tagged(null), "{'tags': []}");
    assertSent(
        new Greet(List.of(person), 1),
        "{'people': [{'first': 'a', 'last': 'b', 'full': 'a b'}], 'count': 1}");
    assertEquals(Wire.decode("{\"task\": \"echo\"}"), bodyOf(ECHO.lenient().job(null)));
  }

  record Limited(Integer limit) {
    public String getLimit() {
      return "none";
    }
  }

  @Test
  void gettersDoNotChangeWhatAJavaWorkerGets(Client client) throws Exception {
    assertEquals(new Limited(null), trip(client, new Limited(null)));
    var person = new Person("a", "b");
    assertSent(person, "{'first': 'a', 'last': 'b'}");
    assertSent(new Link("a"), "{'url': 'a'}");
    assertSent(
        new Reversed(List.of(person, new Person("c", "d"))),
        "{'people': [{'first': 'a', 'last': 'b'}, {'first': 'c', 'last': 'd'}]}");
    assertEquals(new Endless(1), exactTrip(client, new Endless(1)));
    var greet = new Greet(List.of(person), List.of(1L, 0.1f, 1.2345678e7, new BigDecimal("1.50")));
    String body = new String((byte[]) taskOf(greet).job(greet).encode("").get("body"), UTF_8);
    assertTrue(body.contains("a b") && body.contains("[1,0.1,1.2345678E7,1.50]"), body);
    assertEquals(greet, trip(client, greet));
  }

  @Test
  void strictArgumentsAreTheirComponentsAndMustBeDecodable() throws Exception {
    var charge = new StrictCharge(new Money(5));
    assertThrows(IllegalArgumentException.class, () -> taskOf(charge).job(charge));
    assertThrows(IllegalArgumentException.class, () -> taskOf(charge).lenient().job(null));
    var greet = new StrictGreet(new Person("a", "b"));
    assertEquals(2, bodyOf(taskOf(greet).job(greet)).at("/args/person").size());
  }

  @Test
  void argumentsThatCannotBeEncodedAreRejected() {
    var endless = new Object[1];
    endless[0] = endless;
    var arguments = new Anything(endless);
    assertThrows(IllegalArgumentException.class, () -> taskOf(arguments).job(arguments));
    assertThrows(NullPointerException.class, () -> ECHO.handle(null));
    PING.job(null);
  }

  private static <A extends Record> void assertSent(A arguments, String json) {
    NewJob job = taskOf(arguments).lenient().job(arguments);
    assertEquals(Wire.decode(json.replace('\'', '"')), bodyOf(job).get("args"));
  }

  private static JsonNode bodyOf(NewJob job) {
    return Wire.decode(new String((byte[]) job.encode("").get("body"), UTF_8));
  }

  @SuppressWarnings("unchecked")
  private static <A extends Record> Task<A, Void> taskOf(A arguments) {
    return new Task<>("trip", "trips", (Class<A>) arguments.getClass(), Void.class);
  }

  /** A trip on which nothing changes. */
  private static <A extends Record> A exactTrip(Client client, A sent) throws Exception {
    assertEquals(Optional.empty(), TaskFormat.encode("trip", sent, sent.getClass()).change());
    return trip(client, sent);
  }

  private static <A extends Record> A trip(Client client, A sent) throws Exception {
    Task<A, Void> task = taskOf(sent).lenient();
    var arrived = new AtomicReference<A>();
    Task.Route route =
        task.handle(
            (arguments, job) -> {
              arrived.set(arguments);
              return null;
            });
    var working = run(client.queue(task.queue()).worker(1, Task.router(route))::run);
    task.result(client, task.enqueue(client, sent), Duration.ofHours(1));
    working.assertInterruptible();
    return arrived.get();
  }

  @Test
  void aResultOfAnotherTypeHasAReason(Client client) throws Exception {
    var task = new Task<>("echo", "results", Mail.class, Integer.class);
    var working = run(client.queue(task.queue()).worker(1, ROUTER)::run);
    long number = task.enqueue(client, new Mail("ann", 1, null));
    var failure = assertThrows(ConclaveException.class, () -> task.result(client, number));
    assertEquals("INVALID_RESULT", failure.reason());
    working.assertInterruptible();
  }

  @Test
  void theLimitOfAttemptsIsPositive() {
    NewJob job = PING.job(new Nothing());
    assertThrows(IllegalArgumentException.class, () -> job.attempts(0));
    assertThrows(IllegalArgumentException.class, () -> job.attempts(-1));
    job.attempts(1);
  }

  @Test
  void anOldWorkerLeavesANewTaskToANewOne(Client client) throws Exception {
    var send = new Task<>("send", "deployment", Nothing.class, String.class);
    JobQueue queue = client.queue(send.queue());
    long first = queue.put(send.job(new Nothing()).group("ann"));
    long second = queue.put(PING.job(new Nothing()).queue(queue.name).group("ann"));
    var old = run(queue.worker(2, ROUTER)::run);
    eventually(() -> queue.stats().retrying() == 1);
    old.assertInterruptible();
    assertEquals(
        "unknown task send; registered: echo, ping",
        queue.job(first).status().orElseThrow().error());
    assertEquals(FoundJob.Status.BLOCKED, queue.job(second).status().orElseThrow().status());
    Worker.Handler current =
        Task.router(send.handle((nothing, job) -> "sent"), PING.handle((nothing, job) -> null));
    assertEquals(2, Testing.drain(queue, current).completed());
    assertEquals("sent", send.result(client, first));
  }

  @Test
  void anUnknownNameWaitsAMinuteUntilTheBackoffIsLonger(TestCluster cluster) throws Exception {
    var causes =
        Map.of(
            "{'task': 'send'}", "unknown task send; registered: echo, ping",
            "{'task': 'echo', 'args': {'to': 'a', 'cc': 'b'}}", "task echo: unknown argument cc",
            "{'task': 'echo', 'args': {'renamed': 'a'}}", "task echo: unknown argument renamed");
    for (var it : causes.entrySet()) {
      try (var relay = new Relay(cluster);
          Client client = relay.settings().connect()) {
        var delays = new CopyOnWriteArrayList<String>();
        relay.edit(
            request -> {
              if (request.contains("\"nacks\"")) {
                JsonNode body = Wire.decode(request.substring(request.indexOf('{')));
                delays.add(body.at("/nacks/0/delay_ms").asText());
              }
              return request;
            });
        JobQueue queue = client.queue("unknown");
        long number = queue.put(NewJob.of(it.getKey().replace('\'', '"')).attempts(8));
        Testing.drain(queue, ROUTER);
        assertEquals(List.of("60000", "60000", "60000", "60000", "60000", "60000", "", ""), delays);
        assertEquals(it.getValue(), queue.job(number).status().orElseThrow().error());
      }
    }
  }

  @Test
  void aJobThatDoesNotFitIsDeadAtOnce(Client client) throws Exception {
    JobQueue queue = client.queue("misfits");
    var working = run(queue.worker(2, ROUTER)::run);
    var causes =
        Map.of(
            "", "not a task",
            "{'task': 'ping'} x", "not a task",
            "{'task': 'ping', 'args': []}", "ping: args is not an object",
            "{'task': 'echo'}", "echo: missing argument to",
            "{'task': 'echo', 'args': {'to': 1}}", "echo: invalid arguments",
            "{'task': 'echo', 'args': {'to': 'a', 'copies': '2'}}", "copies",
            "{'task': 'echo', 'args': {'to': 'a', 'copies': 2.5}}", "copies",
            "{'task': 'echo', 'args': {'to': 'a', 'copies': null}}", "copies");
    for (var it : causes.entrySet()) {
      WorkersTest.assertDead(queue, kept(it.getKey().replace('\'', '"')), it.getValue());
    }
    working.assertInterruptible();
  }

  @Test
  void aKeyOfAnotherTaskIsRejected(Client client) throws Exception {
    JobQueue queue = client.queue("keys");
    NewJob echo = ECHO.job(new Mail("ann", 1, null)).queue("task-keys").key("k");
    NewJob ping = PING.job(new Nothing()).queue("task-keys").key("k");
    long number = queue.put(echo);
    for (NewJob job : List.of(ping, ping.replace())) {
      var error = assertThrows(ConclaveException.class, () -> queue.put(job));
      assertTrue(error.getMessage().contains("belongs to job " + number), error.getMessage());
    }
    assertEquals(number, queue.put(echo));
    assertEquals(number, queue.put(echo.replace()));
  }

  @Test
  void keepKeyNeedsAKey(Client client) {
    NewJob job = NewJob.of("").keepKey(Duration.ofHours(1));
    assertThrows(IllegalArgumentException.class, () -> client.queue("kept").put(job));
  }
}
