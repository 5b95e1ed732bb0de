// What the history does not know: events that were dropped, and what a restore has lost.

import { html } from "../html.js";
import { dateTime } from "../text/format.js";

/** @import { Event, Events } from "./events.js" */
/** @typedef {Api<"HistoryGap">} Gap */

/** Whether a gap has a moment from `sinceMs` to `untilMs`. Its own start is still known. @type {(gap: Gap, sinceMs: number, untilMs?: number) => boolean} */
export const overlaps = (gap, sinceMs, untilMs = sinceMs) =>
  Number(gap.since_ms) < untilMs && Number(gap.until_ms) >= sinceMs;

/** The gaps that concern this interval, as far back as this page of events reaches. @type {(list: Events, sinceMs?: number, untilMs?: number) => Gap[]} */
export const gapsOf = ({ gaps, events, next }, sinceMs = 0, untilMs = Number.POSITIVE_INFINITY) => {
  const oldestMs = next === "0" ? 0 : Number(events.at(-1)?.time_ms ?? 0);
  return gaps.filter((it) => overlaps(it, Math.max(sinceMs, oldestMs), untilMs));
};

/** Such as "up to 3:12". @type {(gap: Gap) => string} */
export const interval = ({ since_ms, until_ms }) =>
  since_ms === "0" ? `up to ${dateTime(until_ms)}` : `from ${dateTime(since_ms)} to ${dateTime(until_ms)}`;

/** Why nothing is known about a time in the gap. @type {(gap: Gap) => string} */
export const reason = ({ cause, since_ms }) => {
  if (cause !== "restore") return "the events of that time were dropped, or precede an upgrade or restore";
  return since_ms === "0"
    ? "a backup was restored, and the history does not say how old it was"
    : "that time lies between a backup and its restore";
};

/** @type {(gaps: Gap[]) => View} */
export const gapNotes = (gaps) =>
  gaps.map(
    (it) =>
      html`<p class="gap ${it.cause === "restore" ? "warning" : "neutral"}">What happened ${interval(it)} may be missing: ${reason(it)}.</p>`,
  );

/** Whether only a restore ended this grant, session or attempt, which may have ended long before. @type {(event: Event) => boolean} */
export const isEndUnknown = ({ subject, time_ms, unknown }) => subject !== "SCHEDULE" && time_ms === unknown?.until_ms;

/** The same, or whether this run may have taken place although the restored cluster skipped it. @type {(event: Event) => boolean} */
export const isOutcomeUnknown = (it) =>
  isEndUnknown(it) || (Boolean(it.unknown) && ["skipped", "missed"].includes(it.action));
