import { checkOptions, onlySignal, rejectUnknown, requireFunction, requireString } from "./arguments.js";
import { Election, type Leader, type TransferOptions } from "./election.js";
import { type CallOptions, type Engine, STOP_TIMEOUT } from "./engine.js";
import { ConclaveError, describe, invalid } from "./errors.js";
import type { Slot } from "./leadership.js";
import { type Member, Membership, RETRY_PAUSE } from "./membership.js";
import { pause, scoped } from "./signals.js";
import { type Data, encode, tooOld } from "./wire.js";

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
  /** For this much longer new slots avoid it, because it has failed. */
  benchedMs: number;
  /** Why it is benched, as text for people. */
  benchReason: string;
  /** Its value is drained; see `Slots.drain`. */
  drained: boolean;
}

interface WireMember {
  session_id: string;
  session_name: string;
  value: string;
  slots: number[];
  stepping_down: number[];
  draining: boolean;
  benched_ms: string;
  bench_reason: string;
  drained: boolean;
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
   * earlier, that is logged, and the slot is given up after a second, which may bench this `value`. Calls for one index
   * never overlap. When `signal` is aborted, so is that of each slot; this then awaits the calls, leaves and resolves.
   */
  async serve(work: (slot: Slot) => unknown, options: CallOptions & { value?: Data } = {}): Promise<void> {
    requireFunction("work", work);
    const { value = "", signal, ...unknown } = checkOptions(options);
    rejectUnknown(unknown);
    const [engine, encoded] = [this.#engine, encode(value)];
    const loop = async (stop: AbortSignal): Promise<void> => {
      const member: Member = { work, lanes: new Map(), serving: new Map() };
      try {
        while (!stop.aborted) await this.#join(member, encoded, stop);
      } finally {
        await Promise.all(member.serving.values());
      }
      await engine.settle(STOP_TIMEOUT);
    };
    if (signal?.aborted) return;
    return engine.busy(() => scoped([signal, engine.closed], Infinity, loop));
  }

  /** The owner of a slot, if it has one. Linearizable. */
  async owner(index: number, options: CallOptions = {}): Promise<Leader | undefined> {
    return this.#election(index).leader(options);
  }

  /** The members, in the order in which they joined. Linearizable. */
  async members(options: CallOptions = {}): Promise<SlotMember[]> {
    const { slots } = await this.#engine.call<{ slots: { members: WireMember[] }[] }>(
      "/v1/slots/list",
      { name: this.name },
      onlySignal(options),
    );
    return slots.flatMap((it) => it.members.map(decodeMember));
  }

  /** Moves a slot, by default to the other member with the fewest, and returns its owner. See `Election.transfer`. */
  async transfer(index: number, options: TransferOptions = {}): Promise<Leader> {
    return this.#election(index).transfer(options);
  }

  /**
   * Moves all slots away from the members with this value, and waits until they own none. They get none until
   * `resume`, even if they restart. The wait outlasts outages; if the signal is aborted, the drain continues.
   */
  async drain(value: Data, options: CallOptions = {}): Promise<void> {
    const body = { name: this.name, value: encode(value) };
    const send = (it: AbortSignal): Promise<unknown> => this.#engine.transport.wait("/v1/slots/drain", body, it);
    this.#engine.checkWrite();
    await this.#engine.runWait(onlySignal(options), Infinity, send);
  }

  /** Ends the drain and the bench of this value. Does not wait for slots to move. */
  async resume(value: Data, options: CallOptions = {}): Promise<void> {
    const body = { name: this.name, value: encode(value), resume: true };
    await this.#engine.write("/v1/slots/drain", body, onlySignal(options));
  }

  #election(index: number): Election {
    if (!Number.isInteger(index) || index < 0 || index >= this.count) {
      throw invalid(`the index must be an integer from 0 to ${this.count - 1}`);
    }
    return new Election(this.#engine, `${this.name}/${index}`);
  }

  /** Serves in one session. Throws only if joining again would not help. */
  async #join(member: Member, value: string, stop: AbortSignal): Promise<void> {
    const engine = this.#engine;
    let membership: Membership | undefined;
    try {
      engine.checkWrite();
      const session = await engine.run(stop, Infinity, (it) => engine.session(it));
      // Otherwise the lost session keeps its slots until it expires, and this join counts as a crash.
      if (member.session !== session) void member.session?.closeLost(engine.closed);
      member.session = session;
      membership = new Membership(engine, session, this.name, member, stop);
      await membership.run({ count: this.count, value });
    } catch (error) {
      if (stop.aborted) return;
      if (!engine.isTransient(error)) throw error;
      engine.logger.warn(`joining the slots ${JSON.stringify(this.name)} again: ${describe(error)}`);
      if (!membership?.hasJoined) await pause(RETRY_PAUSE, stop);
    }
  }
}

function decodeMember(it: WireMember): SlotMember {
  if (it.drained === undefined) throw tooOld("the list of members is incomplete");
  return {
    sessionId: BigInt(it.session_id),
    sessionName: it.session_name,
    value: Buffer.from(it.value, "base64"),
    slots: it.slots,
    steppingDown: it.stepping_down,
    draining: it.draining,
    benchedMs: Number(it.benched_ms),
    benchReason: it.bench_reason,
    drained: it.drained,
  };
}
