// What has happened to a job. It is known for longer than the job itself.

import { html } from "../html.js";
import { count } from "../text/format.js";
import { badge, muted, named, prose, sessionLink } from "../widgets/basics.js";
import { card, table } from "../widgets/layout.js";
import { actionBadge, byCaller, holderOf, idOf, loadEvents, past, timeOf } from "./events.js";
import { gapNotes, gapsOf, isEndUnknown } from "./gaps.js";

/** @import { Event, Events } from "./events.js" */

/** A row of the table. @typedef {{id: string, attempt: View, worker: View, time: View, cause?: View}} Row */

const EVENTS_SHOWN = 100;

/** @type {(job: string) => Promise<Events>} */
export const loadAttempts = async (job) => {
  const list = await loadEvents({ job, limit: EVENTS_SHOWN });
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

/** `info` is absent if the job is gone. @type {(list: Events, info?: Api<"JobInfo">) => View} */
export const attemptsView = (list, info) => {
  const gaps = gapsOf(list, startedMs(list, info), finishedMs(list));
  const rows = list.events.map((it) => eventRow(it, list.now_ms));
  if (info?.status === "CLAIMED") rows.unshift(runningRow(info, list.now_ms));
  if (rows.length + gaps.length === 0) return undefined;
  return card("Attempts", [
    gapNotes(gaps),
    rows.length > 0 && attemptTable(rows),
    list.next !== "0" && html`<p class="caption">Only the last ${EVENTS_SHOWN} events are shown.</p>`,
  ]);
};

/** @type {(rows: Row[]) => View} */
const attemptTable = (rows) => {
  /** @type {import("../widgets/layout.js").Column<Row>[]} */
  const columns = [
    ["Attempt", (it) => it.attempt, "medium"],
    ["Worker", (it) => it.worker, "wide"],
    ["Time", (it) => it.time, "time"],
    ["Error or cause", (it) => it.cause, "text"],
  ];
  return html`<div class="attempts">${table(rows, (it) => it.id, columns)}</div>`;
};

/** The history has an attempt only once it has ended. @type {(info: Api<"JobInfo">, nowMs: string) => Row} */
const runningRow = ({ attempts, session_id, worker, started_ms }, nowMs) => ({
  id: "running",
  attempt: [`${count(attempts)} `, badge("good", "running")],
  worker: sessionLink(session_id, worker),
  time: started_ms !== "0" && ["since ", past(started_ms, nowMs)],
});

/** @type {(event: Event, nowMs: string) => Row} */
const eventRow = (it, nowMs) => ({
  id: idOf(it),
  attempt: [it.attempt > 0 && `${count(it.attempt)} `, outcome(it)],
  worker: it.attempt > 0 && holderOf(it),
  time: timeOf(it, nowMs),
  cause: cause(it),
});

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
