// The page that searches a queue, and acts on the matches.

import { mayWrite } from "../access.js";
import { call, messageOf } from "../api.js";
import { html } from "../html.js";
import { current, href } from "../route.js";
import { toBase64, utf8 } from "../text/bytes.js";
import { count, counted, duration } from "../text/format.js";
import { button, link, mono, name, named, prose } from "../widgets/basics.js";
import { ask, field } from "../widgets/dialog.js";
import { checkbox, filters } from "../widgets/filters.js";
import { card, empty, findings, header, panel, table } from "../widgets/layout.js";
import { preview } from "../widgets/value.js";
import { jobState, lastError } from "./job.js";
import { JobSearch } from "./job-search.js";

/** @type {Page<JobSearch>} */
export const find = {
  section: "queues",
  title: () => "Find jobs",
  load: async (params, previous, signal) => previous ?? new JobSearch(requestOf(params), signal),
  view: (search, params) => {
    const { name: queue = "" } = params;
    return [
      header({ title: "Find jobs", trail: [link("queues", {}, "Queues"), named("queue", queue)] }),
      panel(findForm(params)),
      findings(
        search.error ? [{ tone: "danger", title: "The search failed", detail: prose(messageOf(search.error)) }] : [],
      ),
      card(counted(search.matches.length, "matching job"), [progress(search), results(search)], actions(queue, search)),
    ];
  },
};

/** @type {(params: Params) => RequestOf<"queue/find">} */
const requestOf = ({ name: queue, body = "", header = "", error, dead }) => {
  if (!queue) throw new Error("the URL names no queue");
  const [, label, value] = /^([^=]+)=(.*)$/s.exec(header) ?? [];
  if (header && !label) throw new Error("a header is written as NAME=VALUE");
  const headers = label ? { [label]: value } : {};
  return { queue, body: toBase64(utf8(body)), headers, error, dead_only: Boolean(dead) };
};

/** @type {(params: Params) => View} */
export const findForm = ({ name: queue, body, header, error, dead }) =>
  filters("Search", (entered) => href("find", { name: queue, ...entered }), [
    field("Body contains", "body", { value: body, isOptional: true }),
    field("Has the header", "header", { value: header, hint: "customer=42", pattern: "[^=]+=.*", isOptional: true }),
    field("Error contains", "error", { value: error, isOptional: true }),
    checkbox("Only dead jobs", "dead", Boolean(dead)),
  ]);

/** @type {(search: JobSearch) => View} */
const progress = (search) => {
  const { state, examined, total } = search;
  /** @type {Record<JobSearch["state"], [string, string, () => void]>} */
  const controls = {
    running: [`Searched ${count(examined)} of ${counted(total, "job")}…`, "Stop", () => search.stop()],
    stopped: [`Stopped after ${count(examined)} of ${counted(total, "job")}.`, "Continue", () => search.resume()],
    finished: [`Searched all ${counted(examined, "job")}.`, "Search again", () => search.restart()],
  };
  const [text, label, click] = controls[state];
  return html`
    <div class="progress">
      <progress aria-label="Jobs searched" value=${state === "finished" ? 1 : examined / (total || 1)}></progress>
      <span role="status" aria-busy=${String(state === "running")}>${text}</span>
      ${button(label, click)}
    </div>`;
};

/** @type {(search: JobSearch) => View} */
const results = ({ jobs, matches, state }) => {
  if (jobs.length === 0) return empty(state === "finished" ? "No job matches" : "Nothing found so far");
  return [
    table(jobs, (it) => it.number, [
      ["Job", (it) => [link("job", { number: it.number }, mono(it.number)), " ", jobState(it)], "medium"],
      ["Body", (it) => preview(it.job.body)],
      ["Last error", lastError],
      ["Attempts", (it) => count(it.attempts), "number"],
      ["Age", (it) => duration(it.age_ms), "number"],
    ]),
    matches.length > jobs.length && html`<p class="caption">And ${count(matches.length - jobs.length)} more.</p>`,
  ];
};

/** Cancelling a finished job would delete its result. @type {(job: JobSearch["matches"][number]) => boolean} */
const isUnfinished = (job) => job.status !== "DONE" && !job.cancelled;

/** They wait for the search, so that the number in a dialog is what it acts on. @type {(queue: string, search: JobSearch) => View} */
const actions = (queue, search) => {
  if (search.state === "running" || !mayWrite("queue", queue)) return undefined;
  const dead = search.matches.filter((it) => it.status === "DEAD").map((it) => it.number);
  const open = search.matches.filter(isUnfinished).map((it) => it.number);
  return [
    dead.length > 0 && button(`Retry ${counted(dead.length, "dead job")}`, () => retry(queue, dead, search)),
    open.length > 0 &&
      button(`Cancel ${counted(open.length, "job")}`, () => cancel(queue, open, search), { kind: "risky" }),
  ];
};

/** @type {(queue: string, numbers: string[], search: JobSearch) => void} */
const retry = (queue, numbers, search) =>
  ask({
    title: html`Retry ${counted(numbers.length, "dead job")} of ${name(queue)}?`,
    body: html`${conditions()}<p>They will run again, with all their attempts.</p>`,
    confirm: "Retry",
    run: applying("queue/reschedule", "Requeued", numbers, search),
  });

/** @type {(queue: string, numbers: string[], search: JobSearch) => void} */
const cancel = (queue, numbers, search) =>
  ask({
    title: html`Cancel ${counted(numbers.length, "job")} of ${name(queue)}?`,
    body: html`${conditions()}<p>They are deleted for good. The workers of running ones are told to stop.</p>`,
    confirm: "Cancel jobs",
    isRisky: true,
    // Deleting spares a dead job that was redriven and claimed meanwhile.
    run: applying(search.request.dead_only ? "queue/delete" : "queue/cancel", "Cancelled", numbers, search),
  });

/** Those of the search, which the form may no longer show. @type {() => View} */
const conditions = () => {
  const { body, header, error, dead } = current().params;
  const all = [
    body && html`<li>The body contains ${name(body)}</li>`,
    header && html`<li>It has the header ${name(header)}</li>`,
    error && html`<li>The error contains ${name(error)}</li>`,
    dead && html`<li>It is dead</li>`,
  ].filter(Boolean);
  return all.length > 0 ? html`<ul>${all}</ul>` : html`<p>The search had no condition, so every job matches.</p>`;
};

/**
 * Acts on those of the jobs that still match, since the search may be old. After a failure, the action continues with
 * the step that failed. In any case the search is repeated.
 * @type {(method: "queue/reschedule" | "queue/cancel" | "queue/delete", verb: string, numbers: string[], search: JobSearch) => import("../widgets/dialog.js").Question["run"]}
 */
const applying = (method, verb, numbers, search) => {
  const confirmed = new Set(numbers);
  const dead_only = method === "queue/reschedule" || search.request.dead_only;
  const up_to = numbers[numbers.length - 1];
  let [after, changed] = [String(BigInt(numbers[0]) - 1n), 0];
  return async (_, progress) => {
    try {
      while (after !== up_to) {
        progress(`${count(changed)} of ${count(numbers.length)}`);
        const step = await call("queue/find", { ...search.request, dead_only, after, up_to, body_bytes_max: 1 });
        const still = step.jobs.filter((it) => isUnfinished(it) && confirmed.has(it.number)).map((it) => it.number);
        if (still.length > 0) changed += (await call(method, { numbers: still })).numbers.length;
        after = step.after;
      }
    } finally {
      search.restart();
    }
    const rest = numbers.length - changed;
    const why = method === "queue/reschedule" ? ", or another job has the same key" : "";
    return `${verb} ${counted(changed, "job")}.${rest > 0 ? ` ${count(rest)} had changed meanwhile${why}.` : ""}`;
  };
};
