// Waits for the end of a job, whose queue the caller has checked.

import { checkOptions, rejectUnknown } from "./arguments.js";
import { now } from "./clock.js";
import { warnOfSeconds } from "./durations.js";
import type { Engine } from "./engine.js";
import { JobFailed, WaitTimeout } from "./errors.js";
import type { WaitOptions } from "./grant.js";
import { millis } from "./wire.js";

/** Checked options. A wait without a limit has an infinite `waitMs`. */
interface Wait {
  waitMs: number;
  signal: AbortSignal | undefined;
}

export interface Done {
  result: string;
  result_dropped: boolean;
  result_not_kept?: boolean;
}

interface WaitResponse extends Done {
  outcome: "PENDING" | "DONE" | "DEAD" | "CANCELLED" | "NOT_FOUND";
  error: string;
}

export function checkWait(engine: Engine, options: WaitOptions): Wait {
  const { signal, waitMs, ...unknown } = checkOptions(options);
  rejectUnknown(unknown);
  warnOfSeconds(engine.logger, "result", { waitMs });
  return { waitMs: millis(waitMs) ?? Infinity, signal };
}

/** Returns how a job was done. Throws if it has ended in another way. */
export function awaitDone(engine: Engine, number: bigint, { waitMs, signal }: Wait): Promise<Done> {
  return engine.wait(signal, waitMs, "", async (ms, it) => {
    const end = now() + ms;
    const body = (): object => ({
      number: String(number),
      wait_ms: Math.ceil(Math.min(Math.max(end - now(), 0), 45_000)),
    });
    do {
      const job = await engine.transport[ms > 0 ? "wait" : "call"]<WaitResponse>("/v1/queue/wait", body, it);
      if (job.outcome === "DONE") return job;
      if (job.outcome !== "PENDING") throw failure(number, job);
    } while (now() < end);
    throw new WaitTimeout(`job ${number} is not finished`, "WAIT_TIMED_OUT");
  });
}

export function decodeResult(number: bigint, { result, result_dropped, result_not_kept }: Done): Buffer {
  if (!result_dropped && !result_not_kept) return Buffer.from(result, "base64");
  const why = result_dropped ? "dropped" : "not kept; put it with keepResultMs, or call wait() if you need no result";
  throw new JobFailed(`job ${number} is done, but its result was ${why}`, "RESULT_DROPPED");
}

export function notFound(number: bigint): JobFailed {
  const message = `job ${number} does not exist in this queue, or is finished and was put without keepResultMs`;
  return new JobFailed(message, "NOT_FOUND");
}

function failure(number: bigint, { outcome, error }: WaitResponse): JobFailed {
  if (outcome === "DEAD") return new JobFailed(`job ${number} is dead: ${error}`, outcome);
  return outcome === "CANCELLED" ? new JobFailed(`job ${number} was cancelled`, outcome) : notFound(number);
}
