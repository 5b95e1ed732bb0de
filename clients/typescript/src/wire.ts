// The encodings of the JSON API.

import { inspect, types } from "node:util";
import { kindOf, requireObject, requireString } from "./arguments.js";
import {
  ClaimLost,
  ConclaveError,
  invalid,
  LockLost,
  type Loss,
  SessionLost,
  Unavailable,
  WaitTimeout,
} from "./errors.js";

/** Text is sent as UTF-8. */
export type Data = string | Uint8Array;

/** Makes a write fail with `LockLost` unless `token` holds the lock when it applies. Any grant is a guard. */
export interface Guard {
  readonly name: string;
  readonly token: bigint;
  /** Also accepts a shared holder, or a semaphore's. */
  readonly allowShared?: boolean;
}

export const RENEW = "/v1/session/renew";
export const SESSION_ENDS: Record<string, Loss["reason"]> = {
  SESSION_NOT_FOUND: "session_expired",
  SESSION_EXPIRED: "session_expired",
  SESSION_CLOSED: "session_closed",
  SESSION_REVOKED: "revoked",
  SESSION_SUPERSEDED: "superseded",
};
const BY_REASON: Record<string, typeof ConclaveError> = {
  LOCK_HELD: WaitTimeout,
  WAIT_TIMED_OUT: WaitTimeout,
  NOT_HOLDER: LockLost,
  STALE_CLAIMS: ClaimLost,
  OVERLOADED: Unavailable,
  TOO_MANY_REQUESTS: Unavailable,
};
// The login belongs to the etcd API, which has no reasons, but stable messages.
const ETCD_REASONS = new Map([
  ["etcdserver: too many requests", "OVERLOADED"],
  ["etcdserver: authentication is not enabled", "LOGIN_DISABLED"],
  ["etcdserver: authentication failed, invalid user ID or password", "LOGIN_FAILED"],
]);
const TEMPORARY_CODES = [4, 13, 14];

export interface WireError {
  code: number;
  message: string;
  reason?: string;
  may_have_applied?: boolean;
  metadata?: Record<string, string>;
}

/** The error for a server that lacks a method, or a field of a request or a response. */
export function tooOld(detail: string): ConclaveError {
  const message = `this call needs newer servers; upgrade them to Conclave 0.2.0 or later (${detail})`;
  return new ConclaveError(message, "UPGRADE_UNFINISHED");
}

export function decodeError(body: WireError): ConclaveError {
  const isUnknownField = body.reason === "INVALID_ARGUMENT" && body.message.includes("unrecognized field");
  if (isUnknownField || body.reason === "UNKNOWN_METHOD") return tooOld(body.message);
  const reason = body.reason || (ETCD_REASONS.get(body.message) ?? "");
  const byCode = TEMPORARY_CODES.includes(body.code) ? Unavailable : ConclaveError;
  const kind = reason in SESSION_ENDS ? SessionLost : (BY_REASON[reason] ?? byCode);
  return new kind(body.message, reason, body.may_have_applied ?? kind === Unavailable, body.metadata);
}

export function encode(data: Data): string {
  if (isData(data)) return Buffer.from(data).toString("base64");
  throw invalid(`expected a string or a Uint8Array, but got a value of type ${kindOf(data)}`);
}

export function isData(value: unknown): value is Data {
  return typeof value === "string" || types.isUint8Array(value);
}

/** Anything that converts to digits is accepted too, since a job's number often passes through JSON or a URL. */
export function encodeNumber(number: bigint): string {
  const isExact = typeof number !== "number" || Number.isSafeInteger(number);
  if (isExact && /^\d+$/.test(String(number))) return String(number);
  throw invalid("the number of a job must be a bigint of at least zero");
}

export function encodeGuard(guard: Guard | undefined): object | undefined {
  if (guard === undefined) return undefined;
  // `null`, as from a lock that was not available, must not write unguarded.
  requireObject("the guard", guard);
  requireString("the name of the guard", guard.name);
  return { name: guard.name, token: String(guard.token), allow_shared: guard.allowShared };
}

/** Zero means "unset". */
export function decodeDate(unixMs = "0"): Date | undefined {
  return unixMs === "0" ? undefined : new Date(Number(unixMs));
}

/** Rounds up, since zero often means "none". */
export function millis(ms: number | undefined): number | undefined {
  if (ms === undefined) return undefined;
  if (!Number.isFinite(ms) || ms < 0) throw invalid(`${inspect(ms, { depth: -1 })} is not a number of milliseconds`);
  return Math.ceil(ms);
}
