import { call } from "../api.js";
import { html } from "../html.js";
import { count, dateTime, duration } from "../text/format.js";
import { badge, excerpt, link, name, named, prose, sessionLink } from "../widgets/basics.js";
import { card, empty, facts, findings, header, panel, table } from "../widgets/layout.js";
import { valueView } from "../widgets/value.js";
import { attemptsView, isCertain, loadAttempts } from "./job-attempts.js";
import { loadBatches, obstacles } from "./job-obstacles.js";
import { jobButtons } from "./queue-actions.js";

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

/** @type {(job: Api<"JobInfo">) => View} */
export const lastError = ({ error }) => error && html`<span class="error">${excerpt(error)}</span>`;

/** @type {Page<{info?: Api<"JobInfo">, batches: import("./job-obstacles.js").Batches, attempts?: import("./events.js").Events}>} */
export const job = {
  section: "queues",
  title: ({ number }) => `Job ${number ?? ""}`,
  async load({ number = "" }) {
    if (!/^[1-9]\d*$/.test(number)) throw new Error("a job's number is a positive integer");
    const [{ jobs }, attempts] = await Promise.all([call("queue/show", { number }), loadAttempts(number)]);
    return { info: jobs[0], batches: await loadBatches(jobs), attempts };
  },
  view({ info, batches, attempts }, { number }) {
    const events = attempts?.events ?? [];
    const queue = info?.job.queue ?? events.find((it) => it.subject === "QUEUE" && isCertain(it))?.name;
    return [
      header({
        title: `Job ${number}`,
        trail: [link("queues", {}, "Queues"), ...(queue ? [named("queue", queue)] : [])],
        actions: info && jobButtons(info),
      }),
      info ? [findings(obstacles(info, batches)), summary(info)] : panel(gone(events)),
      info && awaitedView(info.job),
      attemptsView(attempts, info),
      info && contents(info),
    ];
  },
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

/** @type {(info: Api<"JobInfo">) => View} */
const summary = (info) => {
  const { job } = info;
  /** @type {(field: "group" | "batch" | "key") => View} */
  const searchLink = (field) => job[field] && link("find", { name: job.queue, [field]: job[field] }, name(job[field]));
  return panel(
    facts([
      ["State", jobState(info)],
      ["Worker", info.status === "CLAIMED" && sessionLink(info.session_id)],
      ["Attempts", count(info.attempts) + (job.attempts_max > 0 ? ` of ${count(job.attempts_max)}` : "")],
      ["Replaced", info.replaced && "Runs again with the body below"],
      ["Age", duration(info.age_ms)],
      [STATES[info.status][2], info.left_ms && duration(info.left_ms)],
      ["Priority", job.priority !== 0 && count(job.priority)],
      ["Group", searchLink("group")],
      ["Batch", searchLink("batch")],
      ["Key", searchLink("key")],
      ["Scheduled for", job.scheduled_ms !== "0" && dateTime(job.scheduled_ms)],
    ]),
  );
};

/** How the batches ended that have released the job. Members before 0.1.4 do not say. @type {(job: Api<"Job">) => View} */
const awaitedView = ({ awaited = [] }) =>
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
  const isFinished = info.status === "DONE" || info.cancelled;
  const headers = Object.entries(job.headers).sort();
  return [
    info.error && card("Last error", html`<p class="value" tabindex="0">${prose(info.error)}</p>`),
    info.status === "DONE" &&
      card(
        "Result",
        info.result_dropped
          ? empty("The result was dropped", "It was too large, or has expired.")
          : valueView(info.result, "Result"),
      ),
    !isFinished && card("Body", valueView(job.body, "Body")),
    headers.length > 0 && card("Headers", facts(headers.map(([label, value]) => [name(label), name(value)]))),
  ];
};
