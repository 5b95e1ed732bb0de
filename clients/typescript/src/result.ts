// Waits for the result of a job in any queue.

import { checkOptions, rejectUnknown } from "./arguments.js";
import { now } from "./clock.js";
import { warnOfSeconds } from "./durations.js";
import type { Engine } from "./engine.js";
import { JobFailed, WaitTimeout } from "./errors.js";
import type { WaitOptions } from "./grant.js";
import { encodeNumber, millis } from "./wire.js";

/** Checked options. A wait without a limit has an infinite `waitMs`. */
interface Wait {
  waitMs: number;
  signal: AbortSignal | undefined;
}

interface WaitResponse {
  outcome: "PENDING" | "DONE" | "DEAD" | "CANCELLED" | "NOT_FOUND";
  result: string;
  result_dropped: boolean;
  error: string;
}

export function checkWait(engine: Engine, options: WaitOptions): Wait {
  const { signal, waitMs, ...unknown } = checkOptions(options);
  rejectUnknown(unknown);
  warnOfSeconds(engine.logger, "result", { waitMs });
  return { waitMs: millis(waitMs) ?? Infinity, signal };
}

export function awaitResult(engine: Engine, number: bigint, { waitMs, signal }: Wait): Promise<Buffer> {
  const encoded = encodeNumber(number);
  return engine.wait(signal, waitMs, "", async (ms, it) => {
    const end = now() + ms;
    const body = (): object => ({
      number: encoded,
      wait_ms: Math.ceil(Math.min(Math.max(end - now(), 0), 45_000)),
    });
    do {
      const job = await engine.transport[ms > 0 ? "wait" : "call"]<WaitResponse>("/v1/queue/wait", body, it);
      if (job.outcome !== "PENDING") return decodeResult(number, job);
    } while (now() < end);
    throw new WaitTimeout(`job ${number} is not finished`, "WAIT_TIMED_OUT");
  });
}

export function notFound(number: bigint, reason = "NOT_FOUND"): JobFailed {
  return new JobFailed(`job ${number} does not exist, or is finished and was put without keepResultMs`, reason);
}

function decodeResult(number: bigint, { outcome, result, result_dropped, error }: WaitResponse): Buffer {
  if (outcome === "DONE" && !result_dropped) return Buffer.from(result, "base64");
  if (outcome === "DONE") throw new JobFailed(`job ${number} is done, but its result was dropped`, "RESULT_DROPPED");
  if (outcome === "DEAD") throw new JobFailed(`job ${number} is dead: ${error}`, outcome);
  if (outcome === "CANCELLED") throw new JobFailed(`job ${number} was cancelled`, outcome);
  throw notFound(number, outcome);
}
