// Decides whose `AsyncLocalStorage` values the application's code sees when the client calls it.

import { AsyncResource } from "node:async_hooks";

/** The values at its creation. What is entered into a storage within its scope stays there. */
export class Context extends AsyncResource {
  constructor() {
    super("conclave");
  }

  /** Otherwise Jest reports it as a handle that keeps the process alive. */
  hasRef(): boolean {
    return false;
  }
}

const loaded = new Context();

/** Starts work that several callers share, which would otherwise keep and show the values of the first one. */
export function detached<T>(work: () => T): T {
  return loaded.runInAsyncScope(work);
}
