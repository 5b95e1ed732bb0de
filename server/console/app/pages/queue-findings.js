// Why a queue is stuck.

import { mayWrite } from "../access.js";
import { html } from "../html.js";
import { href } from "../route.js";
import { visible } from "../text/bytes.js";
import { counted, duration, quoted } from "../text/format.js";
import { button, named } from "../widgets/basics.js";
import { redrive, resume } from "./queue-actions.js";
import { unfinishedCount } from "./queue-jobs.js";

/** A worker is briefly absent between two jobs. */
const UNATTENDED_MS = 5000;
const BACKLOG_MS = 60_000;

/** @typedef {Finding & {label: string}} QueueFinding */

/** The jobs that count against the queue's limit. @type {(queue: Api<"QueueInfo">) => number} */
const sizeOf = (it) => unfinishedCount(it) + Number(it.done);

/** The worst comes first. @type {(queue: Api<"QueueInfo">) => QueueFinding[]} */
export const queueFindings = (queue) =>
  [fullness(queue), halts(queue), delivery(queue), deaths(queue), pauses(queue), failures(queue), holds(queue)].filter(
    (it) => it !== undefined,
  );

/** @type {(queue: Api<"QueueInfo">, label: string, tone: Tone, title: string, detail: View, fix?: View) => QueueFinding} */
const finding = (queue, label, tone, title, detail, fix) => ({
  id: `${label} ${queue.name}`,
  label,
  tone,
  title: html`${named("queue", queue.name)} ${title}`,
  detail,
  fix,
});

/** @type {(queue: Api<"QueueInfo">, state?: string) => View} */
const showJobs = ({ name }, state) => html`<a class="button" href=${href("queue", { name, state })}>Show jobs</a>`;

/** @type {(queue: Api<"QueueInfo">) => QueueFinding | undefined} */
const fullness = (queue) => {
  const { jobs_max, bytes_max } = queue.settings;
  const isNearBytes = Number(bytes_max) > 0 && Number(queue.bytes) > 0.95 * Number(bytes_max);
  if (sizeOf(queue) < Number(jobs_max) && !isNearBytes) return undefined;
  const detail = html`New jobs are rejected at its limit. Add workers, purge jobs, or raise the limit with <code>conclave queue create</code>.`;
  return finding(queue, "full", "danger", isNearBytes ? "is nearly out of space" : "is full", detail);
};

/** @type {(queue: Api<"QueueInfo">) => QueueFinding | undefined} */
const halts = (queue) => {
  if (queue.halted_groups === "0") return undefined;
  const title = `has ${counted(queue.halted_groups, "halted group")}`;
  const detail = "A dead job blocks the later jobs of its group until you redrive or cancel it.";
  return finding(queue, "halted", "danger", title, detail, showJobs(queue, "dead"));
};

/** @type {(queue: Api<"QueueInfo">, paused?: "yes") => View} */
const showGroups = ({ name }, paused) =>
  html`<a class="button" href=${href("queue", { name, state: "groups", paused })}>Show groups</a>`;

/** It is no warning, since among many tenants one is always paused. @type {(queue: Api<"QueueInfo">) => QueueFinding | undefined} */
const pauses = (queue) => {
  if (queue.paused_groups === "0") return undefined;
  const title = `has ${counted(queue.paused_groups, "paused group")}`;
  const detail = "A paused group starts no job until its pause ends or you resume it. Its jobs count as blocked.";
  return finding(queue, "groups paused", "info", title, detail, showGroups(queue, "yes"));
};

/** For a queue whose ready jobs all wait for a rate. @type {(queue: Api<"QueueInfo">, backlog: string) => QueueFinding} */
const rates = (queue, backlog) => {
  const { ready, rate_limited_groups, policy } = queue;
  // Each group that waits for its rate has one job that counts as ready.
  if (Number(ready) > Number(rate_limited_groups)) {
    const title = `may start only ${counted(policy.rate_max, "job")} per ${duration(policy.rate_period_ms)}`;
    return finding(queue, "rate-limited", "info", title, backlog);
  }
  const title = `has ${counted(rate_limited_groups, "rate-limited group")}`;
  const detail = "The next job of such a group starts as soon as the group's rate allows.";
  return finding(queue, "rate-limited", "info", title, detail, showGroups(queue));
};

/** @type {(queue: Api<"QueueInfo">) => QueueFinding | undefined} */
const holds = (queue) => {
  if (queue.held === "0" || queue.ready !== "0" || queue.claimed !== "0") return undefined;
  const title = `has ${counted(queue.held, "job")} held for a batch`;
  return finding(queue, "held", "info", title, "Each shows its batch's progress.", showJobs(queue));
};

/** Why ready jobs do not run. @type {(queue: Api<"QueueInfo">) => QueueFinding | undefined} */
const delivery = (queue) => {
  const waited = Number(queue.oldest_ready_ms ?? 0);
  const backlog = `${counted(queue.ready, "job")} ready${waited ? `, the oldest for ${duration(waited)}` : ""}.`;
  const { concurrency_max } = queue.policy;
  if (queue.settings.paused) {
    return finding(
      queue,
      "paused",
      "warning",
      "is paused",
      backlog,
      mayWrite("queue", queue.name) && button("Resume", () => resume(queue.name), { about: queue.name }),
    );
  }
  if (queue.at_concurrency_limit) {
    return finding(queue, "at its limit", "info", `may run only ${counted(concurrency_max, "job")} at a time`, backlog);
  }
  if (queue.at_rate_limit) return rates(queue, backlog);
  if (waited > UNATTENDED_MS && queue.claimed === "0" && queue.waiting === "0") {
    const start = html`${backlog} Start one: <code>conclave queue work ${quoted(queue.name.length > 60 ? "NAME" : visible(queue.name))} -- COMMAND</code>`;
    return finding(queue, "no worker", "warning", "has no worker", start);
  }
  if (Number(queue.suspects) > 0 && queue.waiting !== "0") {
    const detail = "These jobs have lost workers, and may be what crashed them. So each worker runs only some at once.";
    const title = `has ${counted(queue.suspects, "suspect")} waiting`;
    return finding(queue, "suspects", "info", title, detail, showJobs(queue));
  }
  if (waited > BACKLOG_MS) {
    return finding(
      queue,
      "behind",
      "warning",
      "has more work than its workers finish",
      `${backlog} Add workers, or look for stuck jobs.`,
      showJobs(queue, "running"),
    );
  }
  // A held job counts as blocked unless it is delayed, so this is a lower bound.
  const inGroups = Number(queue.blocked) - Number(queue.held);
  if (inGroups > 0 && queue.ready === "0" && queue.halted_groups === "0" && queue.paused_groups === "0") {
    const detail = queue.unordered
      ? "A group runs only a limited number of jobs at a time."
      : "A group's jobs run in order, so one that runs or awaits a retry holds up the rest.";
    return finding(
      queue,
      "blocked",
      "info",
      `has ${queue.held === "0" ? "" : "at least "}${counted(inGroups, "job")} waiting for others in their group`,
      detail,
    );
  }
  return undefined;
};

/** @type {(queue: Api<"QueueInfo">) => QueueFinding | undefined} */
const deaths = (queue) => {
  if (queue.dead === "0") return undefined;
  const fix = [
    showJobs(queue, "dead"),
    mayWrite("queue", queue.name) &&
      button("Redrive all", () => redrive(queue), { about: `dead jobs of ${queue.name}` }),
  ];
  return finding(
    queue,
    "dead jobs",
    "warning",
    `has ${counted(queue.dead, "dead job")}`,
    "Dead jobs failed too often or waited too long, and run only if you redrive them.",
    fix,
  );
};

/** @type {(queue: Api<"QueueInfo">) => QueueFinding | undefined} */
const failures = (queue) =>
  queue.retrying === "0"
    ? undefined
    : finding(
        queue,
        "retrying",
        "info",
        `has ${counted(queue.retrying, "job")} awaiting a retry`,
        "Each shows its last error.",
        showJobs(queue, "retrying"),
      );
