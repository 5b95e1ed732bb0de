// Other clients count in seconds, and `atLeastMs: 300` would hold a lock for almost no time.
// So a duration that is more plausible in seconds is rejected if mutual exclusion depends on it. Any other is used as
// given, and logged once per process and option.

import { invalid } from "./errors.js";
import type { Logger } from "./settings.js";

/**
 * Milliseconds. A bare number that looks like seconds is rejected: one below 1,000, or the seconds of an hour, a day
 * or a week. If you mean it, write `{ milliseconds: 300 }`.
 */
export type Millis = number | { readonly milliseconds: number };

const UNAMBIGUOUS = ["atLeastMs", "lockDelayMs", "ttlMs"] as const;

/** For each option, the highest value that is suspected. A name with a call in front has precedence. */
const SUSPECT_MAX = new Map(
  Object.entries({
    // Short pauses are common.
    backoffMs: 9,
    "waitSteppingDown waitMs": 9,
    // A tenth of a second can be meant.
    delayMs: 60,
    groupRatePeriodMs: 60,
    ratePeriodMs: 60,
    timeoutMs: 60,
    waitMs: 60,
    // Less than a second is of little use.
    attemptTimeoutMs: 999,
    durationMs: 999,
    everyMs: 999,
    "extend timeoutMs": 999,
    heartbeatTimeoutMs: 999,
    keepDeadMs: 999,
    keepKeyMs: 999,
    keepMs: 999,
    keepResultMs: 999,
    maxBackoffMs: 999,
    maxWaitingMs: 999,
    preemptAfterMs: 999,
    withinMs: 999,
  }),
);
// An hour, a day and a week.
const COMMON_SECONDS = [3600, 86_400, 604_800];

const warned = new Set<string>();

/** Examines the durations among the options of `call`. Zero is the same in every unit. */
export function warnOfSeconds(logger: Logger, call: string, options: object): void {
  for (const [name, value] of Object.entries(options)) {
    if (!SUSPECT_MAX.has(name)) continue;
    const option = `${call} ${name}`;
    if (!looksLikeSeconds(value, SUSPECT_MAX.get(option) ?? SUSPECT_MAX.get(name) ?? 0) || warned.has(option)) continue;
    warned.add(option);
    logger.warn(`${name} of ${call} is read as ${value} milliseconds; ${advise(value)}`);
  }
}

/** Returns the milliseconds. Throws if they are a bare number that looks like seconds. */
export function unambiguous(name: (typeof UNAMBIGUOUS)[number], value: Millis | undefined): number | undefined {
  // `{ minutes: 5, milliseconds: 0 }` must not count as zero.
  if (typeof value === "object" && Object.keys(value ?? {}).join() === "milliseconds") return value.milliseconds;
  if (!looksLikeSeconds(value, 999)) return value as number | undefined;
  throw invalid(
    `${name} is ${value} ms, which looks like seconds; ${advise(value)}, or else { milliseconds: ${value} }`,
  );
}

export function isDuration(option: string): boolean {
  return SUSPECT_MAX.has(option) || UNAMBIGUOUS.some((it) => it === option);
}

function looksLikeSeconds(value: unknown, max: number): value is number {
  return typeof value === "number" && value > 0 && (value <= max || COMMON_SECONDS.includes(value));
}

function advise(seconds: number): string {
  return `for ${seconds} seconds, pass ${Math.round(seconds * 1000)}`;
}
