/// <reference lib="esnext.disposable" preserve="true" />

export { type Client, connect, type ScheduleOptions } from "./client.js";
export type { Millis } from "./durations.js";
export type { CampaignOptions, Election, Leader, TransferOptions } from "./election.js";
export type { CallOptions } from "./engine.js";
export {
  ClaimLost,
  ConclaveError,
  JobFailed,
  LockLost,
  type Loss,
  Permanent,
  SessionLost,
  Snooze,
  Unavailable,
  WaitTimeout,
} from "./errors.js";
export type { Grant, WaitOptions } from "./grant.js";
export type { GroupInfo, GroupLimits, GroupRate, GroupsOptions } from "./groups.js";
export type { BatchOutcome, Job, StopReason } from "./job.js";
export type { JobRef } from "./job-ref.js";
export type { JobStatus } from "./job-status.js";
export type { Leadership, Slot } from "./leadership.js";
export type { Lock, LockMode, LockNames, LockOptions } from "./lock.js";
export type { JobOptions, NewJob } from "./new-job.js";
export type { Queue } from "./queue.js";
export type { Ordering, QueueSettings, QueueStats } from "./queue-info.js";
export type { HoldOptions, SafePoint } from "./safe-point.js";
export type { FoundJob, JobFilter, Redriven } from "./search.js";
export type { ConnectOptions, Logger } from "./settings.js";
export type { SlotMember, Slots } from "./slots.js";
export type { Enqueued, PutOptions } from "./submit.js";
export { type Route, router, type SchemaTaskOptions, Task, type TaskOptions } from "./tasks.js";
export { withTraceContext } from "./tracing.js";
export type { Data, Guard } from "./wire.js";
export type { Handler, SeveralQueuesOptions, Worker, WorkOptions } from "./worker.js";
