import { MessageChannel, type MessagePort } from "node:worker_threads";
import { checkBlocks, handlerSignal } from "./blocks.js";
import { now } from "./clock.js";
import { detached } from "./context.js";
import { warnOfSeconds } from "./durations.js";
import { ConclaveError, describe, hasReason, SessionLost, Unavailable } from "./errors.js";
import { Obstacles } from "./obstacles.js";
import { Oracle } from "./oracle.js";
import type { Pin } from "./pin.js";
import { Renewer } from "./renewer.js";
import { Session } from "./session.js";
import { type ConnectOptions, type Logger, resolve } from "./settings.js";
import { abortable, isTimeout, scoped, settles } from "./signals.js";
import type { Spans } from "./tracing.js";
import { Transport } from "./transport.js";
import { OTHERS_MAX, TAKES_MAX, Waits } from "./waits.js";

export interface CallOptions {
  /**
   * Ends the call, even without a server; a write may still apply. The call rejects with the signal's
   * reason, except that `AbortSignal.timeout` becomes an `Unavailable` that names the last cause.
   */
  signal?: AbortSignal;
}

// A close takes less than 5 s. Most of that is for giving things back, which must outlast an attempt at a hung member.
const [GIVE_BACK_TIMEOUT, CLOSE_TIMEOUT] = [4000, 4500];
const END_SESSION_TIMEOUT = 2000;
/** How long a stop without a timeout of its own waits for the cluster to take back what is not in use. */
export const STOP_TIMEOUT = 5000;
const TRANSIENT = ["CANCELLED", "NO_SPACE", "PLACE_LOST"];
const FULL = ["TOO_MANY_JOBS", "TOO_MANY_LOCKS", "TOO_MANY_WAITS"];

// A program that ends by itself gives up what it holds at once, and not after the TTL.
const withSession = new Set<Engine>();
process.on("beforeExit", () => {
  for (const engine of withSession) void engine.closeSession();
});

/** What the parts of one client share: its connections, and its current session. */
export class Engine {
  readonly transport: Transport;
  readonly waits = new Waits(OTHERS_MAX);
  readonly takes = new Waits(TAKES_MAX);
  readonly oracle: Oracle = new Oracle(this);
  readonly logger: Logger;
  readonly obstacles: Obstacles;
  /** The loops in which workers take jobs. Once stopped, each has begun to give back what it has not started. */
  readonly takers = new Set<Promise<void>>();
  /** The pin of each open transaction, by its start. Its session may be lost. */
  readonly pinned = new Map<bigint, Pin>();
  spans?: Spans;
  readonly #closed = new AbortController();
  // An interval would not do under fake timers.
  readonly #keepAlive: MessagePort;
  #calls = 0;
  #renewer?: Renewer;
  #session?: Session;
  #opening?: Promise<Session>;
  #closingSession?: Promise<void>;
  #closing?: Promise<void>;

  constructor(options: ConnectOptions) {
    this.transport = new Transport(resolve(options));
    this.#keepAlive = new MessageChannel().port1;
    // `false` logs nothing, but another value without `warn` is a mistake that must not hide failures.
    const logger = options.logger && !options.logger.warn ? console : (options.logger ?? console);
    this.logger = {
      async warn(message, ...error) {
        try {
          await logger.warn(`conclave: ${message}`, ...error);
        } catch {
          // A broken logger must neither keep a job claimed nor end the process. The error may be at fault.
          if (error.length > 0) this.warn(`${message}: ${describe(error[0])}`);
        }
      },
    };
    this.obstacles = new Obstacles(this.transport, this.logger, this.closed);
    warnOfSeconds(this.logger, "connect", options);
  }

  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  /** Rejects a new call of a closed client. Unlike one that the close interrupts, it has sent nothing. */
  checkOpen(): void {
    if (this.closed.aborted) throw new ConclaveError("the client is closed", "CLIENT_CLOSED");
  }

  /** Precedes each call that changes something, other than one that gives a grant up or reports a job. */
  checkWrite(): void {
    this.checkOpen();
    checkBlocks(this);
  }

  /** Keeps the process alive until `work` ends or the client has closed. Connections and timers do not. */
  async busy<T>(work: () => Promise<T>): Promise<T> {
    if (this.#calls++ === 0) this.#keepAlive.ref();
    try {
      return await work();
    } finally {
      if (--this.#calls === 0) this.#keepAlive.unref();
    }
  }

  /** Runs a user's call until its signal is aborted, `limitMs` passes or the client is closed. */
  async run<T>(
    signal: AbortSignal | undefined,
    limitMs: number,
    work: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    try {
      this.checkOpen();
      const isPlain = !signal && limitMs === Infinity;
      return await this.busy(() => (isPlain ? work(this.closed) : scoped([signal, this.closed], limitMs, work)));
    } catch (error) {
      if (!isTimeout(error)) throw error;
      throw new Unavailable(this.transport.overdue, "DEADLINE_EXCEEDED", true);
    }
  }

  /** Makes an idempotent call without a session. */
  call<T>(path: string, body: object, signal?: AbortSignal): Promise<T> {
    return this.run(signal, this.transport.settings.timeoutMs, (it) => this.transport.call(path, body, it));
  }

  /** Like `call`, for a change. */
  async write<T>(path: string, body: object, signal?: AbortSignal): Promise<T> {
    this.checkWrite();
    return this.call(path, body, signal);
  }

  /** Like `run`, for a call that waits up to `waitMs` for others. Inside a handler, that ends with the job. */
  runWait<T>(signal: AbortSignal | undefined, waitMs: number, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const [limit, stop] = [waitMs + this.transport.settings.timeoutMs, waitMs > 0 && handlerSignal()];
    return this.run(signal, limit, stop ? (it) => scoped([it, stop], Infinity, work) : work);
  }

  /** Like `runWait`, for a call of which a client may have thousands; see `Waits`. */
  wait<T>(
    signal: AbortSignal | undefined,
    waitMs: number,
    line: string,
    call: (waitMs: number, signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    return this.runWait(signal, waitMs, (it) => this.waits.run((ms) => call(ms, it), waitMs, line, it));
  }

  /** The current session, or a new one if that has ended. */
  async session(signal: AbortSignal): Promise<Session> {
    if (this.#session && !this.#session.check()) return this.#session;
    const isJoining = this.#opening !== undefined;
    try {
      return await abortable(this.#sharedOpening(), signal);
    } catch (error) {
      // An opening that an earlier call began may have had little time left.
      if (!isJoining || signal.aborted || !isTimeout(error)) throw error;
      return abortable(this.#sharedOpening(), signal);
    }
  }

  /** Whether a worker or a leader loop tries again after this error. */
  isTransient(error: unknown): boolean {
    if (error instanceof Unavailable || error instanceof SessionLost) return true;
    return (
      hasReason(error, ...TRANSIENT, ...FULL) || (!!this.#session && this.transport.isAwaitingConfiguration(error))
    );
  }

  /** Waits for the releases and cancellations that continue in the background. */
  async settle(ms: number): Promise<void> {
    await settles(Promise.allSettled(this.#session?.cleanups ?? []), ms);
  }

  /** Also waits for an earlier call that has ended the session, but not yet told the cluster. */
  async closeSession(): Promise<void> {
    const session = this.#session;
    withSession.delete(this);
    if (session && !session.check()) this.#closingSession = this.busy(() => this.#giveUp(session));
    await this.#closingSession;
  }

  close(): Promise<void> {
    if (!this.#closing) {
      // The promise is stored before closing begins, since a listener of the abort may call this again.
      let settle: (closed: Promise<void>) => void = () => {};
      this.#closing = new Promise((resolve) => {
        settle = resolve;
      });
      settle(this.busy(() => this.#close()).finally(() => this.#keepAlive.close()));
    }
    return this.#closing;
  }

  async #close(): Promise<void> {
    this.#closed.abort(new ConclaveError("the client is closed", "CLIENT_CLOSED", true));
    await this.closeSession();
    await this.#renewer?.close();
    this.transport.move(0);
  }

  async #giveUp(session: Session): Promise<void> {
    const end = now() + CLOSE_TIMEOUT;
    // Ending the session would cost the jobs of a take in flight an attempt.
    const withdrawn = Promise.allSettled(this.takers).then(() => Promise.allSettled(session.cleanups));
    await settles(withdrawn, GIVE_BACK_TIMEOUT);
    session.end({ reason: "session_closed", detail: "" });
    const [body, limit] = [{ session_id: session.id }, Math.min(end - now(), END_SESSION_TIMEOUT)];
    // If this fails, the session expires.
    await scoped([], limit, (it) => this.transport.call("/v1/session/close", body, it)).catch(() => {});
  }

  #sharedOpening(): Promise<Session> {
    this.#opening ??= detached(() => this.#open()).finally(() => {
      this.#opening = undefined;
    });
    return this.#opening;
  }

  async #open(): Promise<Session> {
    this.closed.throwIfAborted();
    if (!this.#renewer || this.#renewer.hasFailed) this.#renewer = new Renewer(this.transport);
    await this.#renewer.ready;
    const { timeoutMs } = this.transport.settings;
    const loss = this.#session?.check();
    this.#session = await scoped([this.closed], timeoutMs, (it) => Session.open(this.transport, this.logger, it));
    this.#renewer.renew(this.#session);
    withSession.add(this);
    if (loss && loss.reason !== "session_closed") this.logger.warn("the cluster is available; a new session is open");
    return this.#session;
  }
}
