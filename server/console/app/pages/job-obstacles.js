// Why a job does not run: its group's pause or rate, another job of its group, an unfinished batch, or lost workers.

import { ApiError, call } from "../api.js";
import { html } from "../html.js";
import { count, counted, duration } from "../text/format.js";
import { link, name } from "../widgets/basics.js";
import { groupButton, pauseText, rateText } from "./group.js";

/** Each batch costs a call per update. This many cover all that one job can await. */
const BATCHES_MAX = 16;

/** @typedef {Map<string, Api<"ShowBatchResponse"> | undefined>} Batches */

/** The progress of the first batches that these jobs await. @type {(jobs: Api<"JobInfo">[]) => Promise<Batches>} */
export const loadBatches = async (jobs) => {
  const names = [...new Set(jobs.flatMap((it) => it.held_for))].slice(0, BATCHES_MAX);
  const found = await Promise.all(names.map(loadBatch));
  return new Map(names.map((batch, index) => [batch, found[index]]));
};

/** A user may read a queue but not the batches of its jobs. @type {(batch: string) => Promise<Api<"ShowBatchResponse"> | undefined>} */
const loadBatch = (batch) =>
  call("queue/show_batch", { name: batch }).catch((error) => {
    if (error instanceof ApiError && error.status === 403) return undefined;
    throw error;
  });

/** For a job's page. @type {(info: Api<"JobInfo">, batches: Batches) => Finding[]} */
export const obstacles = (info, batches) =>
  [
    groupWait(info),
    inGroup(info),
    ...info.held_for.map((batch) => held(batch, batches.get(batch))),
    suspicion(info),
  ].filter((it) => it !== undefined);

/** The first obstacle, for a job's row. @type {(info: Api<"JobInfo">, batches: Batches) => View} */
export const obstacleSummary = (info, batches) => {
  const [first, ...others] = obstacles(info, batches);
  return first && html`<div class="obstacle">${first.title}${others.length > 0 && `, and ${others.length} more`}</div>`;
};

/** @type {(number: string) => View} */
const jobLink = (number) => link("job", { number }, `job ${number}`);

/** @type {(info: Api<"JobInfo">) => Finding | undefined} */
const groupWait = ({ group_info: group, job }) => {
  if (!group) return undefined;
  const backlog = html`The group ${name(group.name)} has ${counted(group.waiting, "waiting job")}.`;
  if (group.paused) {
    const title = `Its group is paused ${pauseText(group)}`;
    return { id: "paused", tone: "warning", title, detail: backlog, fix: groupButton(job.queue, group) };
  }
  // After a change of the queue's rate, a group briefly keeps the old one.
  const title = `Its group is at its rate${group.effective_rate ? ` of ${rateText(group.effective_rate)}` : ""}`;
  return { tone: "info", title, detail: [backlog, ` The next may start in ${duration(group.left_ms ?? 0)}.`] };
};

/** @type {(info: Api<"JobInfo">) => Finding | undefined} */
const inGroup = ({ number, halted_by, behind, job }) => {
  if (halted_by === number) {
    const detail = "No later job of the group runs. Redrive this job once the cause is fixed, or cancel it to skip it.";
    return { tone: "danger", title: html`Halts the group ${name(job.group, 40)}`, detail };
  }
  if (halted_by !== "0") {
    const detail = html`The group ${name(job.group)} continues when you redrive or cancel that job.`;
    return { tone: "danger", title: html`Halted by dead ${jobLink(halted_by)}`, detail };
  }
  if (behind === "0") return undefined;
  if (behind === number) {
    const detail = "It can start once that worker has confirmed that it has stopped, or after at most 30 seconds.";
    return { tone: "info", title: "Its previous attempt is still stopping", detail };
  }
  // This holds for unordered groups too. The queue's setting may have changed since the job was put.
  const detail = html`It can start once it is next in the group ${name(job.group)}, and the group's concurrency allows.`;
  return { tone: "info", title: html`Behind ${jobLink(behind)}`, detail };
};

/** @type {(info: Api<"JobInfo">) => Finding | undefined} */
const suspicion = ({ suspect, suspect_limit }) => {
  if (!suspect) return undefined;
  const detail = "It has lost a worker, and may be what crashed it. Each further loss halves that number.";
  return { tone: "info", title: `Suspect: at most ${count(suspect_limit)} per worker`, detail };
};

/** @type {(batch: string, progress?: Api<"ShowBatchResponse">) => Finding} */
const held = (batch, progress) => {
  const title = html`Held for the batch ${name(batch, 40)}`;
  if (!progress) return { tone: "info", title, detail: "Its progress needs permission to read the batch." };
  if (progress.finished)
    return { tone: "info", title, detail: "The batch has finished, and is releasing its waiters." };
  const { total, done, cancelled, claimed, waiting, dead, first_dead, stuck, stuck_behind } = progress;
  const hasDead = dead !== "0";
  // A job does not say whether it has `even_if_failed`. If so, it is released once only dead jobs remain.
  const isStuck = stuck !== "0" || (hasDead && claimed === "0" && waiting === "0");
  return {
    tone: isStuck ? "danger" : hasDead ? "warning" : "info",
    title: html`${title}: ${count(BigInt(done) + BigInt(cancelled))} of ${count(total)} finished${hasDead && `, ${count(dead)} dead`}`,
    detail: [
      `${counted(claimed, "job")} running, ${count(waiting)} waiting.`,
      hasDead &&
        html` Unless this job was put with <code>--even-if-failed</code>, the batch holds it until you redrive or cancel its dead jobs, starting with ${jobLink(first_dead)}.`,
      stuck !== "0" &&
        html` The batch's ${jobLink(stuck)} cannot start until you redrive or cancel dead ${jobLink(stuck_behind)}. That holds even a job with <code>--even-if-failed</code>.`,
    ],
  };
};
