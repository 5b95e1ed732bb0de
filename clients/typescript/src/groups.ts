// The groups of a queue as its tenants: their pauses, their own limits, and what the cluster tells about them.

import {
  checkOptions,
  rejectUnknown,
  requireBoolean,
  requireCount,
  requireObject,
  requireString,
} from "./arguments.js";
import type { CallOptions, Engine } from "./engine.js";
import { invalid } from "./errors.js";
import { millis } from "./wire.js";

/** How fast the jobs of one group may start. */
export interface GroupRate {
  /** New claims per `ratePeriodMs`, across all workers. */
  rate: number;
  ratePeriodMs: number;
  /** By how many claims any span of time may exceed the rate. */
  burst: number;
}

/**
 * A group's own limits, in place of its queue's `groupRate` and `groupConcurrency`. Zero means that it has no such
 * limit. A period and a burst are kept only together with a rate.
 */
export interface GroupLimits extends GroupRate {
  /** How many of its jobs run at a time. Jobs that were enqueued while `haltOnDead` was set explicitly ignore it. */
  concurrency: number;
}

/** A group's jobs, why they wait, and its own limits. */
export interface GroupInfo extends Readonly<GroupLimits> {
  readonly name: string;
  /** Jobs that are neither claimed nor dead. */
  readonly waiting: number;
  readonly claimed: number;
  readonly dead: number;
  /** The time since its next job was enqueued; `undefined` if it has none, or only unordered ones that are not due. */
  readonly nextAgeMs: number | undefined;
  /** The number of the dead job that halts it, if any. */
  readonly haltedBy: bigint | undefined;
  readonly paused: boolean;
  /** Whether its next job waits only for the group's rate. */
  readonly atRateLimit: boolean;
  /** While it is paused or at its rate, the time until it is served again; `undefined` for a pause without an end. */
  readonly leftMs: number | undefined;
  /** Its own rate, or else its queue's `groupRate`; `undefined` if it has neither. */
  readonly effectiveRate: Readonly<GroupRate> | undefined;
}

export interface GroupsOptions extends CallOptions {
  /** How many groups to return at most, up to 1,000; 50 by default. */
  limit?: number;
  pausedOnly?: boolean;
}

interface WireRate {
  rate_max?: number;
  rate_period_ms?: string | number;
  burst_max?: number;
}

export interface WireGroup extends Record<"name" | "waiting" | "claimed" | "dead" | "halted_by", string> {
  next_age_ms?: string;
  paused: boolean;
  at_rate_limit: boolean;
  left_ms?: string;
  rate?: WireRate;
  concurrency: number;
  effective_rate?: WireRate;
}

const LISTED_MAX = 1000;

/** Throws if the name is empty, since a list would take that for all groups. */
export function checkGroup(group: string): string {
  requireString("the name of a group", group);
  if (group === "") throw invalid("the name of a group must not be empty");
  return group;
}

/** Throws if a limit is unknown or invalid. */
export function encodeLimits(limits: Partial<GroupLimits>): { rate?: WireRate; concurrency?: number } {
  requireObject("the limits", limits);
  const { rate, ratePeriodMs, burst, concurrency, ...unknown } = limits;
  rejectUnknown(unknown);
  for (const [name, value] of Object.entries({ rate, burst, concurrency })) {
    if (value !== undefined) requireCount(name, value);
  }
  const encoded = { rate_max: rate, rate_period_ms: millis(ratePeriodMs), burst_max: burst };
  const changesRate = Object.values(encoded).some((it) => it !== undefined);
  return { rate: changesRate ? encoded : undefined, concurrency };
}

/** The groups with the most waiting jobs, in that order. */
export function largestGroups(engine: Engine, queue: string, options: GroupsOptions): Promise<GroupInfo[]> {
  const { limit = 50, pausedOnly = false, signal, ...unknown } = checkOptions(options);
  rejectUnknown(unknown);
  requireBoolean("pausedOnly", pausedOnly);
  if (!Number.isInteger(limit) || limit < 1 || limit > LISTED_MAX) {
    throw invalid("the limit must be between 1 and 1,000");
  }
  return listGroups(engine, { queue, limit, paused_only: pausedOnly, by_backlog: true }, signal);
}

/** All groups, sorted by name. */
export async function* allGroups(engine: Engine, queue: string, signal?: AbortSignal): AsyncGenerator<GroupInfo> {
  for (let after: string | undefined = ""; after !== undefined; ) {
    const page: GroupInfo[] = await listGroups(engine, { queue, after, limit: LISTED_MAX }, signal);
    yield* page;
    after = page[LISTED_MAX - 1]?.name;
  }
}

export async function listGroups(engine: Engine, request: object, signal?: AbortSignal): Promise<GroupInfo[]> {
  const { groups } = await engine.call<{ groups: WireGroup[] }>("/v1/queue/list_groups", request, signal);
  return groups.map(decodeGroup);
}

export function decodeGroup(group: WireGroup): GroupInfo {
  return {
    name: group.name,
    waiting: Number(group.waiting),
    claimed: Number(group.claimed),
    dead: Number(group.dead),
    nextAgeMs: group.next_age_ms === undefined ? undefined : Number(group.next_age_ms),
    haltedBy: BigInt(group.halted_by) || undefined,
    paused: group.paused,
    atRateLimit: group.at_rate_limit,
    leftMs: group.left_ms === undefined ? undefined : Number(group.left_ms),
    ...decodeRate(group.rate),
    concurrency: group.concurrency,
    effectiveRate: group.effective_rate && decodeRate(group.effective_rate),
  };
}

function decodeRate({ rate_max = 0, rate_period_ms = 0, burst_max = 0 }: WireRate = {}): GroupRate {
  return { rate: rate_max, ratePeriodMs: Number(rate_period_ms), burst: burst_max };
}
