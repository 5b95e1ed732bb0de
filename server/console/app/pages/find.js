// The page that searches a queue.

import { mayWrite } from "../access.js";
import { messageOf } from "../api.js";
import { html } from "../html.js";
import { href } from "../route.js";
import { toBase64, utf8 } from "../text/bytes.js";
import { count, counted } from "../text/format.js";
import { button, link, name, named, prose } from "../widgets/basics.js";
import { field } from "../widgets/dialog.js";
import { checkbox, filters } from "../widgets/filters.js";
import { card, empty, findings, header, panel } from "../widgets/layout.js";
import { JobSearch } from "./job-search.js";
import { jobTable } from "./job-table.js";
import { matchButtons } from "./match-actions.js";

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
      card(
        counted(search.matches.length, "matching job"),
        [progress(search), results(search)],
        actions(search, params),
      ),
    ];
  },
};

/** @type {(params: Params) => RequestOf<"queue/find">} */
const requestOf = ({ name: queue, body = "", header = "", error, group, batch, key, dead, finished }) => {
  if (!queue) throw new Error("the URL names no queue");
  const [, label, value] = /^([^=]+)=(.*)$/s.exec(header) ?? [];
  if (header && !label) throw new Error("a header is written as NAME=VALUE");
  const headers = label ? { [label]: value } : {};
  const which = { dead_only: Boolean(dead), finished: Boolean(finished) };
  return { queue, body: toBase64(utf8(body)), headers, error, group, batch, key, ...which };
};

/** @type {(params: Params) => View} */
export const findForm = ({ name: queue, body, header, error, group, batch, key, dead, finished }) =>
  filters("Search", (entered) => href("find", { name: queue, ...entered }), [
    field("Body contains", "body", { value: body, isOptional: true }),
    field("Has the header", "header", { value: header, hint: "customer=42", pattern: "[^=]+=.*", isOptional: true }),
    field("Error contains", "error", { value: error, isOptional: true }),
    field("Group", "group", { value: group, isOptional: true }),
    field("Batch", "batch", { value: batch, isOptional: true }),
    field("Key", "key", { value: key, isOptional: true }),
    html`
      <div class="checks">
        ${checkbox("Only dead jobs", "dead", Boolean(dead))}
        ${checkbox("Finished jobs", "finished", Boolean(finished))}
      </div>`,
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
const results = ({ jobs, foundMs, matches, state }) => {
  if (jobs.length === 0) return empty(state === "finished" ? "No job matches" : "Nothing found so far");
  return [
    jobTable(jobs, foundMs),
    matches.length > jobs.length && html`<p class="caption">And ${count(matches.length - jobs.length)} more.</p>`,
  ];
};

/** They wait for the search, so that the number in a dialog is what it acts on. @type {(search: JobSearch, params: Params) => View} */
const actions = (search, params) => {
  const { name: queue = "" } = params;
  if (search.state === "running" || !mayWrite("queue", queue)) return undefined;
  return matchButtons({ queue, search, conditions: conditions(params) });
};

/** Those of the search, which the form may no longer show. @type {(params: Params) => View} */
const conditions = ({ body, header, error, group, batch, key, dead }) => {
  const all = [
    body && html`<li>The body contains ${name(body)}</li>`,
    header && html`<li>It has the header ${name(header)}</li>`,
    error && html`<li>The error contains ${name(error)}</li>`,
    group && html`<li>It is in the group ${name(group)}</li>`,
    batch && html`<li>It is in the batch ${name(batch)}</li>`,
    key && html`<li>It has the key ${name(key)}</li>`,
    dead && html`<li>It is dead</li>`,
  ].filter(Boolean);
  return all.length > 0 ? html`<ul>${all}</ul>` : html`<p>The search had no condition, so every job matches.</p>`;
};
