import { EventEmitter, on } from "node:events";
import { checkOptions, onlySignal, rejectUnknown, requireFunction, requireString } from "./arguments.js";
import { type CallOptions, type Engine, STOP_TIMEOUT } from "./engine.js";
import { describe, hasReason, safely } from "./errors.js";
import { contend, Grant, type WaitOptions } from "./grant.js";
import { onAbort, pause, scoped } from "./signals.js";
import { type Data, encode } from "./wire.js";

/** A leader, and the value that it has proclaimed. */
export interface Leader {
  term: bigint;
  value: Buffer;
}

interface LeaderResponse {
  revision?: string;
  leader?: { term: string; value: string };
}

/** A won election. `token` is its term, and no term has two leaders. */
export class Leadership extends Grant {
  /** Publishes a new value to observers. Rejects with `LockLost` if the term is over. */
  async proclaim(value: Data, options: CallOptions = {}): Promise<void> {
    await this.ask("proclaim", { value: encode(value) }, onlySignal(options));
  }
}

/** An election. It must not have the name of a lock. */
export class Election {
  readonly #engine: Engine;
  readonly name: string;

  /** @internal */
  constructor(engine: Engine, name: string) {
    requireString("the name of an election", name);
    this.#engine = engine;
    this.name = name;
  }

  /** Waits until elected, and then proclaims `value`. A call that is aborted leaves no candidate behind. */
  async campaign(options: WaitOptions & { value?: Data } = {}): Promise<Leadership> {
    const { value = "", signal, waitMs, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    const [{ name }, service] = [this, "election" as const];
    const body = { name, value: encode(value) };
    return contend(this.#engine, Leadership, { service, method: "campaign", name, body }, { signal, waitMs });
  }

  /**
   * Campaigns, and runs `serve` in each term that it wins. Outlasts outages.
   *
   * `serve` must return once `leadership.signal` is aborted: the term has ended, or `signal` has stopped
   * the loop. No term begins before that. If `serve` returns or throws earlier, this resigns and does
   * the same, except that it campaigns again after an error of an outage, such as `Unavailable`.
   */
  async lead(serve: (leadership: Leadership) => unknown, options: CallOptions & { value?: Data } = {}): Promise<void> {
    requireFunction("serve", serve);
    const { value, signal, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    const engine = this.#engine;
    const loop = async (stop: AbortSignal): Promise<void> => {
      while (!stop.aborted && (await this.#term(serve, value, stop))) await pause(500, stop);
      await engine.settle(STOP_TIMEOUT);
    };
    if (signal?.aborted) return;
    return engine.busy(() => scoped([signal, engine.closed], Infinity, loop));
  }

  /** The current leader, if any. Linearizable. */
  async leader(options: CallOptions = {}): Promise<Leader | undefined> {
    const signal = onlySignal(options);
    return decodeLeader(await this.#engine.call("/v1/election/leader", { name: this.name }, signal));
  }

  /**
   * Yields the current leader and then every change, in order. Outlasts outages. If the history was
   * compacted during one, it continues with the current leader.
   */
  async *observe(options: CallOptions = {}): AsyncGenerator<Leader | undefined, void> {
    const signal = onlySignal(options);
    const [engine, changes, left] = [this.#engine, new EventEmitter(), new AbortController()];
    const request = { name: this.name, after_revision: "0" };
    const deliver = (response: LeaderResponse): void => {
      request.after_revision = response.revision ?? "0";
      changes.emit("change", decodeLeader(response));
    };
    const follow = (it: AbortSignal): Promise<never> =>
      engine.transport.stream("/v1/election/observe", request, it, deliver).catch((error) => {
        if (!hasReason(error, "REVISION_COMPACTED")) throw error;
        request.after_revision = "0";
        return follow(it);
      });
    const received = on(changes, "change");
    engine
      .run(signal, Infinity, (it) => scoped([it, left.signal], Infinity, follow))
      .catch((error) => left.signal.aborted || changes.emit("error", error));
    try {
      for await (const [leader] of received) yield leader;
    } finally {
      left.abort();
    }
  }

  /** Returns whether to campaign again. */
  async #term(
    serve: (leadership: Leadership) => unknown,
    value: Data | undefined,
    stop: AbortSignal,
  ): Promise<boolean> {
    let leadership: Leadership | undefined;
    const unsubscribe = onAbort(stop, () => leadership?.interrupt(stop.reason));
    try {
      leadership = await this.campaign({ value, signal: stop });
      await leadership.hold((it) => stop.aborted || serve(it));
      return false;
    } catch (error) {
      const wasLost = (leadership?.lost?.reason ?? "released") !== "released";
      const isAbort =
        error === stop.reason ||
        hasReason(error, "CLIENT_CLOSED") ||
        safely(() => (error as Error).name) === "AbortError";
      if (!wasLost && !this.#engine.isTransient(error) && !(stop.aborted && isAbort)) throw error;
      if (!stop.aborted)
        this.#engine.logger.warn(`campaigning again for ${JSON.stringify(this.name)}: ${describe(error)}`);
      return true;
    } finally {
      unsubscribe();
    }
  }
}

function decodeLeader({ leader }: LeaderResponse): Leader | undefined {
  return leader && { term: BigInt(leader.term), value: Buffer.from(leader.value, "base64") };
}
