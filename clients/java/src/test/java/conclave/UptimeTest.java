package conclave;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.OptionalLong;
import org.junit.jupiter.api.Test;

class UptimeTest {
  private long monotonic = 5, wall = 1_000_000, kernel = 70_000;

  @Test
  void aSuspendCountsAndAStepOfTheDateDoesNot() {
    var uptime = new Uptime(() -> monotonic, () -> wall, () -> OptionalLong.of(kernel));
    wall += 60_000;
    assertEquals(5, uptime.now());
    wall -= 120_000;
    assertEquals(5, uptime.now());
    wall += 7_000;
    kernel += 7_000;
    assertEquals(7_005, uptime.now());
    // A second passes, and a suspend that a step back hides.
    monotonic += 1_000;
    wall += 1_000;
    kernel += 4_000;
    assertEquals(11_005, uptime.now());
  }

  @Test
  void withoutTheKernelsUptimeAStepForwardMayBeASuspend() {
    var uptime = new Uptime(() -> monotonic, () -> wall, OptionalLong::empty);
    wall -= 60_000;
    assertEquals(5, uptime.now());
    wall += 7_000;
    assertEquals(7_005, uptime.now());
  }
}
