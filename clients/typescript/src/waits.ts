import { now } from "./clock.js";
import { WaitTimeout } from "./errors.js";
import { Semaphore } from "./semaphore.js";
import { isTimeout, pause, scoped } from "./signals.js";

const SLOTS = 128;
const SLOTS_PER_LINE = 32;
// The least time between the tries of one wait without a slot, and between those of all.
const [TRY_PAUSE, TRY_SPACING] = [250, 10];

/** Waits in the cluster for so long, which may be infinite, and then throws `WaitTimeout`. */
export type Call<T> = (waitMs: number) => Promise<T>;

/** Limits the calls that wait in the cluster, since each needs a connection and a request ID. */
export class Waits {
  readonly #slots = new Semaphore(SLOTS);
  readonly #spacing = new Semaphore(1);
  readonly #lines = new Map<string, Semaphore>();

  /** The cluster serves the calls of one `line` in order, so only its first few need a slot. */
  async run<T>(call: Call<T>, waitMs: number, line: string, signal: AbortSignal): Promise<T> {
    if (waitMs === 0) return call(0);
    const end = now() + waitMs;
    if (!line) return this.#inSlot(call, end, signal);
    const front = this.#lines.get(line) ?? new Semaphore(SLOTS_PER_LINE);
    this.#lines.set(line, front);
    let hadTurn = false;
    const turn = (): Promise<T> => {
      hadTurn = true;
      return this.#inSlot(call, end, signal);
    };
    try {
      return await (front.isFull ? scoped([signal], waitMs, (it) => front.run(it, turn)) : front.run(signal, turn));
    } catch (error) {
      if (hadTurn || signal.aborted || !isTimeout(error)) throw error;
      return await call(0);
    } finally {
      if (front.isIdle && this.#lines.get(line) === front) this.#lines.delete(line);
    }
  }

  /** A call without a slot polls, so that it still succeeds once it need not wait. */
  async #inSlot<T>(call: Call<T>, end: number, signal: AbortSignal): Promise<T> {
    while (this.#slots.isFull) {
      try {
        return await call(0);
      } catch (error) {
        if (!(error instanceof WaitTimeout) || now() >= end) throw error;
      }
      await pause(Math.min(TRY_PAUSE, end - now()), signal);
      await this.#spacing.run(signal, () => pause(TRY_SPACING));
    }
    return this.#slots.run(signal, () => call(Math.max(end - now(), 0)));
  }
}
