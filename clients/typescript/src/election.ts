import { EventEmitter, on } from "node:events";
import { checkOptions, onlySignal, rejectUnknown, requireFunction, requireString } from "./arguments.js";
import { warnOfSeconds } from "./durations.js";
import { type CallOptions, type Engine, STOP_TIMEOUT } from "./engine.js";
import { describe, hasReason, invalid } from "./errors.js";
import { contend, type WaitOptions } from "./grant.js";
import { isAbort, Leadership } from "./leadership.js";
import { onAbort, pause, scoped } from "./signals.js";
import { type Data, encode, millis } from "./wire.js";

/** A leader, and the value that it has proclaimed. */
export interface Leader {
  term: bigint;
  value: Buffer;
}

interface LeaderResponse {
  revision?: string;
  leader?: { term: string; value: string };
}

export interface CampaignOptions extends CallOptions {
  /** Proclaimed once elected. */
  value?: Data;
  /** Waiters with a higher priority lead first, and ties are FIFO. The default is 0. */
  priority?: number;
  /** Once it has waited this long and is next, it asks a leader with a lower priority to step down within 30 s. */
  preemptAfterMs?: number;
}

export interface TransferOptions extends CallOptions {
  /** The value of the successor; by default, the first waiter. Naming the leader only prevents preemption. */
  to?: Data;
  /** How long the leader may take to resign: at most 24 hours, and 30 s by default. */
  withinMs?: number;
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
  async campaign(options: WaitOptions & CampaignOptions = {}): Promise<Leadership> {
    const { value = "", priority, preemptAfterMs, signal, waitMs, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    warnOfSeconds(this.#engine.logger, "campaign", { preemptAfterMs, waitMs });
    const [{ name }, service] = [this, "election" as const];
    const body = { name, value: encode(value), ...encodeRank(priority, preemptAfterMs) };
    return contend(this.#engine, Leadership, { service, method: "campaign", names: [name], body }, { signal, waitMs });
  }

  /**
   * Campaigns, and runs `serve` in each term that it wins. Outlasts outages.
   *
   * `serve` must return once `leadership.signal` is aborted: the term has ended, or `signal` has stopped
   * the loop. No term begins before that. If `serve` returns or throws earlier, this resigns and does
   * the same, except that it campaigns again after an error of an outage, such as `Unavailable`.
   * If it twice throws before it is stepping down, the cluster benches a `value` that has a priority.
   *
   * A request to step down does not abort that signal; see `Leadership.steppingDown`. This then awaits
   * `serve`, logs its error if it has one, resigns and campaigns again.
   */
  async lead(serve: (leadership: Leadership) => unknown, options: CampaignOptions = {}): Promise<void> {
    requireFunction("serve", serve);
    const { value, priority, preemptAfterMs, signal, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    const engine = this.#engine;
    const loop = async (stop: AbortSignal): Promise<void> => {
      let isAgain = true;
      while (isAgain && !stop.aborted) isAgain = await this.#term(serve, { value, priority, preemptAfterMs }, stop);
      await engine.settle(STOP_TIMEOUT);
    };
    if (signal?.aborted) return;
    return engine.busy(() => scoped([signal, engine.closed], Infinity, loop));
  }

  /**
   * Asks the leader to step down, and returns its successor once that leads. A leader that misses the deadline
   * is forced out, and the successor then waits until it resigns, for up to its TTL. The wait outlasts outages;
   * if the signal is aborted, the transfer continues.
   *
   * The reasons `NOT_TRANSFERABLE`, `NO_SUCCESSOR` and `TRANSFER_IN_PROGRESS` mean that it cannot start, and
   * `TRANSFER_FAILED` that the successor has left meanwhile.
   */
  async transfer(options: TransferOptions = {}): Promise<Leader> {
    const { to, withinMs, signal, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    warnOfSeconds(this.#engine.logger, "transfer", { withinMs });
    const wanted = { name: this.name, to: to === undefined ? undefined : encode(to), within_ms: millis(withinMs) };
    const leader = await this.leader({ signal });
    this.#engine.checkWrite();
    // Only a term keeps a retry from deposing the successor.
    const body = { ...wanted, term: String(leader?.term ?? 0) };
    const send = (it: AbortSignal): Promise<LeaderResponse> =>
      this.#engine.transport.wait("/v1/election/transfer", body, it, { isIdempotent: leader !== undefined });
    return decodeLeader(await this.#engine.runWait(signal, Infinity, send)) as Leader;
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
      .runWait(signal, Infinity, (it) => scoped([it, left.signal], Infinity, follow))
      .catch((error) => left.signal.aborted || changes.emit("error", error));
    try {
      for await (const [leader] of received) yield leader;
    } finally {
      left.abort();
    }
  }

  /** Returns whether to campaign again. */
  async #term(serve: (leadership: Leadership) => unknown, as: CampaignOptions, stop: AbortSignal): Promise<boolean> {
    let leadership: Leadership | undefined;
    const unsubscribe = onAbort(stop, () => leadership?.interrupt(stop.reason));
    try {
      leadership = await this.campaign({ ...as, signal: stop });
      await leadership.hold((it) => (stop.aborted ? undefined : runTerm(serve, it, as)));
      return leadership.wasAskedToStepDown;
    } catch (error) {
      const wasLost = (leadership?.lost?.reason ?? "released") !== "released";
      const wasAsked = leadership?.wasAskedToStepDown && !stop.aborted;
      if ((stop.aborted || (wasAsked && !wasLost)) && isAbort(error, stop)) return true;
      if (!wasLost && !wasAsked && !this.#engine.isTransient(error)) throw error;
      if (!stop.aborted)
        this.#engine.logger.warn(`campaigning again for ${JSON.stringify(this.name)}: ${describe(error)}`);
      await pause(500, stop);
      return true;
    } finally {
      unsubscribe();
    }
  }
}

/** Marks a failure, since a leader with a priority would otherwise overtake healthy candidates again and again. */
async function runTerm(serve: (it: Leadership) => unknown, leadership: Leadership, as: CampaignOptions): Promise<void> {
  try {
    await serve(leadership);
  } catch (error) {
    if (as.priority && !leadership.steppingDown) leadership.markFailed();
    throw error;
  }
}

function encodeRank(priority = 0, preemptAfterMs?: number): object {
  if (!Number.isInteger(priority) || priority < 0 || priority >= 2 ** 32) {
    throw invalid("the priority must be an integer from 0 to 2^32 - 1");
  }
  return { priority, preempt_after_ms: millis(preemptAfterMs) };
}

function decodeLeader({ leader }: LeaderResponse): Leader | undefined {
  return leader && { term: BigInt(leader.term), value: Buffer.from(leader.value, "base64") };
}
