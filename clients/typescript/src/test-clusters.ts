// A drain feeds next month's jobs to a test's stub, so it must reach only a cluster whose data is disposable.
// A client also keeps the server that it was created for, so one from a module's top level ignores a test's cluster.
// So while `CONCLAVE_ENDPOINTS` names a running test cluster, only running test clusters may be drained.

import type { Engine } from "./engine.js";
import { invalid } from "./errors.js";

// A process may load this package both as an ES module and as CommonJS.
const KEY = Symbol.for("conclave.testClusters");
const shared = globalThis as { [KEY]?: Set<readonly string[]> };
shared[KEY] ??= new Set();
/** The endpoints of each running test cluster. */
export const running = shared[KEY];

/** Throws unless this client's server is one for tests. */
export async function checkDrainable(engine: Engine, signal: AbortSignal | undefined): Promise<void> {
  const [{ urls }, defaults] = [engine.transport.settings, (process.env.CONCLAVE_ENDPOINTS ?? "").split(",")];
  if (defaults.every(isRunning) && !urls.every(isRunning)) {
    throw invalid(
      `refusing to drain ${urls.join(", ")}, which is not a running test cluster. A client keeps the server that it ` +
        "was created for, so create it during the test, and give it no other endpoints",
    );
  }
  if ((await engine.call<{ disposable?: boolean }>("/v1/cluster/status", {}, signal)).disposable) return;
  throw invalid(
    `refusing to drain ${urls.join(", ")}, which is not a \`conclave dev\` of 0.2.0 or later without --data-dir. ` +
      "Use Cluster.start(), or pass { allowRealCluster: true } to run its real jobs",
  );
}

function isRunning(endpoint: string): boolean {
  return [...running].flat().some((it) => addressOf(it) === addressOf(endpoint));
}

function addressOf(endpoint: string): string {
  return endpoint.trim().replace(/^https?:\/\//, "");
}
