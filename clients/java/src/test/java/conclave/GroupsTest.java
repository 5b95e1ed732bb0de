package conclave;

import static conclave.Checks.*;
import static conclave.FoundJob.Status.BLOCKED;
import static conclave.FoundJob.Status.DELAYED;
import static conclave.Testing.drain;
import static java.util.stream.Collectors.joining;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInfo;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.function.Executable;

@ExtendWith(ConclaveExtension.class)
class GroupsTest {
  private static final Duration HOUR = Duration.ofHours(1), DAY = Duration.ofDays(1);

  private JobQueue queue;

  @BeforeEach
  void name(Client client, TestInfo test) {
    queue = client.queue(test.getDisplayName());
  }

  @Test
  void eachGroupHasItsRate() throws Exception {
    queue.configure(new QueueOptions().groupRate(1).groupRatePeriod(HOUR).groupBurst(2));
    queue.limitGroup("b", new GroupLimits().rate(2).ratePeriod(DAY).burst(1).concurrency(4));
    List<Long> numbers = queue.putAll(inGroups("aaabb"));
    // The slow groups do not keep the drain from skipping this delay.
    queue.put(NewJob.of("").group("c").delay(HOUR));
    assertEquals(4, drain(queue, job -> {}).completed());

    QueueSettings settings = queue.settings().orElseThrow();
    assertEquals(
        List.of(1, HOUR, 2),
        List.of(settings.groupRate(), settings.groupRatePeriod(), settings.groupBurst()));
    assertEquals(2, queue.stats().rateLimitedGroups());
    GroupInfo usual = queue.job(numbers.get(2)).status().orElseThrow().groupInfo().orElseThrow();
    assertTrue(usual.isAtRateLimit() && usual.rate().isEmpty() && usual.concurrency().isEmpty());
    assertEquals(Optional.of(new GroupInfo.Rate(1, HOUR, 2)), usual.effectiveRate());
    assertEquals(Optional.of(new GroupInfo.Rate(2, DAY, 1)), queue.group("b").orElseThrow().rate());

    queue.limitGroup("b", new GroupLimits().rate(20).ratePeriod(Duration.ofSeconds(1)));
    assertEquals(OptionalInt.of(4), queue.group("b").orElseThrow().concurrency());
    assertEquals(1, drain(queue, job -> {}).completed());
  }

  @Test
  void groupsArePausedAndListed() throws Exception {
    queue.putAll(inGroups("abbbccd"));
    queue.pauseGroup("a");
    queue.pauseGroup("c", HOUR);
    queue.pauseGroup("d", Duration.ZERO);
    assertEquals("bc", namesOf(queue.groups(2)));
    assertEquals("ca", namesOf(queue.pausedGroups(10)));
    assertEquals(2, queue.stats().pausedGroups());
    assertEquals(Optional.empty(), queue.group("unused"));

    assertEquals(6, drain(queue, job -> {}).completed());
    queue.resumeGroup("a");
    assertEquals(1, drain(queue, job -> {}).completed());
  }

  @Test
  void aDrainKeepsTheDelaysInAGroupWhosePauseHasNoEnd() throws Exception {
    queue.put(NewJob.of("").group("a").delay(HOUR));
    queue.pauseGroup("a");
    drain(queue, job -> {});
    assertEquals(1, queue.stats().delayed());
  }

  @Test
  void aGroupShowsItsJobs() throws Exception {
    queue.setOrdering(new Ordering().haltOnDead(true));
    long first = queue.putAll(inGroups("aaab")).get(0);
    queue.take(2).get(0).fail("broken", true, null);
    GroupInfo halted = queue.group("a").orElseThrow(), running = queue.group("b").orElseThrow();
    assertEquals(
        List.of(2L, 1L, first),
        List.of(halted.waiting(), halted.dead(), halted.haltedBy().orElseThrow()));
    assertTrue(running.claimed() == 1 && running.haltedBy().isEmpty());
    queue.putAll(inGroups("c"));
    assertTrue(queue.group("c").orElseThrow().nextAge().isPresent());
  }

  @Test
  void allGroupsTakesSeveralPages() throws Exception {
    List<String> names = IntStream.range(1000, 2000).mapToObj(String::valueOf).toList();
    queue.putAll(names.stream().map(NewJob.of("")::group).toList());
    queue.pauseGroup("last");
    assertEquals(String.join("", names) + "last", namesOf(queue.allGroups()));
  }

  @Test
  void badCallsChangeNothing() throws Exception {
    for (Executable call :
        List.<Executable>of(
            () -> queue.pauseGroup(""),
            () -> queue.pauseGroup("a", HOUR.negated()),
            () -> queue.limitGroup("a", new GroupLimits().concurrency(-1)),
            () -> queue.group(""),
            () -> queue.groups(0),
            () -> queue.groups(1001))) {
      assertThrows(IllegalArgumentException.class, call);
    }
    assertEquals(Optional.empty(), queue.settings());
  }

  @Test
  void aSnoozePausesOnlyThatGroup() throws Exception {
    queue.setOrdering(new Ordering().unordered(true));
    List<Long> numbers = queue.putAll(inGroups("aab"));
    snoozeGroup(queue, queue.take(1).get(0));
    for (long number : numbers.subList(0, 2)) {
      JobStatus job = queue.job(number).status().orElseThrow();
      assertEquals(List.of(BLOCKED, 0), List.of(job.status(), job.attempts()));
      assertTrue(job.groupInfo().orElseThrow().isPaused());
    }
    assertEquals("b", queue.take(1).get(0).group());
  }

  @Test
  void aDrainSkipsPausesInTheirOrder() throws Exception {
    queue.putAll(List.of(NewJob.of("").group("a"), NewJob.of("").group("b").delay(HOUR)));
    var order = new StringBuilder();
    Worker.Handler handler =
        job -> {
          // The second pause ends after the delay.
          if (order.append(job.group()).length() <= 2) {
            throw Snooze.group(Duration.ofMinutes(40));
          }
        };
    assertEquals(List.of(), drain(queue, handler).errors());
    assertEquals("aaba", order.toString());
  }

  @Test
  void withoutPermissionOnlyTheJobIsSnoozed() throws Exception {
    try (var cluster = TestCluster.start("--nodes=1");
        Client root = cluster.settings().user("root", "pw").connect();
        Client ann = cluster.settings().user("ann", "pw").connect()) {
      enableUsers(root);
      etcd(root, "auth/user/add", Wire.object("name", "ann", "password", "pw"));
      etcd(root, "auth/user/grant", Wire.object("user", "ann", "role", "root"));
      root.queue("hooks").putAll(inGroups("ab"));
      List<Job> jobs = ann.queue("hooks").take(2);
      etcd(root, "auth/user/revoke", Wire.object("name", "ann", "role", "root"));
      assertOnlyTheJobsAreSnoozed(ann.queue("hooks"), jobs, root.queue("hooks"));
    }
    assertEquals(1_000, Snooze.group(HOUR.negated()).millis);
  }

  private static void assertOnlyTheJobsAreSnoozed(JobQueue queue, List<Job> jobs, JobQueue observed)
      throws Exception {
    List<String> log =
        logOf(
            logged -> {
              for (Job job : jobs) {
                snoozeGroup(queue, job);
              }
            });
    assertEquals(
        1, log.stream().filter(line -> line.contains("snooze a group")).count(), log::toString);
    List<FoundJob> found = observed.find(new JobFilter(), 10);
    assertEquals(List.of(DELAYED, DELAYED), found.stream().map(FoundJob::status).toList());
    assertTrue(
        found.stream().allMatch(job -> job.attempts() == 0 && job.millisLeft() <= DAY.toMillis()));
  }

  /** Runs a claimed job in a worker, whose handler asks for far too long a pause. */
  private static void snoozeGroup(JobQueue queue, Job claimed) throws InterruptedException {
    Worker.Handler handler =
        job -> {
          throw Snooze.group(Duration.ofDays(1000));
        };
    queue.worker(1, handler).runOnly(claimed);
  }

  /** A job for each letter, which is its group. */
  private static List<NewJob> inGroups(String letters) {
    return Stream.of(letters.split("")).map(NewJob.of("")::group).toList();
  }

  private static String namesOf(List<GroupInfo> groups) {
    return groups.stream().map(GroupInfo::name).collect(joining());
  }
}
