import { mayWrite } from "../access.js";
import { call } from "../api.js";
import { html, nothing } from "../html.js";
import { now } from "../member.js";
import { changed, href } from "../route.js";
import { count, counted, duration, quoted, rounded, size } from "../text/format.js";
import { button, link, name } from "../widgets/basics.js";
import { chart } from "../widgets/chart.js";
import { card, columns, empty, facts, findings, header, pager, panel } from "../widgets/layout.js";
import { findForm } from "./find.js";
import { rateText } from "./group.js";
import { loadBatches } from "./job-obstacles.js";
import { jobTable } from "./job-table.js";
import { pause, purge, putJob } from "./queue-actions.js";
import { changesView, loadChanges } from "./queue-changes.js";
import { queueFindings } from "./queue-findings.js";
import { GroupList, groupsView } from "./queue-groups.js";
import { loadFinished, loadJobs, loadUnfinished, STATES, unfinishedCount } from "./queue-jobs.js";
import { follow, remember, samplesOf } from "./queue-samples.js";
import { orderingText } from "./queues.js";

/** @typedef {import("./job-obstacles.js").Batches} Batches */
/** @typedef {import("./queue-jobs.js").JobList} JobList */

/** What the tabs without pages say if there are more jobs. @type {Record<string, string | undefined>} */
const OMISSIONS = {
  ready: "These run next. The first tab also lists the rest.",
  unfinished: "Some unfinished jobs are not listed here. Use the other tabs, or search for a group.",
};

/** @type {Page<{info?: Api<"QueueInfo">, state: string, list: JobList, groups?: GroupList, nowMs: number, batches: Batches, changes: import("./events.js").Events}>} */
export const queue = {
  section: "queues",
  title: (params) => params.name ?? "Queue",
  async load(params, previous) {
    const { name: queue, after } = params;
    if (!queue) throw new Error("the URL names no queue");
    const [{ queues }, changes] = await Promise.all([
      call("queue/list", { queue, with_idle: true }),
      loadChanges(queue),
    ]);
    remember(queues);
    follow(queue);
    const [info] = queues;
    const state = params.state ?? (info && info.done !== "0" ? "unfinished" : "all");
    const groups = state === "groups" ? (previous?.groups ?? new GroupList(params)) : undefined;
    const list = await loadTab(queue, info, state, after);
    return { info, state, list, groups, nowMs: now(), changes, batches: await loadBatches(list.jobs) };
  },
  view({ info, state, list, groups, nowMs, batches, changes }, { name: id = "" }) {
    const controls = info && [
      info.settings.paused ? undefined : button("Pause", () => pause(id)),
      button("Purge", () => purge(info), { kind: "risky" }),
    ];
    const heading = header({
      title: name(id),
      trail: [link("queues", {}, "Queues")],
      actions: mayWrite("queue", id) && [controls, button("Put job", () => putJob(id), { kind: "primary" })],
    });
    if (!info)
      return [
        heading,
        panel(empty("This queue has no jobs", "To put one:", `conclave queue put ${quoted(id)} hello`)),
        changesView(id, changes),
      ];
    const after = list.cursor ?? list.jobs.at(-1)?.number;
    const next = list.more && !OMISSIONS[state] ? changed({ state, after }) : undefined;
    return [
      heading,
      findings(queueFindings(info)),
      !groups && [charts(id), panel(findForm({ name: id, finished: state === "finished" ? "yes" : undefined }))],
      panel([tabs(info, state), groups ? groupsView(groups) : jobList(list, state, nowMs, batches)]),
      pager(next),
      changesView(id, changes),
      card("Settings", settings(info)),
    ];
  },
};

/** @type {(queue: string, info: Api<"QueueInfo"> | undefined, state: string, after?: string) => Promise<JobList>} */
const loadTab = async (queue, info, state, after) => {
  if (state === "groups") return { jobs: [], more: false };
  if (state === "finished") return loadFinished(queue, after);
  return state === "unfinished" && info ? loadUnfinished(info) : loadJobs(queue, state, after);
};

/** @type {(id: string) => View} */
const charts = (id) => {
  const samples = samplesOf(id);
  const depth = chart(
    [
      { label: "Ready", tone: "info", points: samples.levels((it) => it.ready) },
      { label: "Running", tone: "good", points: samples.levels((it) => it.claimed) },
      { label: "Retrying", tone: "warning", points: samples.levels((it) => it.retrying) },
      { label: "Blocked", tone: "neutral", points: samples.levels((it) => it.blocked) },
      { label: "Dead", tone: "danger", points: samples.levels((it) => it.dead) },
    ],
    rounded,
  );
  const rates = chart(
    [
      { label: "Put", tone: "info", points: samples.rates((it) => it.totals.put) },
      { label: "Done", tone: "good", points: samples.rates((it) => it.totals.done) },
      { label: "Failed", tone: "danger", points: samples.rates((it) => it.totals.failed) },
    ],
    (value) => `${rounded(value)}/s`,
  );
  return columns([card("Depth", depth), card("Rates", rates)]);
};

/** @type {(info: Api<"QueueInfo">, current: string) => View} */
const tabs = (info, current) => {
  /** @type {(state: string, label: string, jobs?: number | string) => View} */
  const tab = (state, label, jobs) =>
    html`<a href=${href("queue", { name: info.name, state: state === "unfinished" ? undefined : state })} aria-current=${state === current ? "page" : nothing}>${label} ${jobs !== undefined && html`<span>${count(jobs)}</span>`}</a>`;
  const finished = Number(info.kept);
  // The list of all jobs has only those finished ones that keep their keys.
  const all = finished > 0 && info.done === "0" ? "Unfinished" : "All";
  return html`
    <nav class="tabs" aria-label="Jobs by state">
      ${info.done !== "0" && tab("unfinished", "Unfinished", unfinishedCount(info))}
      ${tab("all", all, unfinishedCount(info) + Number(info.done))}
      ${STATES.map(([state, label, field]) => tab(state, label, info[field]))}
      ${(finished > 0 || current === "finished") && tab("finished", "Finished", finished)}
      ${tab("groups", "Groups")}
    </nav>`;
};

/** @type {(list: JobList, state: string, nowMs: number, batches: Batches) => View} */
const jobList = ({ jobs, more }, state, nowMs, batches) => {
  if (jobs.length === 0 && !more) {
    const hint =
      state === "finished" ? "A job is listed for as long as its result is kept." : "A job is listed until it is done.";
    return empty(state === "all" ? "No jobs" : `No ${state} jobs`, hint);
  }
  return [
    jobTable(jobs, nowMs, { batches, hasButtons: true }),
    more && OMISSIONS[state] && html`<p class="caption">${OMISSIONS[state]}</p>`,
  ];
};

/** @type {(info: Api<"QueueInfo">) => View} */
const settings = (info) => {
  const { settings, policy, totals, bytes, waiting, blocked, held, halted_groups } = info;
  /** @type {(millis: string) => View} */
  const time = (millis) => Number(millis) > 0 && duration(millis);
  return facts([
    ["Attempts", count(settings.attempts_max)],
    ["Backoff", `${duration(settings.backoff_ms)} to ${duration(policy.backoff_ms_max)}`],
    ["Attempt timeout", time(policy.attempt_timeout_ms)],
    ["Results kept for", time(policy.result_kept_ms)],
    ["Concurrency limit", policy.concurrency_max > 0 && count(policy.concurrency_max)],
    ["Rate limit", policy.rate_max > 0 && rateText(policy)],
    ["Rate limit of each group", info.group_rate.rate_max > 0 && rateText(info.group_rate)],
    ["Jobs die after waiting", time(settings.waiting_ms_max)],
    ["Ordering", orderingText(info)],
    ["Halted", halted_groups !== "0" && counted(halted_groups, "group")],
    ["Held for a batch", held !== "0" && counted(held, "job")],
    [`Blocked by their group${held === "0" ? "" : " or a batch"}`, blocked !== "0" && counted(blocked, "job")],
    ["Capacity", counted(settings.jobs_max, "job")],
    ["Size", size(bytes) + (Number(settings.bytes_max) ? ` of ${size(settings.bytes_max)}` : "")],
    ["Idle workers", count(waiting)],
    ["Done so far", count(totals.done)],
    ["Snoozes so far", Number(info.snoozed) > 0 && count(info.snoozed)],
  ]);
};
