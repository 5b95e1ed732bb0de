// An ordinary key under the name of a lock or election blocks it, and a wait without a limit never gets the error
// that says so. So a long wait asks the cluster for that key, and logs it. Each name costs one call a minute.

import { now } from "./clock.js";
import { WaitTimeout } from "./errors.js";
import { Semaphore } from "./semaphore.js";
import type { Logger } from "./settings.js";
import { scoped } from "./signals.js";
import { after } from "./timers.js";
import type { Transport } from "./transport.js";

const LONG_WAIT = 5000;
const INTERVAL = 60_000;
const REMEMBERED_MAX = 10_000;
// Waits for many names must leave room for the client's other calls.
const CHECKS_MAX = 4;

/** Logs the keys that block a client's locks and elections. */
export class Obstacles {
  readonly #checked = new Throttle();
  readonly #logged = new Throttle();
  readonly #checks = new Semaphore(CHECKS_MAX);

  constructor(
    private readonly transport: Transport,
    private readonly logger: Logger,
    private readonly closed: AbortSignal,
  ) {}

  /** Checks the names while a wait for them lasts. */
  watch<T>(names: readonly string[], wait: Promise<T>): Promise<T> {
    const check = (): void => {
      for (const name of names) if (this.#checked.admits(name)) this.#check(name).catch(() => {});
      cancel = after(LONG_WAIT, check);
    };
    let cancel = after(LONG_WAIT, check);
    return wait.finally(() => cancel());
  }

  /** Turns a `WaitTimeout` into null, and logs its obstacle, since the caller will not see the message. */
  swallow(error: unknown): null {
    if (!(error instanceof WaitTimeout)) throw error;
    this.#log(error.metadata.obstacle);
    return null;
  }

  async #check(name: string): Promise<void> {
    const call = (signal: AbortSignal): Promise<{ obstacle?: string }> =>
      this.#checks.run(signal, () => this.transport.call("/v1/lock/check", { name, token: 0 }, signal));
    this.#log((await scoped([this.closed], INTERVAL, call)).obstacle);
  }

  #log(obstacle: string | undefined): void {
    if (obstacle && this.#logged.admits(obstacle)) this.logger.warn(obstacle);
  }
}

/** Admits each key once per interval, and none while it is full. */
class Throttle {
  /** Oldest first. */
  readonly #admittedAt = new Map<string, number>();

  admits(key: string): boolean {
    for (const [old, time] of this.#admittedAt) {
      if (now() - time < INTERVAL) break;
      this.#admittedAt.delete(old);
    }
    if (this.#admittedAt.has(key) || this.#admittedAt.size >= REMEMBERED_MAX) return false;
    this.#admittedAt.set(key, now());
    return true;
  }
}
