package conclave.spring;

import conclave.LeaderLoop;
import conclave.SlotLoop;
import conclave.Worker;
import java.time.Duration;
import java.util.Objects;
import java.util.function.Supplier;
import org.springframework.context.SmartLifecycle;

/**
 * A bean that runs a worker, a leader loop or a slot loop while its application context is running,
 * on a thread that keeps the JVM alive. Spring stops it before it destroys any bean, such as the
 * client.
 */
public final class ConclaveLifecycle implements SmartLifecycle {
  private static final System.Logger LOG = System.getLogger("conclave");

  /**
   * A request may wait for a job's result. Spring Boot drains its web server 1,024 below the
   * default phase and stops it 2,048 below, so workers stop between the two.
   */
  private static final int WORKER_PHASE = DEFAULT_PHASE - 1536;

  private interface Step {
    void run() throws Exception;
  }

  private record Loop(String name, Step run, Step stop) {}

  private final Supplier<Loop> loops;
  private final int phase;
  private volatile Loop running;

  private ConclaveLifecycle(int phase, Supplier<Loop> loops) {
    this.phase = phase;
    this.loops = loops;
  }

  /** Each start takes a new worker. The timeout is that of {@link Worker#stop}. */
  public static ConclaveLifecycle worker(Duration stopTimeout, Supplier<Worker> workers) {
    check(stopTimeout, workers);
    return new ConclaveLifecycle(
        WORKER_PHASE,
        () -> {
          Worker worker = workers.get();
          return new Loop(worker.toString(), worker::run, () -> worker.stop(stopTimeout));
        });
  }

  /** Each start takes a new loop. The timeout is that of {@link LeaderLoop#stop}. */
  public static ConclaveLifecycle leader(Duration stopTimeout, Supplier<LeaderLoop> loops) {
    check(stopTimeout, loops);
    return new ConclaveLifecycle(
        DEFAULT_PHASE,
        () -> {
          LeaderLoop loop = loops.get();
          return new Loop(loop.toString(), loop::run, () -> loop.stop(stopTimeout));
        });
  }

  /** Each start takes a new loop. The timeout is that of {@link SlotLoop#stop}. */
  public static ConclaveLifecycle slots(Duration stopTimeout, Supplier<SlotLoop> loops) {
    check(stopTimeout, loops);
    return new ConclaveLifecycle(
        DEFAULT_PHASE,
        () -> {
          SlotLoop loop = loops.get();
          return new Loop(loop.toString(), loop::run, () -> loop.stop(stopTimeout));
        });
  }

  @Override
  public synchronized void start() {
    if (running == null) {
      Loop loop = loops.get();
      running = loop;
      spawn(() -> perform(loop.run, loop));
    }
  }

  @Override
  public void stop() {
    Loop loop = running;
    if (loop != null) {
      perform(loop.stop, loop);
    }
  }

  /** Lets several stop at the same time, so that their timeouts do not add up. */
  @Override
  public void stop(Runnable stopped) {
    spawn(
        () -> {
          stop();
          stopped.run();
        });
  }

  /** False also after a failure that ended the loop, which is logged. */
  @Override
  public boolean isRunning() {
    return running != null;
  }

  /** Leaders and slots stop first. Workers stop once the web server has finished its requests. */
  @Override
  public int getPhase() {
    return phase;
  }

  private void perform(Step step, Loop loop) {
    try {
      step.run();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    } catch (Exception e) {
      LOG.log(System.Logger.Level.ERROR, loop.name + " has failed", e);
    } finally {
      forget(loop);
    }
  }

  private synchronized void forget(Loop loop) {
    if (running == loop) {
      running = null;
    }
  }

  private static void spawn(Runnable work) {
    var thread = new Thread(work, "conclave-lifecycle");
    thread.setDaemon(false);
    thread.start();
  }

  private static void check(Duration stopTimeout, Supplier<?> supplier) {
    Objects.requireNonNull(supplier);
    if (stopTimeout.isNegative()) {
      throw new IllegalArgumentException("the stop timeout is negative: " + stopTimeout);
    }
  }
}
