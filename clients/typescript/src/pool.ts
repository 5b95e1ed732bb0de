import http from "node:http";
import http2 from "node:http2";
import https from "node:https";
import type { Readable } from "node:stream";
import type { SecureContext } from "node:tls";
import { URL } from "node:url";
import { now } from "./clock.js";
import { lookup } from "./names.js";
import { isTimeout, onAbort } from "./signals.js";
import { after } from "./timers.js";
import { RENEW } from "./wire.js";

export interface Request {
  url: string;
  path: string;
  token: string;
  body: string;
  signal: AbortSignal;
}

export interface Response {
  status: number;
  body: Readable;
}

const UPGRADE_TIMEOUT = 3000;
const UPGRADE_PAUSE = 60_000;
// Larger requests would delay the others on a shared connection.
const MULTIPLEXED_BYTES_MAX = 64 * 1024;
const MISDIRECTED = 421;

const ignore = (): void => {};

/**
 * Connections, none of which keeps the process alive.
 *
 * HTTP/2 takes less CPU time, but proxies may lack it. So a `multiplexed` pool tries it in the
 * background, and uses HTTP/1.1 until a server has spoken it.
 */
export class Pool {
  readonly #agents = new Map<string, http.Agent>();
  readonly #connections = new Map<string, http2.ClientHttp2Session>();
  readonly #nextUpgrade = new Map<string, number>();

  constructor(
    private readonly tls: () => SecureContext | undefined,
    private readonly kind: "multiplexed" | "reused" | "fresh",
  ) {}

  /** Resolves with the headers. The signal also ends the response's body. */
  async post(request: Request): Promise<Response> {
    request.signal.throwIfAborted();
    const isMultiplexed = this.kind === "multiplexed" && request.body.length <= MULTIPLEXED_BYTES_MAX;
    const connection = isMultiplexed ? this.#connection(request.url) : undefined;
    if (!connection) return this.#postHttp1(request);
    const response = await postHttp2(connection, request).catch((error) => {
      // The connection may be dead, and a caller with a short deadline never waits long enough to fail over.
      if (isTimeout(error)) retire(connection);
      throw error;
    });
    if (response.status !== MISDIRECTED) return response;
    // A server with `host-whitelist` rejects HTTP/2 without TLS.
    response.body.resume();
    connection.close();
    this.#nextUpgrade.set(request.url, Infinity);
    return this.#postHttp1(request);
  }

  /** Reuses none of the present connections. Their requests continue. */
  reset(): void {
    for (const agent of this.#agents.values()) {
      agent.maxFreeSockets = 0;
      for (const socket of Object.values(agent.freeSockets).flat()) socket?.destroy();
    }
    for (const connection of this.#connections.values()) retire(connection);
    this.#agents.clear();
    this.#connections.clear();
  }

  #postHttp1({ url, path, token, body, signal }: Request): Promise<Response> {
    const protocol = url.startsWith("https:") ? https : http;
    const agent =
      this.#agents.get(url) ?? new protocol.Agent({ keepAlive: this.kind !== "fresh", maxCachedSessions: 0 });
    this.#agents.set(url, agent);
    return new Promise((resolve, reject) => {
      const options = { method: "POST", agent, headers: headers(path, token), secureContext: this.tls(), lookup };
      const request = protocol.request(url + path, options, (it) => resolve({ status: it.statusCode ?? 0, body: it }));
      const unsubscribe = onAbort(signal, () => request.destroy(new Error("aborted")));
      request.on("socket", (socket) => {
        // After an early response, Node.js removes its own listener, although the write may yet fail.
        socket.unref().off("error", ignore).on("error", ignore);
      });
      request.on("error", reject).on("close", unsubscribe).end(body);
    });
  }

  #connection(url: string): http2.ClientHttp2Session | undefined {
    const current = this.#connections.get(url);
    if (current && !current.closed && !current.destroyed) return current;
    if (now() >= (this.#nextUpgrade.get(url) ?? 0)) this.#upgrade(url);
    return undefined;
  }

  #upgrade(url: string): void {
    this.#nextUpgrade.set(url, now() + UPGRADE_PAUSE);
    const connection = http2.connect(url, { secureContext: this.tls(), lookup });
    const cancel = after(UPGRADE_TIMEOUT, () => connection.destroy());
    // Its requests fail with the same error.
    connection.on("error", ignore).unref();
    connection.once("remoteSettings", () => {
      cancel();
      this.#connections.set(url, connection);
      this.#nextUpgrade.delete(url);
    });
  }
}

/** Closes a connection once its requests have ended. */
function retire(connection: http2.ClientHttp2Session): void {
  connection.close();
  // A hung server would never let it finish closing.
  after(UPGRADE_PAUSE, () => connection.destroy());
}

function postHttp2(connection: http2.ClientHttp2Session, request: Request): Promise<Response> {
  const { url, path, token, body, signal } = request;
  // By itself, Node.js would name even a default port, and leave out the brackets of an IPv6 address.
  const target = { ":method": "POST", ":authority": new URL(url).host, ":path": path };
  return new Promise((resolve, reject) => {
    const stream = connection.request({ ...target, ...headers(path, token) });
    const unsubscribe = onAbort(signal, () => {
      reject(signal.reason);
      stream.destroy(new Error("aborted"));
    });
    stream.on("response", (it) => resolve({ status: it[":status"] ?? 0, body: stream }));
    stream.on("error", reject).on("close", () => {
      unsubscribe();
      // This matters only before the response, and creating an error for each call is costly.
      if (!stream.readableDidRead) reject(new Error("the connection was closed"));
    });
    stream.end(body);
  });
}

function headers(path: string, token: string): Record<string, string> {
  return {
    "content-type": "application/json",
    ...(token && { authorization: token }),
    ...(path === RENEW && { "conclave-renewal-events": "1" }),
  };
}

/** Reads a body to its end. A truncated one is not valid JSON, so it needs no error here. */
export function readText(body: Readable): Promise<string> {
  return new Promise((resolve) => {
    let text = "";
    const finish = (): void => resolve(text);
    if (body.destroyed) finish();
    body.setEncoding("utf8").on("data", (chunk: string) => {
      text += chunk;
    });
    body.on("end", finish).on("error", finish).on("close", finish);
  });
}
