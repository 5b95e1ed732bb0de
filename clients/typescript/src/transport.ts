import type { Readable } from "node:stream";
import { now } from "./clock.js";
import { detached } from "./context.js";
import { Credentials } from "./credentials.js";
import { decodeRejection, decodeResponse, unreachable, WrongEndpoint } from "./diagnosis.js";
import { ConclaveError, describe, hasReason, Unavailable } from "./errors.js";
import { Pool, type Request, readText } from "./pool.js";
import { Semaphore } from "./semaphore.js";
import type { Settings } from "./settings.js";
import { abortable, backoff, isTimeout, onAbort, pause, scoped } from "./signals.js";
import { after } from "./timers.js";
import { decodeError, type WireError } from "./wire.js";

const ATTEMPT_TIMEOUT = 3000;
// Password verification is deliberately slow.
const LOGIN_TIMEOUT = 20_000;
// Proxies commonly end a silent request after a minute.
const WAIT_SILENCE_MAX = 50_000;
// A server sends a space on a stream after 20 s of silence.
const STREAM_SILENCE_MAX = 25_000;
// Shorter than that, so that spaces do not count as progress, which a server reports twice a second.
const PROGRESS_SILENCE_MAX = 15_000;
const PROBE_AFTER = 2000;
const RELEASE = /\/(lock\/cancel|election\/cancel|resign|leave|release|close|withdraw)$/;
const REPORT = "/v1/queue/finish";
// How long an endpoint that has rejected a path is not worth another try.
const WRONG_FOR = 5000;

/** A function is evaluated for each attempt, and not before the call's turn. */
export type Body = object | (() => object);

/** Tells a caller that stops waiting whether any attempt, including one in flight, may have taken effect. */
export interface Delivery {
  mayHaveApplied: boolean;
}

type Line<T> = { result: T; error?: WireError };
type Progress = { done: boolean };

/** The client itself has ended a wait, in order to repeat it. That is no failure of the server. */
class Repeat extends Unavailable {}

/**
 * Sends calls to one server, and moves to the next when it fails. One address may lead to any
 * member, so moving also replaces the connections.
 */
export class Transport {
  current = 0;
  readonly credentials: Credentials;
  /** The servers that have responded as Conclave does. */
  readonly confirmed = new Set<number>();
  /** When each URL, including its path, last gave a `WrongEndpoint`. */
  readonly #wrongAt = new Map<string, number>();
  // Releases share no limit with other calls, and each wait has a connection of its own.
  readonly #ordinary = { pool: this.pool("multiplexed"), turns: new Semaphore(64) };
  readonly #reports = { pool: this.pool("multiplexed"), turns: new Semaphore(32) };
  readonly #releases = { pool: this.pool("multiplexed"), turns: new Semaphore(32) };
  readonly #waits = this.pool("reused");
  #stay = new AbortController();
  #waiting = 0;
  #isProbing = false;
  #heard = now();
  #failure = "";

  constructor(readonly settings: Settings) {
    this.credentials = new Credentials(settings, (server, body) => this.#authenticate(server, body));
  }

  /** Why a call has no response: the last failure, unless a server has responded since. */
  get cause(): string {
    return this.#failure || `${this.settings.urls[this.current]}: no response`;
  }

  /** Describes a passed deadline. A healthy server is silent too while a call waits. */
  get overdue(): string {
    const detail = this.#failure ? `: ${this.#failure}` : ` while waiting on ${this.settings.urls[this.current]}`;
    return `the deadline passed${detail}`;
  }

  /** Whether a route or a token is missing. If it has worked before, it may merely be replaced late. */
  isAwaitingConfiguration(error: unknown): boolean {
    return hasReason(error, "UNROUTED") || this.#isAwaitingToken(error);
  }

  #isAwaitingToken(error: unknown): boolean {
    return hasReason(error, "LOGIN_OVER") && !!this.settings.tokenFile;
  }

  pool(kind: "multiplexed" | "reused" | "fresh"): Pool {
    return new Pool(() => this.credentials.tls(), kind);
  }

  /** Makes this server the current one, on new connections. Waits and streams follow. */
  move(server: number): void {
    const stay = this.#stay;
    this.current = server % this.settings.urls.length;
    this.#stay = new AbortController();
    for (const pool of [this.#ordinary.pool, this.#reports.pool, this.#releases.pool, this.#waits]) pool.reset();
    stay.abort(new Repeat("the client has left the server", "", true));
  }

  /** Repeats an idempotent request until the cluster responds or the signal is aborted. */
  call<T>(path: string, body: Body, signal: AbortSignal, delivery?: Delivery): Promise<T> {
    const { pool, turns } = RELEASE.test(path) ? this.#releases : path === REPORT ? this.#reports : this.#ordinary;
    const attempt = (timeouts: number): Promise<T> => {
      const limit = Math.min(ATTEMPT_TIMEOUT * 1.5 ** timeouts, 30_000);
      return this.attempt(this.current, pool, path, body, limit, signal);
    };
    return turns.run(signal, () => retry(attempt, signal, delivery));
  }

  /** Like `call`, for a request that waits in the server. The caller limits their number. */
  wait<T>(path: string, body: Body, signal: AbortSignal, { isIdempotent = true } = {}): Promise<T> {
    const isOneAddress = this.settings.urls.length === 1;
    const attempt = async (timeouts: number): Promise<T> => {
      // Behind a balancer, probes may miss the member that has the wait, so it is repeated early,
      // on the connection that a probe has just found alive.
      if (isOneAddress && timeouts > 0) await this.#probe(signal);
      const limit = Math.min(isOneAddress ? 5000 * (timeouts + 1) : Infinity, WAIT_SILENCE_MAX);
      const server = this.current;
      return this.#silently(signal, limit, (it) => this.attempt<T>(server, this.#waits, path, body, Infinity, it));
    };
    return isIdempotent ? retry(attempt, signal) : attempt(0);
  }

  /**
   * Delivers a stream's messages, and reconnects, until the server rejects it or the signal is aborted. Once it has
   * been open, a token file may be late by the client's timeout. It then fails, since the user may have been deleted.
   */
  stream<T>(path: string, body: Body, signal: AbortSignal, deliver: (message: T) => void): Promise<never> {
    let giveUpAt = -Infinity;
    const connect = async (connected: AbortSignal): Promise<never> => {
      const server = this.current;
      return this.#failingOver(server, connected, async () => {
        const open = (it: AbortSignal): Promise<Readable> => this.#open(server, this.#waits, path, body, it);
        const stream = await scoped([connected], 2 * ATTEMPT_TIMEOUT, open);
        giveUpAt = Infinity;
        for await (const line of lines(stream, STREAM_SILENCE_MAX, connected)) {
          const message = this.#decode<Line<T>>(server, line);
          if (!message.error) deliver(message.result);
          // If the login is over, the next attempt logs in again.
          else if (message.error.reason !== "LOGIN_OVER") throw decodeError(message.error);
        }
        throw new Repeat("the stream has ended");
      });
    };
    const repeatIfLate = (error: unknown): never => {
      if (!this.#isAwaitingToken(error)) throw error;
      giveUpAt = Math.min(giveUpAt, now() + this.settings.timeoutMs);
      throw now() < giveUpAt ? new Repeat("the token may be replaced") : error;
    };
    return retry(() => this.#silently(signal, Infinity, connect).catch(repeatIfLate), signal);
  }

  /**
   * Delivers the progress of a request that is not idempotent, until it is done. It is repeated only while it
   * certainly has not begun, and for no longer than `timeoutMs`.
   */
  async perform<T extends Progress>(
    path: string,
    body: object,
    signal: AbortSignal,
    deliver: (it: T) => void,
  ): Promise<void> {
    const end = now() + this.settings.timeoutMs;
    let hasBegun = false;
    const follow = async (server: number): Promise<void> => {
      const open = (it: AbortSignal): Promise<Readable> => this.#open(server, this.#waits, path, body, it);
      for await (const line of lines(
        await scoped([signal], PROGRESS_SILENCE_MAX, open),
        PROGRESS_SILENCE_MAX,
        signal,
      )) {
        const { result, error } = this.#decode<Line<T>>(server, line);
        if (error) throw decodeError({ ...error, may_have_applied: hasBegun || error.may_have_applied });
        hasBegun = true;
        deliver(result);
        if (result.done) return;
      }
      throw new Error("the stream has ended early");
    };
    for (let failures = 0; ; failures++) {
      // The request could not leave a hung member or a dead connection, so a probe finds a live one first.
      await scoped([signal], end - now(), (it) => retry(() => this.#probe(it), it));
      try {
        return await this.#failingOver(this.current, signal, () => follow(this.current));
      } catch (error) {
        if (!(error instanceof Unavailable) || error.mayHaveApplied || hasBegun || now() >= end) throw error;
      }
      await backoff(failures, signal);
    }
  }

  /** Sends a request to one server. */
  attempt<T>(server: number, pool: Pool, path: string, body: Body, limit: number, signal: AbortSignal): Promise<T> {
    const exchange = async (it: AbortSignal): Promise<T> =>
      this.#read(server, await this.#open(server, pool, path, body, it), it);
    return this.#failingOver(server, signal, () => scoped([signal], limit, exchange));
  }

  /**
   * Turns failures of the network into `Unavailable`, and leaves a server that is unavailable. It also leaves one
   * that rejects the newest token, since the others may trust its issuer.
   */
  async #failingOver<T>(server: number, signal: AbortSignal, work: () => Promise<T>): Promise<T> {
    const stay = this.#stay;
    try {
      return await work();
    } catch (thrown) {
      signal.throwIfAborted();
      const error =
        thrown instanceof ConclaveError
          ? thrown
          : unreachable(this.settings.urls[server], thrown, this.confirmed.has(server));
      const hasFailed = error instanceof Unavailable && !(error instanceof Repeat);
      if (hasFailed) this.#failure = error.message;
      const isBusy = ["OVERLOADED", "TOO_MANY_REQUESTS"].includes(error.reason);
      const leaves = (hasFailed && !isBusy) || error.reason === "LOGIN_OVER";
      if (leaves && server === this.current && stay === this.#stay) this.move(server + 1);
      throw error;
    }
  }

  /** Returns the body of a successful response. Tries a new token once if the token is rejected. */
  async #open(server: number, pool: Pool, path: string, body: Body, signal: AbortSignal): Promise<Readable> {
    const url = this.settings.urls[server];
    const text = serialize(typeof body === "function" ? body() : body);
    for (let isLast = false; ; isLast = true) {
      const token = this.credentials.token() ?? (await abortable(this.credentials.logIn(server), signal));
      try {
        return await this.#post(server, pool, { url, path, token, body: text, signal });
      } catch (error) {
        if (isLast || !hasReason(error, "LOGIN_NEEDED", "LOGIN_OVER") || !this.credentials.replace(token)) throw error;
      }
    }
  }

  async #post(server: number, pool: Pool, request: Request): Promise<Readable> {
    const { status, body } = await pool.post(request).catch((error) => {
      request.signal.throwIfAborted();
      throw error;
    });
    if (request.url === this.settings.urls[this.current]) this.#heard = now();
    if (status === 200) return body;
    const error = decodeRejection(request.url, status, await readText(body), this.confirmed.has(server));
    throw error instanceof WrongEndpoint ? this.#passOver(request, error) : error;
  }

  /** A wrong endpoint counts as unavailable, so that the call fails over, unless all endpoints are wrong. */
  #passOver({ url, path }: Request, error: WrongEndpoint): ConclaveError {
    this.#wrongAt.set(url + path, now());
    const isWrong = (it: string): boolean => now() - (this.#wrongAt.get(it + path) ?? -Infinity) < WRONG_FOR;
    return this.settings.urls.every(isWrong) ? error : new Unavailable(error.message, "", true);
  }

  async #read<T>(server: number, body: Readable, signal: AbortSignal): Promise<T> {
    const text = await readText(body);
    signal.throwIfAborted();
    return this.#decode(server, text);
  }

  #decode<T>(server: number, text: string): T {
    const response = decodeResponse<T>(this.settings.urls[server], text, this.confirmed.has(server));
    this.confirmed.add(server);
    this.#failure = "";
    return response;
  }

  #authenticate(server: number, body: object): Promise<{ token: string }> {
    const request = {
      url: this.settings.urls[server],
      path: "/v3/auth/authenticate",
      token: "",
      body: serialize(body),
    };
    return scoped([], LOGIN_TIMEOUT, async (signal) => {
      return this.#read(server, await this.#post(server, this.pool("fresh"), { ...request, signal }), signal);
    });
  }

  /** Runs an attempt that may be silent. It ends with `Repeat` after `limit`, or when the client moves. */
  async #silently<T>(signal: AbortSignal, limit: number, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    this.#waiting++;
    if (!this.#isProbing) void detached(() => this.#keepProbing());
    try {
      return await scoped([signal, this.#stay.signal], limit, work);
    } catch (error) {
      throw isTimeout(error) && !signal.aborted ? new Repeat("no response", "", true) : error;
    } finally {
      this.#waiting--;
    }
  }

  /** Detects a hung or isolated server while calls wait on it. */
  async #keepProbing(): Promise<void> {
    this.#isProbing = true;
    while (this.#waiting > 0) {
      if (now() - this.#heard >= PROBE_AFTER) await this.#probe(new AbortController().signal).catch(() => {});
      await pause(PROBE_AFTER / 2);
    }
    this.#isProbing = false;
  }

  async #probe(signal: AbortSignal): Promise<void> {
    try {
      await this.attempt(
        this.current,
        this.#waits,
        "/v1/lock/check",
        { name: "probe", token: 1 },
        ATTEMPT_TIMEOUT,
        signal,
      );
    } catch (error) {
      // Even a denial shows that the server is alive.
      if (error instanceof Unavailable || signal.aborted) throw error;
    }
  }
}

/** Repeats `attempt` after each `Unavailable`, and tells it how many have timed out. */
async function retry<T>(
  attempt: (timeouts: number) => Promise<T>,
  signal: AbortSignal,
  delivery: Delivery = { mayHaveApplied: false },
): Promise<T> {
  let [failures, timeouts] = [0, 0];
  for (;;) {
    signal.throwIfAborted();
    const [started, mayHaveApplied] = [now(), delivery.mayHaveApplied];
    delivery.mayHaveApplied = true;
    try {
      return await attempt(timeouts);
    } catch (error) {
      signal.throwIfAborted();
      if (!(error instanceof ConclaveError)) throw error;
      delivery.mayHaveApplied = error.mayHaveApplied ||= mayHaveApplied;
      if (!(error instanceof Unavailable)) throw error;
    }
    if (now() - started >= ATTEMPT_TIMEOUT) [failures, timeouts] = [0, timeouts + 1];
    await backoff(failures++, signal);
  }
}

function serialize(body: object): string {
  try {
    return JSON.stringify(body);
  } catch (error) {
    throw new ConclaveError(`the request cannot be encoded: ${describe(error)}`, "INVALID_ARGUMENT");
  }
}

/** The lines of a stream. It fails if the stream is silent for `silenceMs`. */
async function* lines(stream: Readable, silenceMs: number, signal: AbortSignal): AsyncGenerator<string> {
  const expect = (): (() => void) => after(silenceMs, () => stream.destroy(new Error("the stream is silent")));
  const unsubscribe = onAbort(signal, () => stream.destroy());
  let [pending, cancel] = ["", expect()];
  try {
    for await (const chunk of stream.setEncoding("utf8")) {
      cancel();
      cancel = expect();
      const parts = (pending + chunk).split("\n");
      pending = parts.pop() ?? "";
      yield* parts;
    }
    if (pending.trim()) yield pending;
  } finally {
    cancel();
    unsubscribe();
  }
}
