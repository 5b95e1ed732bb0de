import { test, vi } from "vitest";
import scenario from "./scenario.cjs";

test("fake timers, installed before the package is loaded", async () => {
  vi.useFakeTimers();
  await scenario(await import("conclave-client"), vi.advanceTimersByTime);
});
