// A wrong endpoint fails with a parser's error, binary data or a page of HTML, none of which explains the mistake.
// So each failure that does not come from Conclave is described here, by its endpoint and its likely cause.
// An outage looks much like a mistake, so an endpoint that `hasWorked` is never taken for a wrong one.

import { ConclaveError, safely, Unavailable } from "./errors.js";
import { decodeError, type WireError } from "./wire.js";

const UNRESOLVED = ["ENOTFOUND", "EAI_AGAIN"];
const TLS_ALERT = 0x15;
// How Conclave, nginx, Go and Apache reject a request without TLS.
const NEEDS_TLS = /speaks TLS only|sent to HTTPS port|to an HTTPS server|SSL-enabled server/;
// Every response of a member, and every line of its streams, has one of these objects.
const ENVELOPE = ["header", "result", "error"];

/** Another server has rejected the request. It may be a proxy that has forwarded it first. */
export class WrongEndpoint extends ConclaveError {
  override name = "ConclaveError";
}

/** The error for a status other than 200, which may be a proxy's. */
export function decodeRejection(url: string, status: number, text: string, hasWorked: boolean): ConclaveError {
  const body = safely<WireError>(() => JSON.parse(text));
  // Some proxies also respond in JSON, but not with a gRPC code.
  if (typeof body?.message === "string" && body.code >= 1 && body.code <= 16) return decodeError(body);
  const detail = `HTTP ${status} ${excerpt(text)}`.trim();
  if (isTemporary(status)) return new Unavailable(`${url}: ${detail}`, "", true);
  if (status === 413) return new ConclaveError(`${url}: ${detail}`, "REQUEST_TOO_LARGE");
  const reason = status === 404 ? "UNROUTED" : "";
  // A member itself responds with 421 to a host name outside its `host-whitelist`.
  if (hasWorked || status === 421) return new ConclaveError(`${url}: ${detail}`, reason);
  return new WrongEndpoint(NEEDS_TLS.test(text) ? expectsTls(url) : notConclave(url, detail), reason);
}

/** Parses a response with the status 200, or a line of it. */
export function decodeResponse<T>(url: string, text: string, hasWorked: boolean): T {
  const body = safely(() => JSON.parse(text));
  if (isObject(body) && (hasWorked || isFromMember(body))) return body;
  if (!body && /^\s*(\{|$)/.test(text)) throw new Error("the response is incomplete");
  const detail = "HTTP 200 with other content";
  throw new Unavailable(hasWorked ? `${url}: ${detail}` : notConclave(url, detail), "", true);
}

/** The error for a failed connection. */
export function unreachable(url: string, thrown: unknown, hasWorked: boolean): Unavailable {
  const { code = "", message, rawPacket } = thrown as NodeJS.ErrnoException & { rawPacket?: Buffer };
  const [failure, isUnresolved] = [`${url}: ${message || code}`.trim(), UNRESOLVED.includes(code)];
  const text = hasWorked || isUnresolved ? failure : advise(url, failure, rawPacket);
  return new Unavailable(text, "", !isUnresolved && code !== "ECONNREFUSED");
}

/** A proxy may have forwarded such a request. Some have statuses of their own, such as 524 for a timeout. */
function isTemporary(status: number): boolean {
  return status === 408 || status === 429 || (status >= 500 && status !== 501 && status !== 505);
}

/** `unparsed` is what the server has sent in place of HTTP. */
function advise(url: string, failure: string, unparsed?: Buffer): string {
  if (unparsed) return unparsed[0] === TLS_ALERT ? expectsTls(url) : notConclave(url, "its response is not HTTP/1.1");
  if (/wrong version number|packet length too long|before secure TLS connection/.test(failure)) {
    return `${addressOf(url)} does not seem to use TLS; use http://`;
  }
  const first = /certificate/.test(failure) ? "cacert, cert and key" : "that Conclave runs there with this scheme";
  return `${failure}; check ${first}, and that this is not a peer port. The client port is 2379 by default`;
}

function notConclave(url: string, detail: string): string {
  const advice = "it may be a peer port, a metrics port or another server. The client port is 2379 by default";
  return `${addressOf(url)} does not serve Conclave's client API (${detail}); ${advice}`;
}

function expectsTls(url: string): string {
  return `${addressOf(url)} seems to expect TLS; use https://`;
}

function isFromMember(body: Record<string, unknown>): boolean {
  return ENVELOPE.some((it) => isObject(body[it]));
}

function isObject(value: unknown): boolean {
  return typeof value === "object" && value !== null;
}

function addressOf(url: string): string {
  return url.replace(/^https?:\/\//, "");
}

/** The start of a plain text, and nothing of markup or binary data. */
function excerpt(text: string): string {
  const start = text.slice(0, 200).replace(/\s+/g, " ").trim();
  return /[^ -~]|</.test(start) ? "" : start;
}
