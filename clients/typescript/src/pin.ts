import { detached } from "./context.js";
import type { Engine } from "./engine.js";
import { describe } from "./errors.js";
import type { Session } from "./session.js";
import { abortable, pause } from "./signals.js";
import { RENEW } from "./wire.js";

const MOVE_INTERVAL = 10_000;

/** Keeps a safe point from passing any open transaction of a session. */
export class Pin {
  /** The timestamp of each open transaction, or a lower one while it waits for that. */
  readonly #open = new Set<{ start: bigint }>();
  readonly #created: Promise<void>;

  /** Creates it in the background, since a caller that leaves would leave a pin that nobody moves. */
  private constructor(
    private readonly engine: Engine,
    private readonly session: Session,
    readonly name: string,
  ) {
    this.#created = this.#send(0n);
    this.#created.then(
      () => this.#keepMoving(),
      () => session.pins.delete(name),
    );
  }

  static of(engine: Engine, session: Session, name: string): Pin {
    const pin = session.pins.get(name) ?? detached(() => new Pin(engine, session, name));
    session.pins.set(name, pin);
    return pin;
  }

  /** Runs a transaction. The signal ends only the wait for its timestamp. */
  async cover<T>(signal: AbortSignal, work: (start: bigint) => T | Promise<T>): Promise<T> {
    const { engine } = this;
    await engine.run(signal, Infinity, (it) => abortable(this.#created, it));
    const transaction = { start: engine.oracle.highest };
    this.#open.add(transaction);
    try {
      transaction.start = await engine.oracle.get(1, signal);
      return await this.#run(transaction.start, work);
    } finally {
      this.#open.delete(transaction);
    }
  }

  /** Asks the cluster whether the session is alive. A renewal does that without a write. */
  async confirm(signal: AbortSignal): Promise<void> {
    await this.session.repeat(RENEW, { session_id: this.session.id }, signal);
  }

  async #run<T>(start: bigint, work: (start: bigint) => T | Promise<T>): Promise<T> {
    this.engine.pinned.set(start, this);
    try {
      return await work(start);
    } finally {
      this.engine.pinned.delete(start);
    }
  }

  async #keepMoving(): Promise<void> {
    const { engine, session, name } = this;
    while (!session.check()) {
      await pause(MOVE_INTERVAL, session.signal);
      await this.#move().catch((error) => {
        if (session.check()) return;
        engine.logger.warn(`failed to move the pin of ${JSON.stringify(name)}; retrying: ${describe(error)}`);
      });
    }
  }

  async #move(): Promise<void> {
    // This comes first: a transaction that the minimum misses then gets a higher timestamp.
    // Unlike a call of the oracle, it does not keep the process alive.
    let at = BigInt((await this.#call<{ first: string }>("/v1/oracle/get", {})).first);
    for (const { start } of this.#open) if (start < at) at = start;
    await this.#send(at);
  }

  async #send(at: bigint): Promise<void> {
    const body = { name: this.name, session_id: this.session.id, at: String(at) };
    await this.#call("/v1/safe_point/pin", body);
  }

  /** Retries for as long as the session lasts. */
  #call<T>(path: string, body: object): Promise<T> {
    return this.session.repeat(path, body, this.session.signal);
  }
}
