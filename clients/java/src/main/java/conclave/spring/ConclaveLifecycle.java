package conclave.spring;

import conclave.ConclaveException;
import conclave.LeaderLoop;
import conclave.SlotLoop;
import conclave.Worker;
import java.time.Duration;
import java.util.HashSet;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.function.Supplier;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.BeanFactoryAware;
import org.springframework.beans.factory.BeanNameAware;
import org.springframework.beans.factory.config.ConfigurableBeanFactory;
import org.springframework.context.SmartLifecycle;

/**
 * A bean that runs a worker, a leader loop or a slot loop while its application context is running,
 * on a thread that keeps the JVM alive. Spring stops it before it destroys any bean, such as the
 * client.
 *
 * <p>A loop can fail for a reason that passes: another job has filled the heap, or logins are
 * rejected while a restored cluster gets its passwords back. Nothing else would start it again. So
 * whatever a loop throws is logged, and after a pause of 1 to 15 seconds, the bean takes a new one
 * from its supplier. Only a stop, a closed client or a loop that returns ends that.
 */
public final class ConclaveLifecycle implements SmartLifecycle, BeanNameAware, BeanFactoryAware {
  private static final System.Logger LOG = System.getLogger("conclave");

  /**
   * A request may wait for a job's result. Spring Boot drains its web server 1,024 below the
   * default phase and stops it 2,048 below, so workers stop between the two.
   */
  private static final int WORKER_PHASE = DEFAULT_PHASE - 1536;

  /**
   * In milliseconds. The pause doubles while failures follow each other, since each try may cost
   * the cluster a password check. Its limit is how long a service may lag behind a repair.
   */
  private static final long PAUSE_MIN = 1_000, PAUSE_MAX = 15_000;

  /** How many milliseconds a new loop must last to count as working. A rejection comes sooner. */
  private static final long SETTLING = 5_000;

  private interface Step {
    void run() throws Exception;
  }

  private record Loop(String name, Step run, Step stop) {}

  private final Supplier<Loop> loops;
  private final int phase;
  private volatile Supervisor running;

  /** Null unless it is a bean. */
  private ConfigurableBeanFactory beans;

  private String beanName;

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
      var supervisor = new Supervisor(loops.get());
      spawn(supervisor);
      running = supervisor;
    }
  }

  @Override
  public void stop() {
    Supervisor supervisor = running;
    if (supervisor != null) {
      supervisor.stop();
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

  /** True also during the pause after a failure. False once the loop has returned by itself. */
  @Override
  public boolean isRunning() {
    return running != null;
  }

  /**
   * The last failure as text for people, until a new loop has run for five seconds. An outage is no
   * failure, since the loop outlasts it; see {@link conclave.Client#problem}.
   */
  public Optional<String> problem() {
    return Optional.ofNullable(running)
        .filter(Supervisor::isFailing)
        .map(it -> it.name + " has failed: " + it.failure);
  }

  /**
   * Leaders and slots stop first. Workers stop once the web server has finished its requests. But a
   * worker that depends on a bean which stops earlier, even indirectly, stops with that bean.
   */
  @Override
  public int getPhase() {
    return beans == null ? phase : highestPhase(beanName, new HashSet<>());
  }

  @Override
  public void setBeanName(String name) {
    beanName = name;
  }

  @Override
  public void setBeanFactory(BeanFactory factory) {
    beans = factory instanceof ConfigurableBeanFactory it ? it : null;
  }

  /**
   * Handlers must not outlast the beans that they use. Spring stops a bean's direct dependents with
   * it, but does not wait for those of another phase, so the client would close under their jobs.
   */
  private int highestPhase(String name, Set<String> seen) {
    int highest = phase;
    for (String dependency : beans.getDependenciesForBean(name)) {
      if (seen.add(dependency)) {
        if (beans.getSingleton(dependency) instanceof SmartLifecycle bean) {
          // Two of ours may depend on each other.
          int own = bean instanceof ConclaveLifecycle ours ? ours.phase : bean.getPhase();
          highest = Math.max(highest, own);
        }
        highest = Math.max(highest, highestPhase(dependency, seen));
      }
    }
    return highest;
  }

  /** Runs one loop after another, from a start until its stop. */
  private final class Supervisor implements Runnable {
    private final String name;

    /** Null from a failure until the next loop. */
    private volatile Loop current;

    private volatile Throwable failure;

    /** The {@link System#nanoTime} from which the failure is over, unless another follows. */
    private volatile long settledAt;

    private boolean isStopped;

    Supervisor(Loop first) {
      name = first.name;
      current = first;
    }

    @Override
    public void run() {
      long pause = PAUSE_MIN;
      while (true) {
        try {
          if (current != null || replaceAfter(pause)) {
            current.run.run();
          }
          break;
        } catch (Throwable e) {
          // The heap may be full, so this must not allocate.
          pause = isFailing() ? Math.min(2 * pause, PAUSE_MAX) : PAUSE_MIN;
          settledAt = System.nanoTime() + (pause + SETTLING) * 1_000_000;
          failure = e;
          current = null;
        }
      }
      forget(this);
    }

    boolean isFailing() {
      return failure != null && System.nanoTime() - settledAt < 0;
    }

    void stop() {
      Loop loop;
      synchronized (this) {
        isStopped = true;
        notifyAll();
        loop = current;
      }
      try {
        if (loop != null) {
          loop.stop.run();
        }
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
      } catch (Exception e) {
        LOG.log(System.Logger.Level.ERROR, name + " has failed to stop", e);
      } finally {
        forget(this);
      }
    }

    /** Returns false if no loop follows the one that has failed. */
    private boolean replaceAfter(long pause) throws InterruptedException {
      boolean isClosed =
          failure instanceof ConclaveException e && e.reason().equals("CLIENT_CLOSED");
      report(isClosed);
      if (isClosed || !sleep(pause)) {
        return false;
      }
      Loop next = loops.get();
      synchronized (this) {
        current = isStopped ? null : next;
        return !isStopped;
      }
    }

    /** Waits while there is no memory for that. A broken logger does not prevent the restart. */
    private void report(boolean isFinal) throws InterruptedException {
      do {
        try {
          String sequel = isFinal ? "" : "; starting anew after a pause";
          LOG.log(System.Logger.Level.ERROR, name + " has failed" + sequel, failure);
          return;
        } catch (OutOfMemoryError e) {
          continue;
        } catch (Throwable e) {
          return;
        }
      } while (sleep(PAUSE_MIN));
    }

    /** Returns false at a stop. */
    private synchronized boolean sleep(long millis) throws InterruptedException {
      if (!isStopped) {
        wait(millis);
      }
      return !isStopped;
    }
  }

  private synchronized void forget(Supervisor supervisor) {
    if (running == supervisor) {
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
