// When a job was enqueued, started and finished.

import { html } from "../html.js";
import { dateTime, duration, exactDuration, shortTime } from "../text/format.js";
import { isUnfinished } from "./queue-actions.js";

/** In Unix milliseconds; 0: not yet, or unknown. @type {(info: Api<"JobInfo">) => {enqueued: number, started: number, finished: number}} */
const timesOf = ({ enqueued_ms, started_ms, finished_ms }) => ({
  enqueued: Number(enqueued_ms),
  started: Number(started_ms),
  finished: Number(finished_ms),
});

/** False if the job started or ended before apply version 10, which would look as if it had not. @type {(info: Api<"JobInfo">) => boolean} */
export const hasTimes = (info) => {
  const { enqueued, started, finished } = timesOf(info);
  const hasEnded = info.status === "DEAD" || !isUnfinished(info);
  return enqueued > 0 && (started > 0 || info.attempts === 0) && (finished > 0 || !hasEnded);
};

/** One unit, and at least a second, for an interval that is still changing. @type {(millis: string | number) => string} */
const roughly = (millis) =>
  duration(Math.max(1000, Number(millis)))
    .split(" ", 2)
    .join(" ");

/** The time that matters in the job's state, for its row. @type {(info: Api<"JobInfo">, nowMs: number) => string} */
export const timeSummary = (info, nowMs) => {
  const { status, left_ms } = info;
  const { started, finished } = timesOf(info);
  if (status === "CLAIMED" && started) return `running for ${roughly(nowMs - started)}`;
  if (status === "RETRYING" && left_ms) return `retry in ${roughly(left_ms)}`;
  if (status === "DELAYED" && left_ms) return `runs in ${roughly(left_ms)}`;
  if (!finished) return `enqueued ${roughly(info.age_ms)} ago`;
  if (status === "DEAD") return `died ${roughly(nowMs - finished)} ago`;
  const at = shortTime(finished, nowMs);
  if (status === "DONE" && started) return `took ${exactDuration(finished - started)}, at ${at}`;
  return `${info.cancelled ? "cancelled" : "done"} at ${at}`;
};

/** The job's times on a line, with the intervals between them. @type {(info: Api<"JobInfo">, nowMs: number) => View} */
export const timeLine = (info, nowMs) => {
  if (!hasTimes(info)) return undefined;
  const { enqueued, started, finished } = timesOf(info);
  const end = info.status === "DEAD" ? "Died" : info.cancelled ? "Cancelled" : "Finished";
  return html`
    <ol class="job-times" aria-label="Times">
      ${stop("Enqueued", enqueued, beforeStart(info, nowMs))}
      ${stop(started && hasRunAgain(info) ? "Last started" : "Started", started, started > 0 && afterStart(info, nowMs))}
      ${stop(end, finished)}
    </ol>`;
};

/** @type {(label: string, unixMillis: number, interval?: View) => View} */
const stop = (label, unixMillis, interval) => html`
  <li class=${unixMillis ? "info" : "neutral pending"}>
    <strong>${label}</strong>
    <div class="muted">${unixMillis > 0 && dateTime(String(unixMillis))}</div>
    <div class="interval">${interval && html`<span>${interval}</span>`}</div>
  </li>`;

/** Of a job that has started. Only the start of its latest run is stored. @type {(info: Api<"JobInfo">) => boolean} */
const hasRunAgain = ({ attempts, snoozes }) => attempts !== 1 || snoozes > 0;

/** @type {(info: Api<"JobInfo">, nowMs: number) => View} */
const beforeStart = (info, nowMs) => {
  const { enqueued, started, finished } = timesOf(info);
  if (!started && !finished) return `waiting for ${roughly(nowMs - enqueued)}`;
  const millis = (started || finished) - enqueued;
  if (millis < 0) return undefined;
  return started && hasRunAgain(info) ? `${exactDuration(millis)} later` : `waited ${exactDuration(millis)}`;
};

/** A dead or cancelled job may have waited again after its last run. @type {(info: Api<"JobInfo">, nowMs: number) => View} */
const afterStart = (info, nowMs) => {
  const { started, finished } = timesOf(info);
  if (info.status === "CLAIMED") return timeSummary(info, nowMs);
  if (!finished) return undefined;
  const interval = exactDuration(finished - started);
  return info.status === "DONE" ? `ran ${interval}` : `${interval} later`;
};
