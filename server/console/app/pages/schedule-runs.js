// The runs of a schedule, each with the outcome of its job.

import { html } from "../html.js";
import { dateTime, duration } from "../text/format.js";
import { badge, link, mono, muted, prose } from "../widgets/basics.js";
import { table } from "../widgets/layout.js";
import { actionBadge, byCaller, holderOf, loadEvents, past, unknownPart } from "./events.js";
import { gapsOf, isEndUnknown } from "./gaps.js";

/** @import { Event, Events } from "./events.js" */
/** @typedef {{start: Event, end?: Event}} Run */
/** By the schedule's name, least recently loaded first. @typedef {Map<string, Events>} LastRuns */

/** Each schedule costs a call, so a long list takes turns. */
const RELOADED_PER_POLL = 10;
const EVENTS_PER_SCHEDULE = 16;
const EARLIER_RUNS_SHOWN = 3;
/** A run that is enqueued sooner is on time. */
const LATE_MS = 10_000;

/** @type {(names: string[], previous?: LastRuns) => Promise<LastRuns>} */
export const loadLastRuns = async (names, previous = new Map()) => {
  const known = [...previous].filter(([name]) => names.includes(name));
  const stalest = known.splice(0, RELOADED_PER_POLL).map(([name]) => name);
  const due = [...stalest, ...names.filter((name) => !previous.has(name))];
  const lists = await Promise.all(
    due.map((name) => loadEvents({ subject: "SCHEDULE", name, limit: EVENTS_PER_SCHEDULE })),
  );
  return new Map([...known, ...due.map((name, at) => /** @type {const} */ ([name, lists[at]]))]);
};

/** Newest first. A job that died and was redriven has several ends, and the last one counts. @type {(events: Event[]) => Run[]} */
export const runsOf = (events) =>
  events.filter(isRun).map((start) => {
    const endsIt = (/** @type {Event} */ it) => it.subject === "QUEUE" && it.jobs.includes(start.jobs[0]);
    return { start, end: start.action === "enqueued" ? events.find(endsIt) : undefined };
  });

/** @type {(event: Event) => boolean} */
export const isRun = ({ subject, action }) =>
  subject === "SCHEDULE" && ["enqueued", "skipped", "missed"].includes(action);

/** @type {(run: Run) => View} */
const outcome = ({ start, end }) =>
  end || start.action !== "enqueued" ? actionBadge(end ?? start) : badge("info", "enqueued");

/** For a row of the list. @type {(list?: Events) => View} */
export const lastRuns = (list) => {
  const [last, ...earlier] = runsOf(list?.events ?? []);
  const hasGap = list && gapsOf(list, Number(last?.start.time_ms ?? 0)).length > 0;
  if (!last) return muted(hasGap ? "unknown" : list?.next === "0" ? "none recorded" : "–");
  const before = earlier.slice(0, EARLIER_RUNS_SHOWN).map((run) => [" ", outcome(run)]);
  return html`
    ${dateTime(last.start.time_ms)}
    <div>${outcome(last)}${before.length > 0 && [muted(" after"), before]}</div>
    ${hasGap && html`<div class="muted">Later runs may be missing.</div>`}`;
};

/** @type {(runs: Run[], nowMs: string) => View} */
export const runTable = (runs, nowMs) =>
  table(runs, ({ start }) => start.number, [
    ["Time", ({ start }) => past(start.time_ms, nowMs), "time"],
    ["Outcome", outcome, "short"],
    ["Job", ({ start: { jobs } }) => jobs[0] && link("job", { number: jobs[0] }, mono(jobs[0])), "short"],
    ["Worker", ({ end }) => end?.holder && holderOf(end), "medium"],
    ["Details", details, "text"],
  ]);

/** @type {(run: Run) => View} */
const details = ({ start, end }) => [
  timing(start),
  start.unknown &&
    html`<div>${start.action === "enqueued" ? "It may also" : "It may"} have run before a restore.</div>`,
  end && isEndUnknown(end)
    ? "Its job was running in a backup that was restored, and may have succeeded after the backup."
    : (end ?? start).detail && prose((end ?? start).detail),
  unknownPart(end?.unknown ? end : start),
];

/** Says when a run was due, unless that is when it was enqueued. @type {(start: Event) => View} */
const timing = (it) => {
  if (it.since_ms === "0") return html`<div class="muted">Run on demand${byCaller(it)}</div>`;
  const [due, lateMs] = [dateTime(it.since_ms), Number(it.time_ms) - Number(it.since_ms)];
  if (it.action === "missed") return html`<div>All runs that were due from ${due} on, except the latest.</div>`;
  if (it.action === "skipped") return html`<div>Due at ${due}.</div>`;
  return (lateMs >= LATE_MS || it.unknown) && html`<div>Due at ${due}, and enqueued ${duration(lateMs)} late.</div>`;
};
