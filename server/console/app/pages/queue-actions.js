// What an operator can do with a queue or a job.

import { mayWrite } from "../access.js";
import { call } from "../api.js";
import { html } from "../html.js";
import { count, counted } from "../text/format.js";
import { button, name } from "../widgets/basics.js";
import { ask, choice, field, integer, Objection } from "../widgets/dialog.js";
import { valueFields, valueOfFields } from "../widgets/value.js";

/** @import { Match } from "./job-search.js" */

/** @type {(job: Match) => boolean} */
export const isUnfinished = (job) => job.status !== "DONE" && !job.cancelled;

/** @type {(job: Match) => boolean} */
export const haltsGroup = (job) => job.halted_by === job.number;

/** For an action that deletes the dead jobs that halt this many groups. @type {(groups: number) => View} */
export const haltWarning = (groups) =>
  groups > 0 &&
  html`<p><strong>This lifts the halt of ${counted(groups, "group")}.</strong> Later jobs that remain will run, although an earlier one never succeeded.</p>`;

/**
 * Returns a function that objects if an action would lift more halts than the user has been warned of.
 * @type {(warnedOf: number) => (groups: number) => void}
 */
export const haltGuard = (warnedOf) => (groups) => {
  if (groups <= warnedOf) return;
  warnedOf = groups;
  throw new Objection([html`<p>A job has died meanwhile.</p>`, haltWarning(groups)], "Delete anyway");
};

/** The outcome of redriving dead jobs. @type {(jobs: number, skipped: number) => string} */
export const requeued = (jobs, skipped) => {
  const rest = skipped > 0 ? ` ${count(skipped)} stayed dead, because another job has the same key.` : "";
  return `Requeued ${counted(jobs, "job")}.${rest}`;
};

/** @type {(queue?: string) => void} */
export const putJob = (queue) =>
  ask({
    title: "Put a job",
    body: [
      // An input would drop the line breaks of an existing name.
      queue === undefined ? field("Queue", "queue") : html`<p>In the queue ${name(queue)}.</p>`,
      valueFields("Body"),
      field("Priority", "priority", { hint: "0; higher runs first", isOptional: true }),
      field("Delay in seconds", "delay", { hint: "0", isOptional: true }),
    ],
    confirm: "Put job",
    async run(entered) {
      const [priority, delay] = [integer("the priority", entered("priority")), integer("the delay", entered("delay"))];
      if (delay < 0n) throw new Error("the delay must not be negative");
      const job = {
        queue: queue ?? entered("queue"),
        body: valueOfFields(entered),
        priority: Number(priority),
        delay_ms: String(delay * 1000n),
      };
      return `Put job ${(await call("queue/put", { jobs: [job] })).numbers[0]}.`;
    },
  });

/** @type {(queue: string) => void} */
export const pause = (queue) =>
  ask({
    title: html`Pause ${name(queue)}?`,
    body: html`<p>Workers get no more jobs until you resume it. Running jobs finish, and new ones are accepted.</p>`,
    confirm: "Pause",
    run: () => call("queue/configure", { queue, settings: { paused: true } }).then(() => `Paused ${queue}.`),
  });

/** @type {(queue: string) => void} */
export const resume = (queue) =>
  ask({
    title: html`Resume ${name(queue)}?`,
    confirm: "Resume",
    run: () => call("queue/configure", { queue, settings: { paused: false } }).then(() => `Resumed ${queue}.`),
  });

/**
 * Repeats a call that handles one batch of jobs, and returns their total.
 * @type {(step: (cursor: {after: string, up_to: string}) => Promise<[number, {after: string, up_to: string}]>, progress: (text: string) => void) => Promise<number>}
 */
const inBatches = async (step, progress) => {
  let [total, cursor] = [0, { after: "0", up_to: "0" }];
  for (;;) {
    const [jobs, { after, up_to }] = await step(cursor);
    [total, cursor] = [total + jobs, { after, up_to }];
    if (after === up_to) return total;
    progress(`${count(total)} so far`);
  }
};

/** One of a queue's counts, as it is now. @type {(queue: string, field: "dead" | "halted_groups") => Promise<number>} */
const loadCount = async (queue, field) => Number((await call("queue/list", { queue })).queues[0]?.[field] ?? 0);

/** @type {(queue: Api<"QueueInfo">) => void} */
export const redrive = ({ name: queue, dead }) =>
  ask({
    title: html`Redrive the dead jobs of ${name(queue)}?`,
    body: html`<p>${counted(dead, "job")} will run again, with all their attempts.</p>`,
    confirm: "Redrive all",
    async run(_, progress) {
      const before = await loadCount(queue, "dead");
      const jobs = await inBatches(
        (cursor) => call("queue/redrive", { queue, ...cursor }).then((it) => [Number(it.redriven), it]),
        progress,
      );
      // The member does not count what it skips. Meanwhile, jobs may have died again, or been deleted.
      return requeued(jobs, jobs < before ? Math.min(before - jobs, await loadCount(queue, "dead")) : 0);
    },
  });

/** The member deletes the jobs before those that hold them back. @type {(queue: Api<"QueueInfo">) => void} */
export const purge = ({ name: queue, halted_groups }) => {
  const checkHalts = haltGuard(Number(halted_groups));
  ask({
    title: html`Purge ${name(queue)}?`,
    body: [
      html`<p>The jobs are deleted for good. Running jobs are not affected.</p>`,
      choice("Delete", "which", [
        ["dead", "Only dead jobs"],
        ["all", "All jobs that are not running"],
      ]),
      haltWarning(Number(halted_groups)),
    ],
    confirm: "Purge",
    isRisky: true,
    async run(entered, progress) {
      checkHalts(await loadCount(queue, "halted_groups"));
      const request = { queue, dead_only: entered("which") === "dead" };
      const jobs = await inBatches(
        (cursor) => call("queue/purge", { ...request, ...cursor }).then((it) => [Number(it.deleted), it]),
        progress,
      );
      return `Deleted ${counted(jobs, "job")}.`;
    },
  });
};

/** @type {(job: Api<"JobInfo">) => View} */
export const jobButtons = (job) => {
  if (!mayWrite("queue", job.job.queue)) return undefined;
  const about = `job ${job.number}`;
  return [
    job.status === "DEAD" && button("Redrive", () => redriveJob(job), { about }),
    ["RETRYING", "DELAYED"].includes(job.status) && button("Run now", () => runNow(job), { about }),
    isUnfinished(job) && button("Cancel", () => cancel(job), { kind: "risky", about }),
  ];
};

/** It asks, since rows move while the list is updated. @type {(job: Api<"JobInfo">) => void} */
const runNow = ({ number, job }) =>
  ask({
    title: html`Run job ${number} of ${name(job.queue)} now?`,
    confirm: "Run now",
    run: () => reschedule(number),
  });

/** @type {(job: Api<"JobInfo">) => void} */
const redriveJob = ({ number, job }) =>
  ask({
    title: html`Redrive job ${number} of ${name(job.queue)}?`,
    body: html`<p>It will run again, with all its attempts.</p>`,
    confirm: "Redrive",
    run: () => reschedule(number),
  });

/** @type {(number: string) => Promise<string>} */
const reschedule = async (number) => {
  const { numbers } = await call("queue/reschedule", { numbers: [number] });
  if (numbers.length === 0) throw new Error("the job is already running or gone, or another job has its key");
  return `Job ${number} is ready to run.`;
};

/** @type {(job: Api<"JobInfo">) => void} */
const cancel = (info) => {
  const { number, job } = info;
  const halts = Number(haltsGroup(info));
  const checkHalts = haltGuard(halts);
  ask({
    title: html`Cancel job ${number} of ${name(job.queue)}?`,
    body: [html`<p>It is deleted for good. If it is running, its worker is told to stop.</p>`, haltWarning(halts)],
    confirm: "Cancel job",
    isRisky: true,
    async run() {
      const open = (await call("queue/show", { number })).jobs.filter(isUnfinished);
      checkHalts(open.filter(haltsGroup).length);
      const isCancelled = open.length > 0 && (await call("queue/cancel", { numbers: [number] })).numbers.length > 0;
      if (!isCancelled) throw new Error("the job has already finished, so nothing was cancelled");
      return `Cancelled job ${number}.`;
    },
  });
};
