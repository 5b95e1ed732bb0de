// The tab that shows whose backlog a queue has.
//
// To find the 50 largest of 100,000 groups, the member reads them all. So the list is loaded when the tab opens, after
// an action and on request, and not with the page's polls.

import { call, messageOf } from "../api.js";
import { html } from "../html.js";
import { PAGE_SIZE } from "../paging.js";
import { redraw } from "../poller.js";
import { changed } from "../route.js";
import { count, counted, duration } from "../text/format.js";
import { badge, button, link, muted, name, prose } from "../widgets/basics.js";
import { field } from "../widgets/dialog.js";
import { checkbox, filters } from "../widgets/filters.js";
import { empty, table } from "../widgets/layout.js";
import { groupButton, pauseText, rateText } from "./group.js";

/** @typedef {Api<"GroupInfo">} Group */

export class GroupList {
  /** @type {Api<"ListGroupsResponse"> | undefined} */
  found;
  /** Why the last load failed. @type {unknown} */
  error;
  loadedMs = 0;
  /** Identifies the latest load, so that an earlier one cannot overwrite it. */
  #round = 0;
  request;

  /** Loads at once. @param {Params} params */
  constructor({ name: queue = "", group, paused }) {
    this.request = { queue, group, paused_only: Boolean(paused), by_backlog: true, limit: PAGE_SIZE };
    this.load();
  }

  /** Never rejects. */
  async load() {
    const round = ++this.#round;
    const [outcome] = await Promise.allSettled([call("queue/list_groups", this.request)]);
    if (round !== this.#round) return;
    this.found = outcome.status === "fulfilled" ? outcome.value : undefined;
    this.error = outcome.status === "rejected" ? outcome.reason : undefined;
    this.loadedMs = Date.now();
    redraw();
  }
}

/** @type {(list: GroupList) => View} */
export const groupsView = (list) => {
  const { group, paused_only } = list.request;
  const form = filters("Filter", (entered) => changed({ paused: undefined, ...entered }), [
    field("Name of a group", "group", { value: group, isOptional: true }),
    checkbox("Only paused groups", "paused", paused_only),
  ]);
  if (list.loadedMs === 0) return [form, html`<p class="loading caption">Loading…</p>`];
  return [form, results(list), caption(list)];
};

/** @type {(list: GroupList) => View} */
const results = (list) => {
  const { found, error, request } = list;
  if (!found) return empty("The groups cannot be shown", prose(messageOf(error)));
  if (found.groups.length > 0) return groupTable(found.groups, request.queue, () => list.load());
  const what = request.paused_only ? "paused group" : "group";
  const title = request.group ? html`No ${what} is named ${name(request.group)}` : `No ${what}s`;
  return empty(title, "A group is listed while it has jobs, a pause or limits of its own.");
};

/** @type {(list: GroupList) => View} */
const caption = (list) => {
  const { found, request, loadedMs } = list;
  const noun = request.paused_only ? "paused group" : "group";
  const part = found?.more && `The ${count(found.groups.length)} largest of ${counted(found.total, noun)}. `;
  const age = duration(Math.max(1000, Date.now() - loadedMs));
  return html`<p class="caption"><span>${part}Loaded ${age} ago.</span>${button("Reload", () => list.load())}</p>`;
};

/** @type {(groups: Group[], queue: string, reload: () => Promise<void>) => View} */
const groupTable = (groups, queue, reload) => {
  /** @type {import("../widgets/layout.js").Column<Group>[]} */
  const columns = [
    ["Group", (it) => link("find", { name: queue, group: it.name }, name(it.name))],
    ["Waiting", (it) => jobs(it.waiting), "number"],
    ["Running", (it) => jobs(it.claimed), "number"],
    ["Dead", (it) => jobs(it.dead), "number"],
    ["Next age", (it) => it.next_age_ms && duration(Math.max(1000, Number(it.next_age_ms))), "short"],
    ["Own limits", limits, "medium"],
    ["Trouble", trouble, "wide"],
    ["Actions", (it) => groupButton(queue, it, reload), "action"],
  ];
  return html`<div class="groups">${table(groups, (it) => it.name, columns)}</div>`;
};

/** @type {(jobs: string) => View} */
const jobs = (jobs) => (jobs === "0" ? muted("0") : count(jobs));

/** @type {(group: Group) => View} */
const limits = ({ rate, concurrency }) => [
  rate && html`<div>${rateText(rate)}</div>`,
  concurrency > 0 && html`<div>${count(concurrency)} at a time</div>`,
];

/** @type {(group: Group) => View} */
const trouble = (group) => [
  group.halted_by !== "0" &&
    html`<div>${badge("danger", "halted")} by ${link("job", { number: group.halted_by }, `job ${group.halted_by}`)}</div>`,
  group.paused && html`<div>${badge("warning", "paused")} ${pauseText(group)}</div>`,
  group.at_rate_limit && badge("info", "rate limit"),
];
