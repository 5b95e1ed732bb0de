import { checkOptions, onlySignal, rejectUnknown, requireFunction, requireString } from "./arguments.js";
import { Election, type Leader } from "./election.js";
import { type CallOptions, type Engine, STOP_TIMEOUT } from "./engine.js";
import { ConclaveError, describe, hasReason, invalid } from "./errors.js";
import type { Slot } from "./leadership.js";
import { Membership, RETRY_PAUSE } from "./membership.js";
import { pause, scoped } from "./signals.js";
import { type Data, encode, rejectTooOld } from "./wire.js";

/** One call of `Slots.serve`, in any process. */
export interface SlotMember {
  sessionId: bigint;
  sessionName: string;
  value: Buffer;
  /** The indexes of its slots, ascending. */
  slots: number[];
  /** Those of them that it has been asked to give up. */
  steppingDown: number[];
  /** It is about to leave. */
  draining: boolean;
}

interface WireMember {
  session_id: string;
  session_name: string;
  value: string;
  slots: number[];
  stepping_down: number[];
  draining: boolean;
}

/** A fixed number of fenced shards, which the cluster spreads evenly over the members that serve them. */
export class Slots {
  readonly #engine: Engine;
  readonly name: string;
  readonly count: number;

  /** @internal */
  constructor(engine: Engine, name: string, count: number) {
    requireString("the name of slots", name);
    // A listing would take it for all slots.
    if (name === "") throw new ConclaveError("the name of slots must not be empty", "INVALID_NAME");
    if (!Number.isInteger(count) || count < 1 || count >= 2 ** 32) {
      throw new ConclaveError("the count of slots must be a positive integer", "INVALID_COUNT");
    }
    this.#engine = engine;
    this.name = name;
    this.count = count;
  }

  /**
   * Joins the members, and calls `work` for each slot that it is granted. `value`, of up to 1 KiB, is proclaimed
   * in each. Outlasts outages and lost sessions, but rejects if the cluster rejects the member, as for another count.
   *
   * `work` must return once `slot.steppingDown` is true, since the slot moves only then. If it returns or throws
   * earlier, that is logged, and the slot is given up after a second and granted again. Calls for one index never
   * overlap. When `signal` is aborted, so is that of each slot; this then awaits the calls, leaves and resolves.
   */
  async serve(work: (slot: Slot) => unknown, options: CallOptions & { value?: Data } = {}): Promise<void> {
    requireFunction("work", work);
    const { value = "", signal, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    const [engine, encoded] = [this.#engine, encode(value)];
    const loop = async (stop: AbortSignal): Promise<void> => {
      for (; !stop.aborted; await pause(RETRY_PAUSE, stop)) await this.#join(work, encoded, stop);
      await engine.settle(STOP_TIMEOUT);
    };
    if (signal?.aborted) return;
    return engine.busy(() => scoped([signal, engine.closed], Infinity, loop));
  }

  /** The owner of a slot, if it has one. Linearizable. */
  async owner(index: number, options: CallOptions = {}): Promise<Leader | undefined> {
    if (!Number.isInteger(index) || index < 0 || index >= this.count) {
      throw invalid(`the index must be an integer from 0 to ${this.count - 1}`);
    }
    return new Election(this.#engine, `${this.name}/${index}`).leader(options);
  }

  /** The members, in the order in which they joined. Linearizable. */
  async members(options: CallOptions = {}): Promise<SlotMember[]> {
    const { slots } = await this.#engine
      .call<{ slots: { members: WireMember[] }[] }>("/v1/slots/list", { name: this.name }, onlySignal(options))
      .catch(rejectTooOld);
    return slots.flatMap((it) => it.members.map(decodeMember));
  }

  /** Serves in one session. Throws only if joining again would not help. */
  async #join(work: (slot: Slot) => unknown, value: string, stop: AbortSignal): Promise<void> {
    const engine = this.#engine;
    try {
      const session = await engine.run(stop, Infinity, (it) => engine.session(it));
      await new Membership(engine, session, this.name, work, stop).run({ count: this.count, value });
    } catch (error) {
      if (stop.aborted) return;
      if (hasReason(error, "UPGRADE_UNFINISHED") || !engine.isTransient(error)) throw error;
      engine.logger.warn(`joining the slots ${JSON.stringify(this.name)} again: ${describe(error)}`);
    }
  }
}

function decodeMember(it: WireMember): SlotMember {
  return {
    sessionId: BigInt(it.session_id),
    sessionName: it.session_name,
    value: Buffer.from(it.value, "base64"),
    slots: it.slots,
    steppingDown: it.stepping_down,
    draining: it.draining,
  };
}
