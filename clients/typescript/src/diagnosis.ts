// A wrong endpoint fails with a parser's error, binary data or a page of HTML, none of which explains the mistake.
// So each failure that does not come from Conclave is described here, by its endpoint and its likely cause.

import { ConclaveError, safely, Unavailable } from "./errors.js";
import { decodeError, type WireError } from "./wire.js";

const UNRESOLVED = ["ENOTFOUND", "EAI_AGAIN"];
const TEMPORARY_STATUSES = [408, 429, 500, 502, 503, 504];
const TLS_ALERT = 0x15;
// How Conclave, nginx, Go and Apache reject a request without TLS.
const NEEDS_TLS = /speaks TLS only|sent to HTTPS port|to an HTTPS server|SSL-enabled server/;
/** For the calls with which a client begins, a field that tells Conclave's response from other JSON. */
const EXPECTED_FIELDS: Record<string, string> = {
  "/v1/session/open": "session_id",
  "/v1/oracle/get": "first",
  "/v1/lock/check": "held",
  "/v3/auth/authenticate": "token",
};

/** Another server has rejected the request, so it had no effect, and another endpoint may accept it. */
export class WrongEndpoint extends ConclaveError {
  override name = "ConclaveError";
}

/** The error for a status other than 200, which may be a proxy's. */
export function decodeRejection(url: string, status: number, text: string): ConclaveError {
  const body = safely<WireError>(() => JSON.parse(text));
  // Some proxies also respond in JSON, but not with a gRPC code.
  if (typeof body?.message === "string" && body.code >= 1 && body.code <= 16) return decodeError(body);
  const detail = `HTTP ${status} ${excerpt(text)}`.trim();
  if (TEMPORARY_STATUSES.includes(status)) return new Unavailable(`${url}: ${detail}`, "", true);
  if (status === 413) return new ConclaveError(`${url}: ${detail}`, "REQUEST_TOO_LARGE");
  // These come from `host-whitelist`, or from a proxy that may have forwarded the request.
  if (status === 421 || status > 505) return new ConclaveError(`${url}: ${detail}`);
  const message = NEEDS_TLS.test(text) ? expectsTls(url) : notConclave(url, detail);
  return new WrongEndpoint(message, status === 404 ? "UNROUTED" : "");
}

/** Parses a response with the status 200, or a line of it. */
export function decodeResponse<T>(url: string, path: string, text: string): T {
  const [body, field] = [safely(() => JSON.parse(text)), EXPECTED_FIELDS[path]];
  if (body && typeof body === "object" && (!field || field in body)) return body;
  if (!body && /^\s*(\{|$)/.test(text)) throw new Error("the response is incomplete");
  throw new Unavailable(notConclave(url, "HTTP 200 with other content"), "", true);
}

/** The error for a failed connection. An outage looks much like a mistake, so one that `hasWorked` gets no advice. */
export function unreachable(url: string, thrown: unknown, hasWorked: boolean): Unavailable {
  const { code = "", message, rawPacket } = thrown as NodeJS.ErrnoException & { rawPacket?: Buffer };
  const [failure, isUnresolved] = [`${url}: ${message || code}`.trim(), UNRESOLVED.includes(code)];
  const text = hasWorked || isUnresolved ? failure : advise(url, failure, rawPacket);
  return new Unavailable(text, "", !isUnresolved && code !== "ECONNREFUSED");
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

function addressOf(url: string): string {
  return url.replace(/^https?:\/\//, "");
}

/** The start of a plain text, and nothing of markup or binary data. */
function excerpt(text: string): string {
  const start = text.slice(0, 200).replace(/\s+/g, " ").trim();
  return /[^ -~]|</.test(start) ? "" : start;
}
