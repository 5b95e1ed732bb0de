package conclave;

import static java.nio.charset.StandardCharsets.US_ASCII;

import java.io.FileInputStream;
import java.io.IOException;
import java.util.OptionalLong;
import java.util.function.LongSupplier;
import java.util.function.Supplier;

/**
 * Milliseconds that never go back, and that include the time for which the machine was suspended.
 *
 * <p>The JVM's monotonic clock stops during a suspend. The wall clock does not, but it can also be
 * set. So when they diverge, the kernel's uptime decides. Without that, it counts as a suspend.
 */
final class Uptime {
  static final Uptime SYSTEM = new Uptime(Time::now, System::currentTimeMillis, Uptime::ofLinux);

  /** Above the resolution of all three clocks. */
  private static final long NOISE = 20;

  private final LongSupplier monotonic, wall;
  private final Supplier<OptionalLong> kernel;

  /** By how much each clock was ahead of the monotonic one. */
  private long wallLead;

  private OptionalLong kernelLead;
  private long suspended, comparedAt;

  Uptime(LongSupplier monotonic, LongSupplier wall, Supplier<OptionalLong> kernel) {
    this.monotonic = monotonic;
    this.wall = wall;
    this.kernel = kernel;
    wallLead = lead(wall);
    // The first reading is slow, and so inexact.
    kernel.get();
    kernelLead = readKernelLead();
  }

  synchronized long now() {
    long lead = lead(wall);
    // A step of the wall clock could hide a suspend of the same length.
    if (Math.abs(lead - wallLead) > NOISE || monotonic.getAsLong() - comparedAt >= 1000) {
      comparedAt = monotonic.getAsLong();
      OptionalLong before = kernelLead;
      kernelLead = readKernelLead();
      boolean isKnown = before.isPresent() && kernelLead.isPresent();
      long gap = isKnown ? kernelLead.getAsLong() - before.getAsLong() : lead - wallLead;
      suspended += gap > NOISE ? gap : 0;
      wallLead = lead;
    }
    return monotonic.getAsLong() + suspended;
  }

  private OptionalLong readKernelLead() {
    long lead = lead(() -> kernel.get().orElse(-Time.FOREVER));
    return lead < -Time.FOREVER / 2 ? OptionalLong.empty() : OptionalLong.of(lead);
  }

  /** Reads again if the thread was paused between the clocks. */
  private long lead(LongSupplier clock) {
    for (int tries = 1; ; tries++) {
      long before = monotonic.getAsLong(), time = clock.getAsLong();
      if (monotonic.getAsLong() - before < NOISE / 4 || tries == 5) {
        return time - before;
      }
    }
  }

  private static OptionalLong ofLinux() {
    // Unlike a channel, this stream also works on an interrupted thread.
    try (var file = new FileInputStream("/proc/uptime")) {
      String seconds = new String(file.readAllBytes(), US_ASCII).split(" ")[0];
      return OptionalLong.of(Math.round(Double.parseDouble(seconds) * 1000));
    } catch (IOException | NumberFormatException e) {
      return OptionalLong.empty();
    }
  }
}
