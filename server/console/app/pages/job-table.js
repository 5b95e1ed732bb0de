// The table of jobs that a queue's page and a search share.

import { html } from "../html.js";
import { count, counted } from "../text/format.js";
import { excerpt, link, mono, sessionLink } from "../widgets/basics.js";
import { table } from "../widgets/layout.js";
import { jobState, searchLink } from "./job.js";
import { obstacleSummary } from "./job-obstacles.js";
import { progressSummary } from "./job-progress.js";
import { taskSummary } from "./job-task.js";
import { timeSummary } from "./job-times.js";
import { isUnfinished, jobButtons } from "./queue-actions.js";

/** @import { Batches } from "./job-obstacles.js" */
/** @typedef {import("../widgets/layout.js").Column<Api<"JobInfo">>} Column */

/**
 * `nowMs` is when the jobs were loaded. Columns that no job of the table can fill are left out.
 * @type {(jobs: Api<"JobInfo">[], nowMs: number, options?: {batches?: Batches, hasButtons?: boolean}) => View}
 */
export const jobTable = (jobs, nowMs, { batches = new Map(), hasButtons = false } = {}) => {
  const hasUnfinished = jobs.some(isUnfinished);
  /** @type {(Column | false)[]} */
  const all = [
    ["Job", (it) => [link("job", { number: it.number }, mono(it.number)), " ", jobState(it)], "medium"],
    ["Task", taskSummary],
    jobs.some((it) => it.job.group) && ["Group", (it) => searchLink(it, "group"), "short"],
    (hasUnfinished || jobs.some((it) => it.snoozes)) && ["Details", (it) => details(it, batches)],
    ["Attempts", (it) => count(it.attempts), "number"],
    ["Time", (it) => timeSummary(it, nowMs), "time"],
    hasButtons && hasUnfinished && ["Actions", jobButtons, "buttons"],
  ];
  const columns = all.filter((it) => it !== false);
  return html`<div class="jobs">${table(jobs, (it) => it.number, columns)}</div>`;
};

/** @type {(info: Api<"JobInfo">, batches: Batches) => View} */
const details = (info, batches) => {
  const { status, session_id, worker, error, snoozes } = info;
  if (status === "CLAIMED")
    return [progressSummary(info), html`<div class="one-line">${sessionLink(session_id, worker)}</div>`];
  return [
    progressSummary(info),
    obstacleSummary(info, batches),
    error && html`<div class="error">${excerpt(error)}</div>`,
    snoozes > 0 && html`<div class="muted">snoozed ${counted(snoozes, "time")}</div>`,
  ];
};
