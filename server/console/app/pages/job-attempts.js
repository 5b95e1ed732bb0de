// What has happened to a job. It is known for longer than the job itself.

import { html } from "../html.js";
import { count } from "../text/format.js";
import { badge, muted, named, prose } from "../widgets/basics.js";
import { card, table } from "../widgets/layout.js";
import { actionBadge, byCaller, holderOf, idOf, loadEvents, timeOf } from "./events.js";
import { gapNotes, gapsOf, isEndUnknown } from "./gaps.js";

/** @import { Event, Events } from "./events.js" */

const EVENTS_SHOWN = 100;

/** @type {(job: string) => Promise<Events | undefined>} */
export const loadAttempts = async (job) => {
  const list = await loadEvents({ job, limit: EVENTS_SHOWN });
  if (!list) return undefined;
  const endMs = finishedMs(list);
  /** @type {(event: Event) => boolean} */
  const mayConcern = (it) => it.jobs.length > 0 || (it.count !== "0" && Number(it.time_ms) <= endMs);
  return { ...list, events: list.events.filter(mayConcern) };
};

/** A purge or redrive of several jobs records only the range of their numbers. @type {(event: Event) => boolean} */
export const isCertain = (it) => it.first_job === it.last_job;

/** @type {(list: Events) => number} */
const finishedMs = ({ events }) =>
  Number(events.find((it) => ["done", "cancelled"].includes(it.action))?.time_ms ?? Number.POSITIVE_INFINITY);

/** When the job's events began, or 0 if that is unknown. @type {(list: Events, info?: Api<"JobInfo">) => number} */
const startedMs = ({ events, now_ms }, info) => {
  const first = events.findLast(isCertain);
  if (info) return Math.min(Number(now_ms) - Number(info.age_ms), Number(first?.time_ms ?? now_ms));
  return first?.attempt === 1 || first?.action === "enqueued" ? Number(first.time_ms) : 0;
};

/** `info` is absent if the job is gone. @type {(list: Events | undefined, info?: Api<"JobInfo">) => View} */
export const attemptsView = (list, info) => {
  if (!list) return undefined;
  const gaps = gapsOf(list, startedMs(list, info), finishedMs(list));
  if (list.events.length + gaps.length === 0) return undefined;
  return card("Attempts", [
    gapNotes(gaps),
    list.events.length > 0 && attemptTable(list),
    list.next !== "0" && html`<p class="caption">Only the last ${EVENTS_SHOWN} events are shown.</p>`,
  ]);
};

/** @type {(list: Events) => View} */
const attemptTable = ({ events, now_ms }) =>
  table(events, idOf, [
    ["Attempt", (it) => [it.attempt > 0 && `${count(it.attempt)} `, outcome(it)], "medium"],
    ["Worker", (it) => it.attempt > 0 && holderOf(it), "wide"],
    ["Time", (it) => timeOf(it, now_ms), "time"],
    ["Error or cause", cause, "text"],
  ]);

/** @type {(event: Event) => View} */
const outcome = (it) => (isCertain(it) ? actionBadge(it) : badge("neutral", `perhaps ${it.action}`));

/** @type {(event: Event) => View} */
const cause = (it) => {
  if (isEndUnknown(it)) return "It was running in a backup that was restored. It may have succeeded after the backup.";
  if (it.attempt > 0) return it.detail && prose(it.detail);
  return [
    muted([prose(it.summary), byCaller(it)]),
    !isCertain(it) && html`<div>That may have concerned only other jobs of ${named("queue", it.name)}.</div>`,
  ];
};
