// Other clients count in seconds, and `atLeastMs: 300` is valid, but holds a lock for almost no time.
// So a duration that is more plausible in seconds is logged, once per process and option. It is used as given.
// The same goes for a delay that looks like `Date.now()`.

import type { Logger } from "./settings.js";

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
    atLeastMs: 999,
    attemptTimeoutMs: 999,
    durationMs: 999,
    everyMs: 999,
    "extend timeoutMs": 999,
    heartbeatTimeoutMs: 999,
    keepDeadMs: 999,
    keepKeyMs: 999,
    keepMs: 999,
    keepResultMs: 999,
    lockDelayMs: 999,
    maxBackoffMs: 999,
    maxWaitingMs: 999,
    preemptAfterMs: 999,
    ttlMs: 999,
    withinMs: 999,
  }),
);
// An hour, a day and a week.
const COMMON_SECONDS = [3600, 86_400, 604_800];

const warned = new Set<string>();

/** Examines the durations among the options of `call`. Zero is the same in every unit. */
export function warnOfSeconds(logger: Logger, call: string, options: object): void {
  for (const [name, value] of Object.entries(options)) {
    if (typeof value !== "number" || !(value > 0) || !SUSPECT_MAX.has(name)) continue;
    const option = `${call} ${name}`;
    const max = SUSPECT_MAX.get(option) ?? SUSPECT_MAX.get(name) ?? 0;
    // From 2017 to 2065, whatever a test has done to the clock.
    const isDate = name === "delayMs" && value > 1.5e12 && value < 3e12;
    if (!(isDate || value <= max || COMMON_SECONDS.includes(value)) || warned.has(option)) continue;
    warned.add(option);
    const advice = isDate ? "it is not a Unix time" : `for ${value} seconds, pass ${Math.round(value * 1000)}`;
    logger.warn(`${name} of ${call} is read as ${value} milliseconds; ${advice}`);
  }
}

export function isDuration(option: string): boolean {
  return SUSPECT_MAX.has(option);
}
