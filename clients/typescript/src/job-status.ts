// What the cluster tells about a job.

import { decodeGroup, type GroupInfo, type WireGroup } from "./groups.js";
import { decodeProgress } from "./progress.js";
import { decodeDate, tooOld } from "./wire.js";

/** What has become of a job. */
export interface JobStatus {
  readonly number: bigint;
  /** A job is `DONE` or `CANCELLED` only while it is kept, for its result or its key. */
  readonly status: "READY" | "DELAYED" | "BLOCKED" | "RETRYING" | "CLAIMED" | "DEAD" | "DONE" | "CANCELLED" | "UNKNOWN";
  /** How often it was claimed. */
  readonly attempts: number;
  /** How often it was snoozed with a delay, since it was enqueued, redriven or replaced. */
  readonly snoozes: number;
  /** The error of the last failed attempt. Empty if it has none, like `group` and `key`. */
  readonly error: string;
  readonly group: string;
  readonly key: string;
  /** The JSON value that a worker has last saved, or `undefined`. A job that is done or cancelled has none. */
  readonly progress: unknown;
  /** By the cluster's clock, like the next two. */
  readonly enqueuedAt: Date | undefined;
  /** When its latest attempt began. */
  readonly startedAt: Date | undefined;
  /** When it became done, cancelled or dead. */
  readonly finishedAt: Date | undefined;
  /** The group of a waiting job, while that is paused or at its rate. */
  readonly groupInfo: GroupInfo | undefined;
}

export interface JobInfo extends Pick<JobStatus, "status" | "attempts" | "error"> {
  number: string;
  cancelled: boolean;
  left_ms?: string;
  body_bytes: string;
  job: Record<"queue" | "body" | "group" | "batch" | "key", string> & { headers: Record<string, string> };
  progress: string;
  snoozes: number;
  enqueued_ms: string;
  started_ms: string;
  finished_ms: string;
  group_info?: WireGroup;
}

export function decodeStatus(info: JobInfo): JobStatus {
  if (info.enqueued_ms === undefined) throw tooOld("the status of a job is incomplete");
  return {
    number: BigInt(info.number),
    status: info.cancelled ? "CANCELLED" : info.status,
    attempts: info.attempts,
    snoozes: info.snoozes,
    error: info.error,
    group: info.job.group,
    key: info.job.key,
    progress: decodeProgress(info.progress),
    enqueuedAt: decodeDate(info.enqueued_ms),
    startedAt: decodeDate(info.started_ms),
    finishedAt: decodeDate(info.finished_ms),
    groupInfo: info.group_info && decodeGroup(info.group_info),
  };
}
