import conclave.Settings;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.Function;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;

/**
 * Prints the lock and unlock pairs per second of Conclave's client and of Curator, as lines of the
 * form {@code SIDE CASE RATE}, for {@code bench/run clients}. All rounds share the JVM and the
 * servers, so that one long warm-up serves them all.
 *
 * <p>Arguments: Conclave's HOST:PORT, ZooKeeper's, and the seconds for each measurement.
 */
final class Locks {
  /** Acquires a lock and releases it. */
  interface Pair {
    void run() throws Exception;
  }

  /** One client with one session, which all threads share. */
  record Side(String name, Function<String, Pair> open) {}

  record Case(String name, int threads, int locks) {}

  private static final List<Case> CASES =
      List.of(new Case("locks", 64, 64), new Case("serial", 1, 1), new Case("contended", 16, 1));

  public static void main(String[] args) throws Exception {
    var sides = List.of(onConclave(args[0]), onZooKeeper(args[1]));
    long millis = Long.parseLong(args[2]) * 1000;
    // The warm-up is long, since the JIT compilers of four JVMs compete with the load.
    for (int round = 0; round < 3; round++) {
      for (Side side : sides) {
        for (Case it : CASES) {
          measure(side, it, it.locks > 1 ? 2 * millis : millis);
        }
      }
    }
    for (int round = 0; round < 3; round++) {
      for (Side side : sides) {
        for (Case it : CASES) {
          System.out.printf("%s java-%s %.0f%n", side.name, it.name, measure(side, it, millis));
        }
      }
    }
  }

  /** Repeats a pair in each thread, and returns their total rate. It leaves no lock held. */
  private static double measure(Side side, Case shape, long millis) throws Exception {
    var count = new LongAdder();
    var stop = new AtomicBoolean();
    var threads = Executors.newCachedThreadPool();
    var loops = new ArrayList<Future<Void>>();
    for (int i = 0; i < shape.threads; i++) {
      Pair pair = side.open.apply("bench-" + i % shape.locks);
      Callable<Void> loop =
          () -> {
            while (!stop.get()) {
              pair.run();
              count.increment();
            }
            return null;
          };
      loops.add(threads.submit(loop));
    }
    threads.shutdown();
    // Lets the threads start and their connections open.
    Thread.sleep(millis / 10);
    long before = count.sum(), start = System.nanoTime();
    Thread.sleep(millis);
    double rate = (count.sum() - before) * 1e9 / (System.nanoTime() - start);
    stop.set(true);
    for (Future<Void> loop : loops) {
      loop.get();
    }
    return rate;
  }

  private static Side onConclave(String address) {
    var client = new Settings().endpoints(address).connect();
    return new Side("conclave", name -> () -> client.lock(name).close());
  }

  private static Side onZooKeeper(String address) {
    var client =
        CuratorFrameworkFactory.builder()
            .connectString(address)
            // It would replace the address with those of all servers.
            .ensembleTracker(false)
            .retryPolicy(new ExponentialBackoffRetry(1000, 3))
            .build();
    client.start();
    return new Side(
        "peer",
        name -> {
          var mutex = new InterProcessMutex(client, "/" + name);
          return () -> {
            mutex.acquire();
            mutex.release();
          };
        });
  }
}
