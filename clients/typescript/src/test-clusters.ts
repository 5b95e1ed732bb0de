// A client keeps the server that it was created for. So one from a module's top level ignores a test's cluster, and a
// drain would run the delayed jobs of the developer's real cluster.
// The rule: while `CONCLAVE_ENDPOINTS` names a running test cluster, only running test clusters may be drained.

import { invalid } from "./errors.js";

// A process may load this package both as an ES module and as CommonJS.
const KEY = Symbol.for("conclave.testClusters");
const shared = globalThis as { [KEY]?: Set<readonly string[]> };
shared[KEY] ??= new Set();
/** The endpoints of each running test cluster. */
export const running = shared[KEY];

/** Throws if a test cluster is the default, and these URLs lead elsewhere. */
export function checkDrainable(urls: readonly string[]): void {
  const defaults = (process.env.CONCLAVE_ENDPOINTS ?? "").split(",");
  if (!defaults.every(isRunning) || urls.every(isRunning)) return;
  throw invalid(
    `refusing to drain ${urls.join(", ")}, which is not a running test cluster. A client keeps the server that it ` +
      "was created for, so create it during the test, and give it no other endpoints",
  );
}

function isRunning(endpoint: string): boolean {
  return [...running].flat().some((it) => addressOf(it) === addressOf(endpoint));
}

function addressOf(endpoint: string): string {
  return endpoint.trim().replace(/^https?:\/\//, "");
}
