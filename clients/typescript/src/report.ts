// Turns the end of a handler into the report of its job.

import { types } from "node:util";
import { rejectLosses } from "./changes.js";
import { warnOfSeconds } from "./durations.js";
import { ClaimLost, describe, GivenBack, Permanent, SessionLost, Snooze, safely, UnknownName } from "./errors.js";
import { describeFailure } from "./failure.js";
import type { ClaimedJob } from "./job.js";
import { stringifyJson } from "./json.js";
import type { Logger } from "./settings.js";
import { type Data, isData } from "./wire.js";

// A job with an unknown task waits at least this long, so that its attempts outlast a rolling deployment.
const UNKNOWN_NAME_DELAY = 60_000;
// After later attempts the default backoff is longer, since it starts at a second and doubles.
const UNKNOWN_NAME_ATTEMPT_MAX = 6;
// The cluster's range for the pause of a group. It also holds if only the job can be snoozed.
const GROUP_SNOOZE_MIN = 1000;
const GROUP_SNOOZE_MAX = 86_400_000;

export type Outcome = { value: unknown } | { error: unknown };

/**
 * Never rejects. If the cluster refuses the report, the session is abandoned, since only that frees the job.
 * `overdue` is aborted when a stop times out, which may happen while the handler's own completion is in flight.
 */
export async function report(job: ClaimedJob, outcome: Outcome, overdue: AbortSignal, logger: Logger): Promise<void> {
  try {
    if (job.isReporting && (await job.isReported())) {
      const hasFailed = "error" in outcome && !(outcome.error instanceof GivenBack);
      if (hasFailed) logger.warn(`the handler of ${job} failed after its completion`, outcome.error);
    } else if (job.isCancelled) {
      logger.warn(describe(job.signal.reason));
      // Even a handler that returned may have skipped work, since it saw the signal.
      if (overdue.aborted) await job.snooze(0);
      else job.session.confirmStop(job.claim);
    } else if ("error" in outcome) await fail(job, outcome.error, logger);
    else await succeed(job, outcome.value, logger);
  } catch (error) {
    logger.warn(`the outcome of ${job} was discarded: ${describe(error)}`);
    if (!isLost(error)) job.session.abandon(error);
  }
}

function isLost(error: unknown): boolean {
  return error instanceof ClaimLost || error instanceof SessionLost;
}

function fail(job: ClaimedJob, error: unknown, logger: Logger): Promise<void> {
  const snooze = error instanceof Snooze ? safely(() => checkSnooze(error, logger)) : undefined;
  if (snooze) return snooze.group ? job.snoozeGroup(snooze.delayMs) : job.snooze(snooze.delayMs);
  logger.warn(`${job} ${error instanceof Permanent ? "is dead" : "failed"}`, error);
  const isDelayed = error instanceof UnknownName && job.attempt <= UNKNOWN_NAME_ATTEMPT_MAX;
  return job.fail(describeFailure(error), error instanceof Permanent, isDelayed ? UNKNOWN_NAME_DELAY : undefined);
}

/** The snooze to send, unless its delay is invalid. */
function checkSnooze(snooze: Snooze, logger: Logger): { delayMs: number; group: boolean } | undefined {
  // A subclass may use this name for something else.
  const group = snooze.group === true;
  const delayMs = Math.ceil(inRange(snooze.delayMs, group));
  if (!Number.isSafeInteger(delayMs)) return undefined;
  warnOfSeconds(logger, "Snooze", { delayMs: Math.ceil(snooze.delayMs) });
  return { delayMs, group };
}

/** For a single job, a time that has passed gives 1 ms, since zero would not be counted. */
function inRange(delayMs: number, group: boolean): number {
  if (group) return Math.min(Math.max(delayMs, GROUP_SNOOZE_MIN), GROUP_SNOOZE_MAX);
  return delayMs < 0 ? 1 : delayMs;
}

function encodeResult(value: unknown): Data {
  if (isData(value)) return value;
  if (types.isArrayBuffer(value)) return new Uint8Array(value);
  const text = stringifyJson(value);
  rejectLosses(value, "result");
  return text;
}

async function succeed(job: ClaimedJob, value: unknown, logger: Logger): Promise<void> {
  let result: Data | undefined;
  try {
    result = encodeResult(value);
  } catch (error) {
    // Many handlers return something only by accident, as `(job) => fetch(url)` does.
    job.session.warnOnce(`a result in ${JSON.stringify(job.queue)} was dropped, since JSON cannot carry it`, error);
  }
  try {
    await job.succeed(result);
  } catch (error) {
    if (isLost(error)) throw error;
    await fail(job, error, logger);
  }
}
