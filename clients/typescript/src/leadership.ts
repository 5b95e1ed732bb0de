import { checkOptions, onlySignal, rejectUnknown } from "./arguments.js";
import { handlerSignal } from "./blocks.js";
import { Context } from "./context.js";
import { warnOfSeconds } from "./durations.js";
import type { CallOptions, Engine } from "./engine.js";
import { hasReason, safely } from "./errors.js";
import { Grant, type Granted } from "./grant.js";
import { onAbort, pause, scoped } from "./signals.js";
import { type Data, encode, millis } from "./wire.js";

/** A won election. `token` is its term, and no term has two leaders. */
export class Leadership extends Grant {
  readonly #engine: Engine;
  readonly #steppingDown = new AbortController();
  #wasAsked = false;

  /** @internal */
  constructor(granted: Granted) {
    super(granted);
    this.#engine = granted.engine;
    const holder = new Context();
    const unsubscribe = granted.session.holdings.onStepDown(granted.token, () => {
      this.#wasAsked = true;
      holder.runInAsyncScope(() => this.#steppingDown.abort());
    });
    const { signal } = this;
    onAbort(signal, () => {
      unsubscribe();
      this.#steppingDown.abort(signal.reason);
    });
  }

  /**
   * Whether it should finish its work: it was asked to step down, or `signal` is aborted. After a request it stays
   * held, and its guard valid, until it is released or a transfer's deadline passes.
   */
  get steppingDown(): boolean {
    return this.signal.aborted || this.#steppingDown.signal.aborted;
  }

  /** Aborted once `steppingDown` is true. */
  get stepDownSignal(): AbortSignal {
    // Reading `signal` checks the session's deadline.
    void this.signal;
    return this.#steppingDown.signal;
  }

  /** @internal */
  get wasAskedToStepDown(): boolean {
    return this.#wasAsked;
  }

  /** Waits until `steppingDown` is true or `waitMs` has passed, and returns `steppingDown`. */
  async waitSteppingDown(options: CallOptions & { waitMs?: number } = {}): Promise<boolean> {
    const { signal, waitMs, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    warnOfSeconds(this.#engine.logger, "waitSteppingDown", { waitMs });
    const ms = millis(waitMs) ?? Infinity;
    const stops = [signal, ms > 0 ? handlerSignal() : undefined];
    await this.#engine.busy(() =>
      scoped([...stops, this.stepDownSignal], Infinity, (it) => pause(ms, it)).catch(() => {}),
    );
    if (!this.steppingDown) for (const stop of stops) stop?.throwIfAborted();
    return this.steppingDown;
  }

  /** Publishes a new value to observers. Rejects with `LockLost` if the term is over. */
  async proclaim(value: Data, options: CallOptions = {}): Promise<void> {
    this.check();
    this.#engine.checkWrite();
    await this.ask("proclaim", { value: encode(value) }, onlySignal(options));
  }
}

/** An owned shard. Slot 7 of the slots N is the leadership of the election N/7. */
export class Slot extends Leadership {
  /** From 0 to one less than the count. */
  readonly index: number;

  /** @internal */
  constructor(granted: Granted) {
    super(granted);
    this.index = Number(granted.name.slice(granted.name.lastIndexOf("/") + 1));
  }
}

/** @internal Whether a leader's function has merely passed on the abort of a signal. */
export function isAbort(error: unknown, signal: AbortSignal): boolean {
  if (signal.aborted && error === signal.reason) return true;
  return hasReason(error, "CLIENT_CLOSED") || safely(() => (error as Error).name) === "AbortError";
}
