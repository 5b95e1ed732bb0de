import { randomBytes } from "node:crypto";
import { MessageChannel, receiveMessageOnPort } from "node:worker_threads";
import { Batcher } from "./batcher.js";
import { Claims } from "./claims.js";
import { now } from "./clock.js";
import { describe, hasReason, type Loss, SessionLost, Unavailable } from "./errors.js";
import { decodeLoss, Holdings, type SessionEvent } from "./holdings.js";
import type { Claim } from "./job.js";
import { Lease } from "./lease.js";
import type { Pin } from "./pin.js";
import { ProgressSender } from "./progress.js";
import type { Logger } from "./settings.js";
import { backoff, pause, scoped } from "./signals.js";
import type { Body, Delivery, Transport } from "./transport.js";
import { RENEW, SESSION_ENDS } from "./wire.js";

// A retry that fails like this has not reached the wait that an earlier attempt began.
const REJECTED_EARLY = ["", "PERMISSION_DENIED", "LOGIN_NEEDED", "LOGIN_OVER", "LOGIN_FAILED", "UNROUTED"];

/** A session: its request IDs, and the news of its end. */
export class Session {
  readonly holdings = new Holdings();
  readonly claims = new Claims();
  readonly progress: ProgressSender;
  /** By the name of their safe point. */
  readonly pins = new Map<string, Pin>();
  /** Releases, reports and cancellations that continue without their callers. */
  readonly cleanups = new Set<Promise<unknown>>();
  /** The renewal thread posts snapshots to `port2` before it extends the lease. */
  readonly news = new MessageChannel();
  /** How a member has rejected the login, unless a renewal was confirmed since. */
  rejection = "";
  readonly #ended = new AbortController();
  readonly #unfinished = new Set<number>();
  readonly #warnings = new Set<string>();
  readonly #stopped = new Batcher((releases: Claim[]) => this.ask("/v1/queue/finish", { releases }).then(() => []));
  #lastRequest = 0;
  #loss?: Loss;
  #isApplying = false;

  private constructor(
    private readonly transport: Transport,
    private readonly logger: Logger,
    readonly id: string,
    readonly lease: Lease,
  ) {
    this.progress = new ProgressSender(this);
    void this.#followEvents();
  }

  static async open(transport: Transport, logger: Logger, signal: AbortSignal): Promise<Session> {
    const { ttlMs, name } = transport.settings;
    const body = { ttl_ms: ttlMs, name, secret: randomBytes(16).toString("base64") };
    let sent = now();
    const opened = await transport.call<{ session_id: string; ttl_ms: string }>("/v1/session/open", body, signal);
    const renewal = (): object => {
      sent = now();
      return { session_id: opened.session_id };
    };
    // A retry does not renew the session, so much of its TTL may be gone.
    if (now() - sent > ttlMs / 3) {
      await transport.call(RENEW, renewal, signal).catch((error) => {
        throw error instanceof SessionLost ? new Unavailable("the session expired while it was being opened") : error;
      });
    }
    const lease = new Lease(Number(opened.ttl_ms));
    lease.start(sent);
    return new Session(transport, logger, opened.session_id, lease);
  }

  /** Aborted with `SessionLost` when the session ends. */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  /** Why it has ended, if it has. Reads the clock, since no timer fires in a paused process. */
  check(): Loss | undefined {
    if (!this.#loss && this.lease.remainingMs === 0) this.end({ reason: "session_expired", detail: this.rejection });
    return this.#loss;
  }

  /** Applies the renewals' snapshots. It needs no turn of the event loop, which the holder may be blocking. */
  catchUp(): void {
    // Applying an event reads grants, which calls this.
    while (!this.#isApplying && !this.#loss) {
      const received = receiveMessageOnPort(this.news.port1);
      if (!received) return;
      this.#apply(received.message);
    }
  }

  /**
   * Closes a session that was given up here, but that the cluster may still have. That starts no lock-delay, so
   * the session is left to expire while a grant is in use.
   */
  async closeLost(signal: AbortSignal): Promise<void> {
    if (this.#loss?.reason !== "session_expired") return;
    await scoped([signal], this.lease.ttlMs, async (it) => {
      // Handlers of jobs get the time to stop that an expiry would leave them.
      await pause(this.lease.ttlMs * 0.15, it);
      while (!this.holdings.isEmpty && !it.aborted) await pause(50, it);
      it.throwIfAborted();
      await this.transport.call("/v1/session/close", { session_id: this.id }, it);
    }).catch(() => {});
  }

  /** Stops renewing, and fails the session's calls and grants. The first reason wins. */
  end(loss: Loss): void {
    if (this.#loss) return;
    this.#loss = loss;
    this.lease.end();
    this.news.port1.close();
    const cause = loss.detail || (loss.reason === "session_expired" ? this.transport.cause : "");
    const message = `the session was lost: ${loss.reason}${cause && ` (${cause})`}`;
    if (loss.reason !== "session_closed") this.logger.warn(message);
    this.holdings.loseAll(loss);
    this.#ended.abort(new SessionLost(message, `SESSION_${loss.reason.replace("session_", "").toUpperCase()}`, true));
    this.claims.loseAll();
  }

  /** Frees what the cluster refuses to take back. The session is left to expire, so that its holders can stop. */
  abandon(error: unknown): void {
    this.end({ reason: "abandoned", detail: describe(error) });
  }

  /** Executes a request exactly once, retrying until the session ends. */
  async ask<T>(path: string, body: object, signal?: AbortSignal, delivery?: Delivery): Promise<T> {
    let request = 0;
    const attempt = (): object => {
      request ||= this.#begin();
      return { ...body, ...this.requestFields(request) };
    };
    try {
      return await this.repeat(path, attempt, signal, false, delivery);
    } finally {
      this.#unfinished.delete(request);
    }
  }

  /**
   * Like `ask`, for a request that waits in the cluster for `waitMs`. If it is abandoned, `undo`
   * runs in the background. `accept` runs before the request counts as finished.
   */
  async wait<R, T>(
    path: string,
    body: object,
    waitMs: number,
    signal: AbortSignal,
    steps: { accept(response: R, request: number): T; undo(request: number): Promise<unknown> },
  ): Promise<T> {
    const end = now() + waitMs;
    let request = 0;
    const attempt = (): object => {
      request ||= this.#begin();
      // Zero means "do not wait", but the last attempt of a wait still has to.
      const left = waitMs === Infinity ? undefined : waitMs && Math.max(Math.ceil(end - now()), 1);
      return { ...body, ...this.requestFields(request), wait_ms: left };
    };
    try {
      const accepted = steps.accept(await this.repeat<R>(path, attempt, signal, waitMs > 0), request);
      this.#unfinished.delete(request);
      return accepted;
    } catch (error) {
      const isAbandoned = signal.aborted || (hasReason(error, ...REJECTED_EARLY) && error.mayHaveApplied);
      if (!isAbandoned || !request) this.#unfinished.delete(request);
      else void this.giveBack(steps.undo(request).finally(() => this.#unfinished.delete(request)));
      throw error;
    }
  }

  /**
   * Sends an idempotent request until the cluster responds or the session ends. One without a signal gives
   * something back, which nothing else would free, so it also outlasts a late route or token.
   */
  async repeat<T>(path: string, body: Body, signal?: AbortSignal, waits = false, delivery?: Delivery): Promise<T> {
    if (this.check()) throw new SessionLost(this.signal.reason.message, this.signal.reason.reason);
    const send = (it: AbortSignal): Promise<T> =>
      waits ? this.transport.wait(path, body, it) : this.transport.call(path, body, it, delivery);
    try {
      return await (signal ? scoped([signal, this.signal], Infinity, send) : this.#persist(path, send));
    } catch (error) {
      const isOwn = error instanceof SessionLost && error !== signal?.reason;
      if (isOwn) this.end({ reason: SESSION_ENDS[error.reason], detail: "" });
      throw error;
    }
  }

  /** The fields that identify a request and acknowledge the finished ones. */
  requestFields(request: number): object {
    const unfinished = [...this.#unfinished];
    let acknowledged = this.#lastRequest;
    for (; unfinished.at(-1) === acknowledged; acknowledged--) unfinished.pop();
    // The server takes no longer list.
    if (unfinished.length > 4096) acknowledged = unfinished.splice(4096)[0] - 1;
    return { session_id: this.id, number: { request, acknowledged, unfinished } };
  }

  /** Registers work that closing the client waits for. */
  cleanUp<T>(work: Promise<T>): Promise<T> {
    const forget = (): boolean => this.cleanups.delete(work);
    this.cleanups.add(work);
    work.then(forget, forget);
    return work;
  }

  /** Registers work that frees something. If the cluster rejects it, the session is abandoned. */
  giveBack(work: Promise<unknown>): Promise<unknown> {
    // It is denied only if the session has nothing to give up.
    return this.cleanUp(work.catch((it) => hasReason(it, "PERMISSION_DENIED", "CANCELLED") || this.abandon(it)));
  }

  /**
   * Says that no handler runs any more for a claim that has ended, which frees its place in its group or under its
   * queue's concurrency. If that fails, the cluster frees the place later.
   */
  confirmStop(claim: Claim): void {
    void this.cleanUp(this.#stopped.add(claim, 100).catch(() => {}));
  }

  /** Logs each message once per session. */
  warnOnce(message: string, ...error: [unknown?]): void {
    if (!this.#warnings.has(message)) this.logger.warn(message, ...error);
    this.#warnings.add(message);
  }

  #begin(): number {
    if (this.#unfinished.size === 0) this.holdings.forgetEarly();
    this.#unfinished.add(++this.#lastRequest);
    return this.#lastRequest;
  }

  async #persist<T>(path: string, send: (signal: AbortSignal) => Promise<T>): Promise<T> {
    for (let failures = 0; ; failures++) {
      try {
        return await send(this.signal);
      } catch (error) {
        if (!this.transport.isAwaitingConfiguration(error)) throw error;
        if (failures === 0) this.logger.warn(`retrying ${path}: ${describe(error)}`);
      }
      await backoff(failures, this.signal);
    }
  }

  #apply(event: SessionEvent): void {
    this.#isApplying = true;
    try {
      // The revision of an ended claim orders nothing.
      if (event.claim_ended) this.claims.onEnded(event.claim_ended);
      else this.holdings.apply(event);
      if (event.attached) this.claims.onList(event.attached);
    } finally {
      this.#isApplying = false;
    }
  }

  async #followEvents(): Promise<void> {
    const deliver = (it: SessionEvent): void => (it.ended ? this.end(decodeLoss(it.ended)) : this.#apply(it));
    while (!this.#loss) {
      // Renewals meet the same rejection, and report it.
      await this.transport.stream("/v1/session/watch", { session_id: this.id }, this.signal, deliver).catch(() => {});
      await pause(1000, this.signal);
    }
  }
}
