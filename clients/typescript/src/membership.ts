import { randomUUID } from "node:crypto";
import { Context } from "./context.js";
import type { Engine } from "./engine.js";
import { ConclaveError } from "./errors.js";
import type { WireGrant } from "./holdings.js";
import { isAbort, Slot } from "./leadership.js";
import { Semaphore } from "./semaphore.js";
import type { Session } from "./session.js";
import { onAbort, pause, scoped } from "./signals.js";

export const RETRY_PAUSE = 1000;
// How long a new grant waits for the earlier call for its index.
const EARLIER_CALL_GRACE = 1000;

/** Keeps the calls for one index apart. */
interface Lane {
  turn: Semaphore;
  /** The pause after a call that has ended early. */
  rest?: Promise<void>;
}

/** What one `serve` keeps from session to session, since its calls may outlive one. */
export interface Member {
  readonly work: (slot: Slot) => unknown;
  readonly lanes: Map<number, Lane>;
  /** For each slot, until it has been given up. */
  readonly serving: Map<Slot, Promise<void>>;
  session?: Session;
}

/** Serves slots from one join to its leave. */
export class Membership {
  hasJoined = false;
  readonly #owner = randomUUID();
  /** Calls start with the values of the caller of `serve`, and not with those of the stream of events. */
  readonly #context = new Context();
  readonly #slots = new Set<Slot>();
  readonly #draining = new AbortController();
  readonly #declined: Slot[] = [];
  #highestToken = 0n;

  constructor(
    private readonly engine: Engine,
    private readonly session: Session,
    private readonly name: string,
    private readonly member: Member,
    private readonly stop: AbortSignal,
  ) {}

  /** Serves until the stop, a rejected join or the end of the session. The leave continues in the background. */
  async run(join: { count: number; value: string }): Promise<void> {
    const { session, name, stop } = this;
    let mayHaveJoined = true;
    session.holdings.members.set(this.#owner, (grant, revision) =>
      this.#context.runInAsyncScope(() => this.#accept(grant, revision)),
    );
    try {
      await session.ask("/v1/slots/join", { name, owner: this.#owner, ...join }, stop);
      this.hasJoined = true;
      await scoped([stop, session.signal], Infinity, (it) => pause(Infinity, it));
      session.signal.throwIfAborted();
    } catch (error) {
      mayHaveJoined = stop.aborted || !(error instanceof ConclaveError) || error.mayHaveApplied;
      throw error;
    } finally {
      if (mayHaveJoined) await this.#end();
      session.holdings.members.delete(this.#owner);
    }
  }

  async #end(): Promise<void> {
    // This goes ahead of the resignations, so that their slots do not return. If it fails, slots only move later.
    this.#leave(true).catch(() => {});
    this.#draining.abort(this.stop.reason);
    if (!this.session.check()) await Promise.all([...this.#slots].map((it) => this.member.serving.get(it)));
    for (const slot of this.#declined) slot.giveUp();
    void this.session.giveBack(this.#leave(false));
  }

  /** It acknowledges an interrupted join, which then cannot apply any more. */
  async #leave(drain: boolean): Promise<void> {
    await this.session.ask("/v1/slots/leave", { name: this.name, owner: this.#owner, drain });
  }

  #accept({ lock: name, owner, token }: WireGrant, revision: bigint): void {
    // A snapshot repeats the grants, and tokens increase.
    if (BigInt(token) <= this.#highestToken) return;
    this.#highestToken = BigInt(token);
    const { engine, session } = this;
    const slot = new Slot({
      engine,
      session,
      service: "election",
      name,
      owner,
      party: randomUUID(),
      request: 0,
      token,
      revision,
    });
    if (this.#draining.signal.aborted) this.#decline(slot);
    else this.member.serving.set(slot, this.#serve(slot));
  }

  /** Gives up a slot that was granted just before the drain. Until that has applied, it would be granted again. */
  #decline(slot: Slot): void {
    this.#declined.push(slot);
    onAbort(slot.stepDownSignal, () => slot.giveUp());
  }

  async #serve(slot: Slot): Promise<void> {
    const [draining, { lanes, serving }] = [this.#draining.signal, this.member];
    const unsubscribe = onAbort(draining, () => slot.interrupt(draining.reason));
    const lane = lanes.get(slot.index) ?? { turn: new Semaphore(1) };
    lanes.set(slot.index, lane);
    this.#slots.add(slot);
    const hadTurn = await lane.turn.runWithin(EARLIER_CALL_GRACE, undefined, () => this.#call(slot, lane));
    if (hadTurn) await lane.rest;
    else this.engine.logger.warn(`the earlier work on slot ${JSON.stringify(slot.name)} still runs; giving it up`);
    unsubscribe();
    slot.giveUp();
    this.#slots.delete(slot);
    serving.delete(slot);
  }

  /** If the work ends early, its lane rests, since the slot may be granted again. */
  async #call(slot: Slot, lane: Lane): Promise<void> {
    const [{ engine }, { work }] = [this, this.member];
    await lane.rest;
    if (slot.steppingDown) return;
    const failure: unknown[] = [];
    try {
      await slot.protect(work);
    } catch (error) {
      failure.push(error);
    }
    const subject = `the work on slot ${JSON.stringify(slot.name)}`;
    const wasLost = (slot.lost?.reason ?? "released") !== "released";
    if (!wasLost && !slot.wasAskedToStepDown && !this.stop.aborted && !this.#draining.signal.aborted) {
      engine.logger.warn(`${subject} ended early; giving it up`, ...failure);
      lane.rest = pause(RETRY_PAUSE, this.#draining.signal);
    } else if (failure.some((it) => !isAbort(it, slot.signal))) {
      engine.logger.warn(`${subject} failed while it was stopping`, ...failure);
    }
  }
}
