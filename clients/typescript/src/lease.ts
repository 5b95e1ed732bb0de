import { now } from "./clock.js";

// The part of the TTL for which a renewal is trusted; the rest allows for clock drift.
const TRUSTED = 0.85;

/** The time until which a session is trusted, in memory that the renewal thread shares. An end is final. */
export class Lease {
  readonly #deadline: BigInt64Array;

  constructor(
    readonly ttlMs: number,
    readonly memory = new SharedArrayBuffer(8),
  ) {
    this.#deadline = new BigInt64Array(memory);
  }

  /** Starts it, for a request that was sent at this time. */
  start(sent: number): void {
    Atomics.store(this.#deadline, 0, this.#deadlineFor(sent));
  }

  /** Extends it for a confirmed renewal that was sent at this time, unless it has ended. */
  extend(sent: number): void {
    const [old, next] = [Atomics.load(this.#deadline, 0), this.#deadlineFor(sent)];
    if (old > now() && next > old) Atomics.compareExchange(this.#deadline, 0, old, next);
  }

  end(): void {
    Atomics.store(this.#deadline, 0, 0n);
  }

  /** Reads the clock, so it is correct right after a pause. Once zero, it is zero in all threads. */
  get remainingMs(): number {
    for (;;) {
      const deadline = Atomics.load(this.#deadline, 0);
      const remaining = Number(deadline) - now();
      if (remaining > 0) return remaining;
      if (Atomics.compareExchange(this.#deadline, 0, deadline, 0n) === deadline) return 0;
    }
  }

  /** The time since the last confirmed renewal was sent. */
  get ageMs(): number {
    return this.ttlMs * TRUSTED - this.remainingMs;
  }

  #deadlineFor(sent: number): bigint {
    return BigInt(Math.floor(sent + this.ttlMs * TRUSTED));
  }
}
