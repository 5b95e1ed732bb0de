import { now } from "./clock.js";
import { WaitTimeout } from "./errors.js";
import { Semaphore } from "./semaphore.js";
import { pause, scoped } from "./signals.js";

/** Enough for a worker per tenant, and only a quarter of a session's request IDs. */
export const TAKES_MAX = 1024;
/** A program may begin any number of other waits at once. */
export const OTHERS_MAX = 128;
const SLOTS_PER_LINE = 32;
// Half of the client's ordinary calls, so that tries do not block the others.
const TRIES = 32;
// The least time between the tries of one wait without a slot, and between those of all.
const [TRY_PAUSE, TRY_SPACING] = [250, 10];
// How long after its deadline a wait may begin its last try.
const LATE = 500;

/** Waits in the cluster for so long, which may be infinite, and then throws `WaitTimeout`. */
export type Call<T> = (waitMs: number) => Promise<T>;

/** `obstacle` is the sentence with which the server names a key that blocks the lock. */
type Refusal = { obstacle?: string };

/**
 * Limits the calls that wait in the cluster, since each needs a connection and a request ID.
 *
 * An idle worker never gives its slot back. With a worker for each of 130 tenants, no lock would get a place in the
 * cluster's line. So a client has one instance for takes, and one for the rest.
 */
export class Waits {
  readonly #slots: Semaphore;
  readonly #tries = new Semaphore(TRIES);
  readonly #spacing = new Semaphore(1);
  readonly #lines = new Map<string, Semaphore>();
  /** The waits that are between two tries. A free slot wakes the first. */
  readonly #resting = new Set<AbortController>();

  constructor(limit: number) {
    this.#slots = new Semaphore(limit);
  }

  /** The cluster serves the calls of one `line` in order, so only its first few need a slot. */
  async run<T>(call: Call<T>, waitMs: number, line: string, signal: AbortSignal): Promise<T> {
    if (waitMs === 0) return call(0);
    const end = now() + waitMs;
    if (!line) return this.#inSlot(call, end, signal);
    const front = this.#lines.get(line) ?? new Semaphore(SLOTS_PER_LINE);
    this.#lines.set(line, front);
    try {
      const served = await front.runWithin(waitMs, signal, () => this.#inSlot(call, end, signal));
      const outcome = served ?? (await this.#try(call, end, signal));
      if (!("value" in outcome)) throw timedOut(outcome);
      return outcome.value;
    } finally {
      if (front.isIdle && this.#lines.get(line) === front) this.#lines.delete(line);
    }
  }

  /** A call without a slot polls, so that it still succeeds once it need not wait. */
  async #inSlot<T>(call: Call<T>, end: number, signal: AbortSignal): Promise<T> {
    while (this.#slots.isFull) {
      const outcome = await this.#try(call, end, signal);
      if ("value" in outcome) return outcome.value;
      if (now() >= end) throw timedOut(outcome);
      if (this.#slots.isFull) await this.#rest(end, signal);
    }
    try {
      return await this.#slots.run(signal, () => call(Math.max(end - now(), 1)));
    } finally {
      const [first] = this.#resting;
      this.#resting.delete(first);
      first?.abort();
    }
  }

  /** Gives no value if the call would have to wait, or if the deadline passes before its turn. */
  async #try<T>(call: Call<T>, end: number, signal: AbortSignal): Promise<{ value: T } | Refusal> {
    try {
      return (await this.#tries.runWithin(end + LATE - now(), signal, () => call(0))) ?? {};
    } catch (error) {
      if (error instanceof WaitTimeout) return { obstacle: error.metadata.obstacle };
      throw error;
    }
  }

  /** Ends when it is time for another try, a slot is free, or the deadline has passed. */
  async #rest(end: number, signal: AbortSignal): Promise<void> {
    const woken = new AbortController();
    this.#resting.add(woken);
    await scoped([signal, woken.signal], end - now(), async (it) => {
      await pause(TRY_PAUSE, it);
      await this.#spacing.run(it, () => pause(TRY_SPACING, it));
    }).catch(() => {});
    this.#resting.delete(woken);
    signal.throwIfAborted();
  }
}

function timedOut({ obstacle }: Refusal): WaitTimeout {
  if (obstacle) return new WaitTimeout(`the wait timed out: ${obstacle}`, "WAIT_TIMED_OUT", false, { obstacle });
  return new WaitTimeout("the wait timed out", "WAIT_TIMED_OUT");
}
