// The settings and the statistics of a queue.

import { rejectUnknown, requireBoolean, requireCount, requireObject } from "./arguments.js";
import { millis } from "./wire.js";

/** How the groups of a queue are run. All but `fair` apply to jobs that are enqueued from then on. */
export interface Ordering {
  /**
   * A dead job blocks its group and keeps its key until it is redriven, replaced or cancelled. Not with
   * `unordered`, a `groupConcurrency` above 1, or a limit on how long jobs wait or stay dead. Until it is set, it is
   * on unless the queue has one of those, `fair` or a `groupRate`.
   */
  haltOnDead?: boolean;
  /** How many jobs of a group run at a time; at first, one. */
  groupConcurrency?: number;
  /** Within a priority, groups take turns. */
  fair?: boolean;
  /**
   * Groups serve only `fair` and `groupConcurrency`: a delayed or retrying job blocks nothing, and
   * priorities apply within a group. A group's older, ordered jobs go before its unordered ones only while they
   * are ready.
   */
  unordered?: boolean;
}

/** A queue's effective settings. Defaults are filled in, and zero means that there is no such limit. */
export interface QueueSettings extends Required<Ordering> {
  /** After this many, a job is dead. */
  attempts: number;
  /** The wait after a job's first failure. It doubles after each further one. */
  backoffMs: number;
  maxBackoffMs: number;
  /** Each backoff is shortened by up to this percentage. */
  jitterPercent: number;
  /** Further puts fail with `QUEUE_FULL`, as they do beyond `maxBytes`. */
  maxJobs: number;
  maxBytes: number;
  /** A job that still waits after this time is dead. Applies to jobs that are enqueued from then on. */
  maxWaitingMs: number;
  /** A dead job is deleted after this time; zero means never. Applies to jobs that die from then on. */
  keepDeadMs: number;
  /** Workers get no jobs. */
  paused: boolean;
  attemptTimeoutMs: number;
  /** How long a finished job and its result are kept; zero means not at all. */
  keepResultMs: number;
  /** Claims at a time, across all workers. */
  concurrency: number;
  /** New claims per `ratePeriodMs`, across all workers. If it is set without that period, it is per second. */
  rate: number;
  ratePeriodMs: number;
  /** By how many claims any span of time may exceed the rate. */
  burst: number;
  /** Like `rate`, for each group that has none of its own. A change also applies to jobs that already wait. */
  groupRate: number;
  groupRatePeriodMs: number;
  groupBurst: number;
}

/** The numbers of a queue's jobs in each state. */
export interface QueueStats {
  /** Includes jobs that wait only for a limit of the queue, or for the rate of their group. */
  readonly ready: number;
  readonly delayed: number;
  /** Due, but behind others in their group, in a paused group, or held for a batch. */
  readonly blocked: number;
  readonly claimed: number;
  readonly retrying: number;
  readonly dead: number;
  /** Jobs that wait for a batch. They also count as blocked or delayed. */
  readonly held: number;
  /** Claims that have ended, but keep their place in a group or under `concurrency` until their handlers return. */
  readonly stopping: number;
  /** Groups that a dead job blocks. */
  readonly haltedGroups: number;
  readonly pausedGroups: number;
  /** Groups whose next job waits only for their rate. */
  readonly rateLimitedGroups: number;
}

type Part = "settings" | "policy" | "ordering" | "group_rate";
type WireSettings = { [part in Part]?: Record<string, unknown> } & { unordered?: boolean };
export type QueueInfo = WireSettings & Record<string, unknown>;

const FIELDS: Record<Exclude<keyof QueueSettings, "unordered">, [Part, string, "count" | "ms" | "flag"]> = {
  attempts: ["settings", "attempts_max", "count"],
  backoffMs: ["settings", "backoff_ms", "ms"],
  maxBackoffMs: ["policy", "backoff_ms_max", "ms"],
  jitterPercent: ["policy", "jitter_percent", "count"],
  maxJobs: ["settings", "jobs_max", "count"],
  maxBytes: ["settings", "bytes_max", "count"],
  maxWaitingMs: ["settings", "waiting_ms_max", "ms"],
  keepDeadMs: ["settings", "dead_ms_max", "ms"],
  paused: ["settings", "paused", "flag"],
  attemptTimeoutMs: ["policy", "attempt_timeout_ms", "ms"],
  keepResultMs: ["policy", "result_kept_ms", "ms"],
  concurrency: ["policy", "concurrency_max", "count"],
  rate: ["policy", "rate_max", "count"],
  ratePeriodMs: ["policy", "rate_period_ms", "ms"],
  burst: ["policy", "burst_max", "count"],
  groupRate: ["group_rate", "rate_max", "count"],
  groupRatePeriodMs: ["group_rate", "rate_period_ms", "ms"],
  groupBurst: ["group_rate", "burst_max", "count"],
  haltOnDead: ["ordering", "halt_on_dead", "flag"],
  groupConcurrency: ["ordering", "group_concurrency", "count"],
  fair: ["ordering", "fair", "flag"],
};

/** Throws if a setting is unknown or invalid. */
export function encodeSettings(settings: Partial<QueueSettings>): WireSettings {
  requireObject("the settings", settings);
  const { unordered, ...others }: Record<string, unknown> = settings;
  requireBoolean("unordered", unordered ?? false);
  const encoded: WireSettings = { unordered: settings.unordered ?? undefined };
  for (const [name, [part, field, type]] of Object.entries(FIELDS)) {
    const value = others[name];
    delete others[name];
    if (value === undefined) continue;
    if (type === "flag") requireBoolean(name, value ?? false);
    if (type === "count") requireCount(name, value);
    encoded[part] = { ...encoded[part], [field]: type === "ms" ? millis(value as number) : value };
  }
  rejectUnknown(others);
  return encoded;
}

export function decodeSettings(info: QueueInfo): QueueSettings {
  const entries = Object.entries(FIELDS).map(([name, [part, field, type]]) => {
    const value = info[part]?.[field] ?? 0;
    return [name, type === "flag" ? Boolean(value) : Number(value)];
  });
  return { ...Object.fromEntries(entries), unordered: info.unordered ?? false };
}

export function decodeStats(info: QueueInfo = {}): QueueStats {
  const count = (name: string): number => Number(info[name] ?? 0);
  return {
    ready: count("ready"),
    delayed: count("delayed"),
    blocked: count("blocked"),
    claimed: count("claimed"),
    retrying: count("retrying"),
    dead: count("dead"),
    held: count("held"),
    stopping: count("stopping"),
    haltedGroups: count("halted_groups"),
    pausedGroups: count("paused_groups"),
    rateLimitedGroups: count("rate_limited_groups"),
  };
}
