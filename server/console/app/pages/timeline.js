// Who has held a lock or led an election, and who did at a given time.

import { html, svg } from "../html.js";
import { changed } from "../route.js";
import { dateTime, duration, parseTime } from "../text/format.js";
import { link, mono, muted, name, prose, sessionLink } from "../widgets/basics.js";
import { filters, timeField } from "../widgets/filters.js";
import { card, empty, pager, table } from "../widgets/layout.js";
import { actionBadge, byCaller, completeness, holderOf, idOf, loadEvents, toneOf } from "./events.js";

/** @import { Event, Events } from "./events.js" */
/** @typedef {Events & {openedMs: number}} Timeline */

const GRANTS_SHOWN = 20;
/** Times are entered in whole seconds. */
const SECOND_END_MS = 999;

/** The grants that began until `params.at`, or else all. @type {(params: Params, previous?: Timeline) => Promise<Timeline | undefined>} */
export const loadTimeline = async ({ name, at, after }, previous) => {
  const until_ms = at && String(parseTime(at) + SECOND_END_MS);
  const list = await loadEvents({ subject: "LOCK", name, until_ms, before: after, limit: GRANTS_SHOWN });
  return list && { ...list, openedMs: previous?.openedMs ?? Number(list.now_ms) };
};

/** @type {(timeline: Timeline | undefined, params: Params) => View} */
export const timelineView = (timeline, { at, after }) => {
  if (!timeline) return undefined;
  const question = filters("Show", (entered) => changed({ ...entered, after: undefined }), [
    timeField("Who held it at", "at", at ?? new Date(timeline.openedMs).toISOString()),
  ]);
  return [
    card(
      "Timeline",
      [
        question,
        at && !after && answer(timeline, parseTime(at)),
        timeline.events.length > 0
          ? grantTable(timeline)
          : empty("No recorded holders", "A lock that is released within a second leaves no event."),
        completeness(timeline),
      ],
      at && html`<a class="button" href=${changed({ at: undefined, after: undefined })}>Newest</a>`,
    ),
    pager(timeline.next === "0" ? undefined : changed({ after: timeline.next })),
  ];
};

/** @type {(timeline: Timeline, atMs: number) => View} */
const answer = ({ events, next, complete_since_ms, now_ms }, atMs) => {
  const grants = events.filter((it) => !isTransfer(it));
  const holders = grants.filter((it) => it.action !== "cleared" && endOf(it, now_ms) >= atMs);
  const names = holders.map(({ holder }, at) => [at > 0 && ", ", sessionLink(holder?.session_id ?? "0", holder?.name)]);
  const hasMore = next !== "0" && holders.includes(grants[grants.length - 1]);
  const maybe = holders.some((it) => it.since_ms === "0") && "perhaps ";
  let text;
  if (holders.length > 0)
    text = html`it was ${maybe}held by ${names}${hasMore && ", and perhaps by others on the next page"}.`;
  else if (atMs > Number(now_ms)) text = "nothing has happened yet: that is in the future.";
  else if (atMs <= Number(complete_since_ms))
    text = "its holder is unknown: the history is not complete that far back.";
  else text = "it was free, or held for less than a second.";
  return html`<p class="answer" role="status">At ${dateTime(String(atMs))} ${text}</p>`;
};

/** It marks a moment within a term, which has an event of its own. @type {(event: Event) => boolean} */
const isTransfer = (event) => event.action === "transfer";

/** @type {(grant: Event, nowMs: string) => number} */
const endOf = ({ time_ms }, nowMs) => Number(time_ms === "0" ? nowMs : time_ms);

/** @type {(timeline: Timeline) => View} */
const grantTable = ({ events, now_ms }) => {
  /** @type {(grant: Event) => [number, number]} */
  const spanOf = (it) => [Number(it.since_ms) || endOf(it, now_ms), endOf(it, now_ms)];
  const times = events.flatMap(spanOf);
  const all = /** @type {[number, number]} */ ([Math.min(...times), Math.max(...times)]);
  return table(events, idOf, [
    ["Holder", holderOf],
    ["From, until", (it) => (isTransfer(it) ? dateTime(it.time_ms) : period(it)), "time"],
    [
      "Held for",
      (it) => it.since_ms !== "0" && [duration(Math.max(0, spanOf(it)[1] - spanOf(it)[0])), bar(it, spanOf(it), all)],
      "medium",
    ],
    ["Token", (it) => mono(it.token), "short"],
    ["End", ending, "text"],
  ]);
};

/** @type {(grant: Event) => View} */
const period = ({ since_ms, time_ms }) =>
  html`${since_ms === "0" ? muted("unknown") : dateTime(since_ms)}<br>${time_ms === "0" ? "now" : dateTime(time_ms)}`;

/** Where a grant lies among those that are listed. @type {(grant: Event, span: number[], all: number[]) => View} */
const bar = ({ action }, [from, until], [first, last]) => {
  const scale = 98 / Math.max(last - first, 1);
  const shape = svg`<rect x=${(from - first) * scale} width=${2 + Math.max(0, until - from) * scale} height="1"/>`;
  return html`<svg class="span ${toneOf(action)}" viewBox="0 0 100 1" preserveAspectRatio="none" aria-hidden="true">${shape}</svg>`;
};

/** @type {(grant: Event) => View} */
const ending = (it) => [
  actionBadge(it.action),
  isTransfer(it) && " requested",
  byCaller(it),
  it.detail && html`<div>${prose(it.detail)}</div>`,
];

/** A list shows only what is held, so this leads to the others. @type {(page: "lock" | "election", listed: {name: string}[], params: Params) => View} */
export const timelineLink = (page, listed, { prefix }) =>
  html`<p class="muted">
    ${prefix && !listed.some((it) => it.name === prefix) && [link(page, { name: prefix }, ["Timeline of ", name(prefix)]), " · "]}
    ${link("history", { subject: "lock" }, "Earlier holders of all locks and elections")}
  </p>`;
