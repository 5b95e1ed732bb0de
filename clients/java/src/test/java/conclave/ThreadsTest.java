package conclave;

import static conclave.Checks.*;
import static org.junit.jupiter.api.Assertions.*;

import conclave.junit.ConclaveExtension;
import conclave.junit.TestCluster;
import java.io.File;
import java.lang.ref.WeakReference;
import java.net.URL;
import java.net.URLClassLoader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.slf4j.MDC;

/** The client on the application's threads, and the application on the client's. */
@ExtendWith(ConclaveExtension.class)
class ThreadsTest {
  @Test
  void noCallRunsAnotherTaskOfTheCommonPool(Client client) throws Exception {
    var inside = new AtomicInteger();
    var tasks = new ConcurrentLinkedQueue<CompletableFuture<?>>();
    LockView lock = client.lockView("pooled");
    Background.Action visit =
        () -> {
          lock.lock();
          try {
            assertEquals(1, inside.incrementAndGet());
            client.queue("pooled").put("");
            client.election("pooled-leader").lead("", Leadership::check);
            inside.decrementAndGet();
          } finally {
            lock.unlock();
          }
        };
    var first =
        async(
            () -> {
              Stream.generate(() -> async(visit)).limit(8).forEach(tasks::add);
              visit.run();
            });
    first.get();
    CompletableFuture.allOf(tasks.toArray(CompletableFuture<?>[]::new)).get();
  }

  @Test
  void waitersLeaveThePoolAThreadForTheRelease(Client client) throws Exception {
    Grant held = client.lock("starved");
    var waiters =
        Stream.generate(() -> async(() -> client.lock("starved").close())).limit(6).toList();
    contenders(client, "starved", 7);
    async(held::close).get();
    CompletableFuture.allOf(waiters.toArray(CompletableFuture<?>[]::new)).get();
  }

  @Test
  void aBlockedTimerOfTheJdkDelaysNoTimeout(Client client) throws Exception {
    var gate = new Semaphore(0);
    var blocker = new CompletableFuture<Void>();
    blocker.thenRun(gate::acquireUninterruptibly);
    blocker.completeOnTimeout(null, 1, TimeUnit.MILLISECONDS);
    try {
      Worker worker = client.queue("timer").worker(1, job -> Thread.sleep(Long.MAX_VALUE));
      client.queue("timer").put("");
      run(worker::run);
      eventually(() -> client.queue("timer").stats().claimed() == 1);
      worker.stop(Duration.ofMillis(1));
    } finally {
      gate.release();
    }
  }

  @Test
  void theApplicationsCodeGetsItsClassLoader(Client client) throws Exception {
    var seen = new LinkedBlockingQueue<ClassLoader>();
    Runnable look = () -> seen.add(Thread.currentThread().getContextClassLoader());
    Worker.Handler handler =
        job -> {
          look.run();
          Thread.currentThread().setContextClassLoader(null);
        };
    try (var application = new URLClassLoader(new URL[0])) {
      run(() -> {
            Thread.currentThread().setContextClassLoader(application);
            client.queue("loader").putAll(Collections.nCopies(8, NewJob.of("")));
            Worker worker = client.queue("loader").worker(2, handler);
            // The common pool has the JVM's own loader.
            async(worker::run);
            eventually(() -> seen.size() == 8);
            worker.stop(Duration.ofHours(1));
            client.election("loader").lead("", leadership -> look.run());
            var looked = client.lock("loader-lock").onLoss().thenRun(look);
            forceRelease(client, "loader-lock");
            eventually(looked::isDone);
          })
          .get();
      assertEquals(Collections.nCopies(10, application), List.copyOf(seen));
    }
  }

  @Test
  void aHandlersLogLinesNameItsJob(Client client) throws Exception {
    JobQueue queue = client.queue("named");
    var expected = new ArrayList<Map<String, String>>();
    for (long number : queue.putAll(Collections.nCopies(4, NewJob.of("")))) {
      expected.add(
          Map.of("conclave.queue", "named", "conclave.job", "" + number, "conclave.attempt", "1"));
    }
    var seen = new ArrayList<Map<String, String>>();
    Testing.drain(
        queue,
        job -> {
          seen.add(MDC.getCopyOfContextMap());
          MDC.put("customer", "ann");
        });
    assertEquals(expected, seen);
  }

  /** As in a servlet container, the thread that made the calls outlives the application. */
  @Test
  void aPutDoesNotKeepTheClassLoader(TestCluster cluster) throws Exception {
    try (var jackson = loaderOf("jackson", ClassLoader.getPlatformClassLoader())) {
      WeakReference<ClassLoader> application = putAndUndeploy(cluster, jackson);
      eventually(
          () -> {
            System.gc();
            return application.refersTo(null);
          });
    }
  }

  private static WeakReference<ClassLoader> putAndUndeploy(TestCluster cluster, ClassLoader parent)
      throws Exception {
    try (var loader = loaderOf("conclave", parent)) {
      Class<?> type = loader.loadClass("conclave.Settings");
      Object settings = type.getConstructor(Map.class).newInstance(cluster.environment());
      try (var client = (AutoCloseable) type.getMethod("connect").invoke(settings)) {
        Object queue =
            client.getClass().getMethod("queue", String.class).invoke(client, "unloaded");
        queue.getClass().getMethod("put", String.class).invoke(queue, "");
      }
      // Its idle threads would end only after a minute.
      var threads = loader.loadClass("conclave.Background").getDeclaredField("THREADS");
      threads.setAccessible(true);
      ((ExecutorService) threads.get(null)).shutdown();
      return new WeakReference<>(loader);
    }
  }

  private static URLClassLoader loaderOf(String jars, ClassLoader parent) throws Exception {
    var urls = new ArrayList<URL>();
    for (String jar : Pages.jars(jars).split(File.pathSeparator)) {
      urls.add(new File(jar).toURI().toURL());
    }
    return new URLClassLoader(urls.toArray(URL[]::new), parent);
  }

  private static CompletableFuture<Void> async(Background.Action work) {
    return CompletableFuture.runAsync(
        () -> {
          try {
            work.run();
          } catch (Exception e) {
            throw new CompletionException(e);
          }
        });
  }
}
