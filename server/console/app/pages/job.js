import { call } from "../api.js";
import { html } from "../html.js";
import { now } from "../member.js";
import { count, counted, dateTime, duration } from "../text/format.js";
import { badge, link, name, named, prose, sessionLink } from "../widgets/basics.js";
import { card, empty, facts, findings, header, panel, table } from "../widgets/layout.js";
import { remainderView, valueView } from "../widgets/value.js";
import { attemptsView, isCertain, loadAttempts } from "./job-attempts.js";
import { loadBatches, obstacles } from "./job-obstacles.js";
import { progressCard } from "./job-progress.js";
import { hasBody, isBodyCut, taskOf } from "./job-task.js";
import { hasTimes, timeLine } from "./job-times.js";
import { isUnfinished, jobButtons } from "./queue-actions.js";

/** Each status's tone and label, and what `left_ms` means for it. @type {Record<Api<"JobInfo">["status"], [Tone, string, string]>} */
const STATES = {
  READY: ["info", "ready", ""],
  BLOCKED: ["neutral", "blocked", ""],
  DELAYED: ["neutral", "delayed", "Runs in"],
  RETRYING: ["warning", "retrying", "Next attempt in"],
  CLAIMED: ["good", "running", "Times out in"],
  DEAD: ["danger", "dead", "Deleted in"],
  DONE: ["good", "done", "Kept for"],
  UNKNOWN: ["neutral", "cancelled", "Kept for"],
};

/** @type {(job: Api<"JobInfo">) => View} */
export const jobState = ({ status }) => badge(STATES[status][0], STATES[status][1]);

/**
 * A link to the jobs that share this job's group, batch or key. For a finished job, those are finished ones.
 * @type {(info: Api<"JobInfo">, field: "group" | "batch" | "key") => View}
 */
export const searchLink = (info, field) => {
  const { queue, [field]: value } = info.job;
  const finished = !isUnfinished(info) && field !== "batch" ? "yes" : undefined;
  return value && link("find", { name: queue, [field]: value, finished }, name(value));
};

/** @type {Page<{info?: Api<"JobInfo">, attemptsMax: number, nowMs: number, batches: import("./job-obstacles.js").Batches, attempts: import("./events.js").Events}>} */
export const job = {
  section: "queues",
  title: ({ number }) => `Job ${number ?? ""}`,
  async load({ number = "" }) {
    if (!/^[1-9]\d*$/.test(number)) throw new Error("a job's number is a positive integer");
    const [{ jobs }, attempts] = await Promise.all([call("queue/show", { number }), loadAttempts(number)]);
    const nowMs = now();
    const [batches, attemptsMax] = await Promise.all([loadBatches(jobs), loadAttemptsMax(jobs[0])]);
    return { info: jobs[0], attemptsMax, nowMs, batches, attempts };
  },
  view({ info, attemptsMax, nowMs, batches, attempts }, { number }) {
    const { events } = attempts;
    const queue = info?.job.queue ?? events.find((it) => it.subject === "QUEUE" && isCertain(it))?.name;
    const task = info && taskOf(info.job);
    return [
      header({
        title: task ? [name(task.name, 80), `, job ${number}`] : `Job ${number}`,
        trail: [link("queues", {}, "Queues"), ...(queue ? [named("queue", queue)] : [])],
        actions: info && jobButtons(info),
      }),
      info && findings(obstacles(info, batches)),
      panel(info ? [timeLine(info, nowMs), summary(info, attemptsMax)] : gone(events)),
      info && progressCard(info),
      info && awaitedView(info.job),
      attemptsView(attempts, info),
      info && contents(info),
    ];
  },
};

/** 0 if it is unknown, as for a finished job. @type {(info?: Api<"JobInfo">) => Promise<number>} */
const loadAttemptsMax = async (info) => {
  if (!info || !isUnfinished(info)) return 0;
  if (info.job.attempts_max > 0) return info.job.attempts_max;
  const { queues } = await call("queue/list", { queue: info.job.queue });
  return queues[0]?.settings.attempts_max ?? 0;
};

/** @type {(events: import("./events.js").Event[]) => View} */
const gone = (events) => {
  const advice = html`To keep finished jobs, use <code>--keep-result</code>.`;
  if (events.some(isCertain)) return empty("This job has left its queue", advice);
  const causes = events.some((it) => it.action !== "redriven")
    ? "It may have been purged, as listed below. It may also have succeeded at once, been replaced, or never existed. "
    : "A job leaves no event if it succeeds at once, is replaced, or was purged before 0.1.4. It may also never have existed. ";
  return empty("What became of this job is unknown", ["No queue has it now. ", causes, advice]);
};

/** @type {(info: Api<"JobInfo">, attemptsMax: number) => View} */
const summary = (info, attemptsMax) => {
  const { job, attempts } = info;
  const isRunning = info.status === "CLAIMED";
  // A job may have had more attempts than the limit, for example if that was lowered.
  const limit = attemptsMax > 0 && attempts <= attemptsMax ? ` of ${count(attemptsMax)}` : "";
  return facts([
    ["State", jobState(info)],
    [isRunning ? "Attempt" : "Attempts", count(attempts) + limit],
    ["Worker", isRunning && sessionLink(info.session_id, info.worker)],
    ["Snoozed", info.snoozes > 0 && counted(info.snoozes, "time")],
    ["Replaced", info.replaced && "Runs again with the body below"],
    ["Age", !hasTimes(info) && duration(info.age_ms)],
    [STATES[info.status][2], info.left_ms && duration(info.left_ms)],
    ["Priority", job.priority !== 0 && count(job.priority)],
    ["Group", searchLink(info, "group")],
    ["Batch", searchLink(info, "batch")],
    ["Key", searchLink(info, "key")],
    ["Scheduled for", job.scheduled_ms !== "0" && dateTime(job.scheduled_ms)],
  ]);
};

/** How the batches ended that have released the job. @type {(job: Api<"Job">) => View} */
const awaitedView = ({ awaited }) =>
  awaited.length > 0 &&
  card(
    "Awaited batches",
    table(awaited, (it) => it.batch, [
      ["Batch", (it) => name(it.batch)],
      ["Done", (it) => count(it.done), "number"],
      ["Dead", (it) => count(it.dead), "number"],
      ["Cancelled", (it) => count(it.cancelled), "number"],
    ]),
  );

/** @type {(info: Api<"JobInfo">) => View} */
const contents = (info) => {
  const { job } = info;
  const headers = Object.entries(job.headers).sort();
  return [
    info.error && card("Last error", html`<p class="value" tabindex="0">${prose(info.error)}</p>`),
    info.status === "DONE" &&
      card(
        "Result",
        info.result_dropped
          ? empty("The result was dropped", "It was too large, or has expired.")
          : valueView(info.result, "Result", { indentsJson: true }),
      ),
    hasBody(info) &&
      card(
        "Body",
        isBodyCut(info)
          ? remainderView(job.body, info.body_bytes, "Body")
          : valueView(job.body, "Body", { indentsJson: true }),
      ),
    headers.length > 0 && card("Headers", facts(headers.map(([label, value]) => [name(label), name(value)]))),
  ];
};
