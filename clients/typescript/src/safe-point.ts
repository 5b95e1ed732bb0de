import { checkOptions, onlySignal, rejectUnknown, requireFunction, requireString } from "./arguments.js";
import { type Millis, unambiguous, warnOfSeconds } from "./durations.js";
import type { CallOptions, Engine } from "./engine.js";
import { invalid } from "./errors.js";
import { Pin } from "./pin.js";
import { scoped } from "./signals.js";
import { millis } from "./wire.js";

export interface HoldOptions extends CallOptions {
  /** The timestamp that stays readable. */
  at: bigint;
  /** From 1 second to 365 days. */
  ttlMs: Millis;
}

/**
 * The timestamp below which a store may delete old versions. It never passes a pin or a hold, and only a restore
 * lowers it.
 */
export class SafePoint {
  readonly name: string;
  readonly #engine: Engine;

  /** @internal */
  constructor(engine: Engine, name: string) {
    // Objects that JSON sends as the same string would move one pin past each other's transactions.
    if (typeof name !== "string") throw invalid("the name of a safe point must be a string");
    this.name = name;
    this.#engine = engine;
  }

  /**
   * Calls `work` with a fresh timestamp, which the safe point does not pass while `work` runs and the session
   * lasts. Only a session's first call for a name writes to the cluster. Read the versions below `start`, and call
   * `check` before you commit.
   *
   * The signal of `work` follows the option, and is aborted if the session is lost. This then rejects with
   * `SessionLost`, unless `work` has an error of its own, since what it has read may be incomplete.
   */
  async pin<T>(work: (start: bigint, signal: AbortSignal) => T | Promise<T>, options: CallOptions = {}): Promise<T> {
    requireFunction("work", work);
    const [engine, signal] = [this.#engine, onlySignal(options)];
    const session = await engine.run(signal, Infinity, (it) => engine.session(it));
    const pin = Pin.of(engine, session, this.name);
    const transact = (it: AbortSignal): Promise<T> => pin.cover(it, (start) => work(start, it));
    const result = await engine.busy(() => scoped([signal, session.signal], Infinity, transact));
    if (session.check()) throw session.signal.reason;
    return result;
  }

  /**
   * Asks the cluster whether the pin of the open transaction with this start has held so far. Call it after the last
   * read and before the commit. Rejects with `SessionLost` if the transaction's session has ended, as it does in a
   * restore. It costs a round trip, but no write.
   */
  async check(start: bigint, options: CallOptions = {}): Promise<void> {
    if (typeof start !== "bigint") throw invalid("`start` must be a timestamp, which is a bigint");
    const pin = this.#engine.pinned.get(start);
    if (pin?.name !== this.name) {
      throw invalid(`no open transaction of ${JSON.stringify(this.name)} has the start ${start}`);
    }
    await this.#engine.run(onlySignal(options), Infinity, (it) => pin.confirm(it));
  }

  /**
   * Keeps the safe point from passing a timestamp, even after the session has ended. Another call with that `id`
   * renews or moves the hold. Rejects with `TIMESTAMP_TOO_OLD` if the safe point has passed the timestamp already.
   */
  async hold(id: string, options: HoldOptions): Promise<void> {
    const { at, ttlMs, signal, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    // A number would be rounded, perhaps upwards.
    if (typeof at !== "bigint") throw invalid("`at` must be a timestamp, which is a bigint");
    await this.#change(
      "hold",
      id,
      { at: String(at), ttl_ms: requireMillis("ttlMs", unambiguous("ttlMs", ttlMs)) },
      signal,
    );
  }

  /** Ends a hold, and tells whether it existed. */
  async release(id: string, options: CallOptions = {}): Promise<boolean> {
    return (await this.#change<{ released: boolean }>("release", id, {}, onlySignal(options))).released;
  }

  /**
   * Raises the safe point to `keepMs` before a fresh timestamp, or to the oldest pin or hold if that is lower, and
   * returns it. The store must keep what reads at that timestamp or later need.
   */
  async advance(options: CallOptions & { keepMs: number }): Promise<bigint> {
    const { keepMs, signal, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    warnOfSeconds(this.#engine.logger, "advance", { keepMs });
    const fields = { keep_ms: requireMillis("keepMs", keepMs) };
    this.#engine.checkWrite();
    return BigInt((await this.#call<{ safe_point: string }>("advance", fields, signal)).safe_point);
  }

  /** The safe point, which is 0 until it first advances. Linearizable. */
  async get(options: CallOptions = {}): Promise<bigint> {
    const { info } = await this.#call<{ info: { safe_point: string } }>("show", {}, onlySignal(options));
    return BigInt(info.safe_point);
  }

  #call<T>(method: string, fields: object, signal?: AbortSignal): Promise<T> {
    return this.#engine.call<T>(`/v1/safe_point/${method}`, { name: this.name, ...fields }, signal);
  }

  /** Changes a hold exactly once, so that a late copy of the request cannot undo a later one. */
  #change<T>(method: string, id: string, fields: object, signal?: AbortSignal): Promise<T> {
    requireString("the ID of a hold", id);
    this.#engine.checkWrite();
    const [engine, path, body] = [this.#engine, `/v1/safe_point/${method}`, { name: this.name, id, ...fields }];
    const ask = async (it: AbortSignal): Promise<T> => (await engine.session(it)).ask(path, body, it);
    return engine.run(signal, Infinity, ask);
  }
}

function requireMillis(name: string, ms: number | undefined): number {
  const rounded = millis(ms);
  if (rounded === undefined) throw invalid(`${name} is required`);
  return rounded;
}
