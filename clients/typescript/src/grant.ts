// What locks and elections share: contending, holding and giving up.

import { randomUUID } from "node:crypto";
import { ignoreStray, onlySignal } from "./arguments.js";
import { type Block, enclosingGrant, enterBlock, expectBlock, runInBlock } from "./blocks.js";
import { Context } from "./context.js";
import type { CallOptions, Engine } from "./engine.js";
import { hasReason, LockLost, type Loss, SessionLost } from "./errors.js";
import type { Holding } from "./holdings.js";
import type { Session } from "./session.js";
import { abortable, scoped, settles } from "./signals.js";
import { millis } from "./wire.js";

export interface WaitOptions extends CallOptions {
  /** Rejects with `WaitTimeout` after this time. By default there is no limit. */
  waitMs?: number;
}

/** What the cluster has granted, and to whom. */
export interface Granted {
  engine: Engine;
  session: Session;
  service: "lock" | "election";
  name: string;
  owner: string;
  /** Who holds it, as far as the deadlock report is concerned. */
  party: string;
  /** Whether it has several locks. */
  isSet?: boolean;
  request: number;
  token: string;
  revision: bigint;
}

interface GrantResponse {
  header: { revision: string };
  token?: string;
  term: string;
}

// How long the end of a scope still waits for its release after a deadline, in order to learn of a loss.
const RELEASE_GRACE = 2000;

/**
 * A held lock or leadership. Leaving the scope of `await using` releases it. Once it is lost, its client's writes
 * inside that scope or its callback reject with `LockLost`; see `Client.despiteLoss`.
 */
export abstract class Grant implements AsyncDisposable {
  readonly name: string;
  /** The fencing token, which exceeds those of all earlier conflicting grants. Pass it to the protected resource. */
  readonly token: bigint;
  readonly #granted: Granted;
  readonly #holding: Holding;
  readonly #ended = new AbortController();
  /** The listeners of `signal` run in the holder's context, and not in that of whoever notices a loss. */
  readonly #context = new Context();
  #loss?: Loss;
  #releasing?: Promise<void>;
  /** The block of `await using`. */
  #scope?: Block;
  #hasFailed = false;

  /** @internal */
  constructor(granted: Granted) {
    this.name = granted.name;
    this.token = BigInt(granted.token);
    this.#granted = granted;
    this.#holding = { token: granted.token, revision: granted.revision, lose: (loss) => this.#lose(loss) };
    granted.session.holdings.add(this.#holding);
  }

  /**
   * Why it is no longer held, or undefined. Makes no call, and is correct even after a pause: expiry
   * shows here before the cluster can grant it to another. A forced release shows shortly after.
   */
  get lost(): Loss | undefined {
    this.#checkSession();
    return this.#loss;
  }

  /** Aborted with `LockLost` once it is lost or released. */
  get signal(): AbortSignal {
    this.#checkSession();
    return this.#ended.signal;
  }

  /** Throws `LockLost` unless it is held. */
  check(): void {
    if (this.lost) throw this.#error();
  }

  /**
   * Gives it up, and continues with that if the signal is aborted. Rejects with `LockLost` if it was
   * lost, or if its session is lost before the cluster confirms the release.
   */
  async release(options: CallOptions = {}): Promise<void> {
    const signal = onlySignal(ignoreStray(options));
    const [releasing, { engine }] = [this.#startRelease(), this.#granted];
    if (engine.closed.aborted) return engine.busy(() => releasing);
    return engine.run(signal, Infinity, (it) => abortable(releasing, signal && it));
  }

  // `await using` reads this at its declaration, which is the only sign that its scope begins. Other code may
  // read it twice, to test and to call it, so all reads share one block.
  get [Symbol.asyncDispose](): () => Promise<void> {
    if (!this.#scope?.isOpen) this.#scope = this.#newBlock();
    const block = this.#scope;
    enterBlock(block);
    return async () => {
      block.isOpen = false;
      if (!this.#releasing) await this.#leave();
    };
  }

  /** @internal Runs `callback` as a block of this grant. */
  async protect<T>(callback: (grant: this) => T | Promise<T>): Promise<T> {
    const block = this.#newBlock();
    try {
      return await runInBlock(block, () => callback(this));
    } finally {
      block.isOpen = false;
    }
  }

  /** @internal Runs `callback` and then releases. An error of the callback matters more than a loss. */
  hold<T>(callback: (grant: this) => T | Promise<T>, signal?: AbortSignal): Promise<T> {
    return this.#granted.engine.busy(async () => {
      let result: T;
      try {
        this.check();
        result = await this.protect(callback);
      } catch (error) {
        await this.#leave(signal).catch(() => {});
        throw error;
      }
      if (!this.#releasing) await this.#leave(signal);
      return result;
    });
  }

  /** @internal Aborts `signal`, although it may still be held. */
  interrupt(reason: unknown): void {
    this.#context.runInAsyncScope(() => this.#ended.abort(reason));
  }

  /** @internal Releases it in the background, whether or not it was lost. */
  giveUp(): void {
    this.#startRelease().catch(() => {});
  }

  /** @internal Makes a leader's resignation say that its work has failed. */
  markFailed(): void {
    this.#hasFailed = true;
  }

  /** @internal Makes a call as the holder. */
  protected async ask(method: string, fields: object, signal?: AbortSignal): Promise<void> {
    this.check();
    await this.#granted.engine.run(signal, Infinity, (it) => this.#ask(method, fields, it));
  }

  #newBlock(): Block {
    return { grant: this, granted: this.#granted, isOpen: true };
  }

  #ask(method: string, fields: object, signal?: AbortSignal): Promise<{ lost?: boolean }> {
    const { session, service, name, owner, token } = this.#granted;
    const body = { name, owner, [service === "lock" ? "token" : "term"]: token, ...fields };
    return session.ask(`/v1/${service}/${method}`, body, signal);
  }

  /** Releases at the end of a scope, whose work is done even if no server confirms that in time. */
  #leave(signal?: AbortSignal): Promise<void> {
    const [releasing, { engine }] = [this.#startRelease(), this.#granted];
    return engine.busy(async () => {
      try {
        await scoped([signal], engine.transport.settings.timeoutMs, (it) => abortable(releasing, it));
      } catch {
        if (this.#loss?.reason !== "released") throw this.#error();
        if (await settles(releasing, RELEASE_GRACE)) await releasing;
      }
    });
  }

  /** Listeners of `signal` may release too, so none runs between the test of `#releasing` and its assignment. */
  #startRelease(): Promise<void> {
    const loss = this.lost;
    this.#releasing ??= this.#granted.session.cleanUp(this.#release(loss));
    this.#lose({ reason: "released", detail: "" });
    return this.#releasing;
  }

  async #release(loss: Loss | undefined): Promise<void> {
    const { engine, session, service, isSet, request } = this.#granted;
    session.holdings.delete(this.#holding);
    try {
      // A lost grant is released too: that ends its successor's wait for it, and frees the rest of a set.
      const response = await (service === "lock"
        ? this.#ask("release", { entry: request })
        : this.#ask("resign", { failed: this.#hasFailed }));
      if (response.lost) loss ??= { reason: isSet ? "key_deleted" : "forced", detail: "" };
    } catch (error) {
      // A session needs no permission to release what it holds.
      if (hasReason(error, "NOT_HOLDER", "PERMISSION_DENIED")) {
        const { forced = "" } = error.metadata;
        loss ??= { reason: forced ? "forced" : "key_deleted", detail: forced };
      } else if (error instanceof SessionLost) {
        // Closing the client completes a release that has begun.
        if (!(engine.closed.aborted && error.reason === "SESSION_CLOSED")) loss ??= session.check();
      } else {
        session.abandon(error);
        throw error;
      }
    }
    if (!loss) return;
    this.#loss = loss;
    throw this.#error();
  }

  #checkSession(): void {
    const loss = this.#granted.session.check();
    if (loss) this.#lose(loss);
    else this.#granted.session.catchUp();
  }

  #lose(loss: Loss): void {
    if (this.#loss) return;
    this.#loss = loss;
    this.interrupt(this.#error());
  }

  #error(): LockLost {
    const { reason = "", detail = "" } = this.#loss ?? {};
    const message = `${JSON.stringify(this.name)} is no longer held: ${reason}${detail && ` (${detail})`}`;
    return new LockLost(message, "NOT_HOLDER", false, { loss: reason, detail });
  }
}

/** Waits for a grant, in FIFO order. A call that is aborted leaves nothing behind. */
export function contend<G extends Grant>(
  engine: Engine,
  kind: new (granted: Granted) => G,
  request: { service: Granted["service"]; method: string; names: string[]; body: object; owner?: string },
  { signal, waitMs }: WaitOptions,
): Promise<G> {
  // Distinct owners make the callers within one session exclude each other.
  const { service, method, names, body, owner = randomUUID() } = request;
  const [name, isSet, outer] = [names[0], names.length > 1, enclosingGrant()];
  engine.checkWrite();
  expectBlock();
  // A reentrant acquire overtakes the waiters.
  const line = request.owner === undefined ? JSON.stringify(body) : "";
  const wait = engine.wait(signal, millis(waitMs) ?? Infinity, line, async (ms, call) => {
    const session = await engine.session(call);
    const party = service === "lock" && outer?.session === session ? outer.party : undefined;
    return session.wait(`/v1/${service}/${method}`, { ...body, owner, party }, ms, call, {
      accept({ header, term, token = term }: GrantResponse, request) {
        const revision = BigInt(header.revision);
        return new kind({
          engine,
          session,
          service,
          name,
          owner,
          party: party ?? owner,
          isSet,
          request,
          token,
          revision,
        });
      },
      undo: (request) => session.repeat(`/v1/${service}/cancel`, { name, owner, session_id: session.id, request }),
    });
  });
  return engine.obstacles.watch(names, wait);
}
