// Who has held a lock or led an election, and who did at a given time.

import { html, svg } from "../html.js";
import { changed } from "../route.js";
import { dateTime, duration, parseTime } from "../text/format.js";
import { link, mono, muted, name, prose, sessionLink } from "../widgets/basics.js";
import { filters, timeField } from "../widgets/filters.js";
import { card, empty, pager, table } from "../widgets/layout.js";
import { actionBadge, byCaller, holderOf, idOf, loadEvents, moreGrants, toneOf, unknownPart } from "./events.js";
import { gapNotes, gapsOf, isEndUnknown, overlaps, reason } from "./gaps.js";

/** @import { Event, Events } from "./events.js" */
/** @typedef {Events & {openedMs: number}} Timeline */
/** @typedef {[fromMs: number, untilMs: number]} Span */

const GRANTS_SHOWN = 20;
/** Times are entered in whole seconds. */
const SECOND_END_MS = 999;

/** The grants that began until `params.at`, or else all. @type {(params: Params, previous?: Timeline) => Promise<Timeline>} */
export const loadTimeline = async ({ name, at, after }, previous) => {
  const until_ms = at && String(parseTime(at) + SECOND_END_MS);
  const list = await loadEvents({ subject: "LOCK", name, until_ms, before: after, limit: GRANTS_SHOWN });
  return { ...list, openedMs: previous?.openedMs ?? Number(list.now_ms) };
};

/** @type {(timeline: Timeline, params: Params) => View} */
export const timelineView = (timeline, { at, after }) => {
  const question = filters("Show", (entered) => changed({ ...entered, after: undefined }), [
    timeField("Who held it at", "at", at ?? new Date(timeline.openedMs).toISOString()),
  ]);
  return [
    card(
      "Timeline",
      [
        question,
        at &&
          !after &&
          html`<p class="answer" role="status">At ${dateTime(String(parseTime(at)))} ${answer(timeline, parseTime(at))}</p>`,
        gapNotes(gapsOf(timeline, 0, at ? parseTime(at) : undefined)),
        timeline.events.length > 0
          ? grantTable(timeline)
          : empty("No recorded holders", "A lock that is released within a second leaves no event."),
        moreGrants(timeline),
      ],
      at && html`<a class="button" href=${changed({ at: undefined, after: undefined })}>Newest</a>`,
    ),
    pager(timeline.next === "0" ? undefined : changed({ after: timeline.next })),
  ];
};

/** @type {(timeline: Timeline, atMs: number) => View} */
const answer = ({ events, next, gaps, has_more_grants, now_ms }, atMs) => {
  if (atMs > Number(now_ms)) return "nothing has happened yet: that is in the future.";
  const grants = events.filter((it) => !isTransfer(it));
  const holders = grants.filter((it) => it.action !== "cleared" && endOf(it, now_ms) >= atMs);
  const gap = gaps.findLast((it) => overlaps(it, atMs));
  const certain = holders.filter((it) => !(gap && it.unknown && overlaps(it.unknown, atMs)));
  if (gap && certain.length === 0)
    return html`its holder is unknown: ${reason(gap)}.${holders.length > 0 && html` It was last known to be held by ${names(holders)}.`}`;
  if (certain.length === 0) return "it was free, or held for less than a second.";
  const maybe = certain.some((it) => it.since_ms === "0") && "perhaps ";
  const hasMore = has_more_grants || (next !== "0" && holders.includes(grants[grants.length - 1]));
  return [
    html`it was ${maybe}held by ${names(certain)}${hasMore && ", and perhaps by others that this page does not list"}.`,
    gap && ` Any other holder is unknown: ${reason(gap)}.`,
  ];
};

/** @type {(grants: Event[]) => View} */
const names = (grants) =>
  grants.map(({ holder }, at) => [at > 0 && ", ", sessionLink(holder?.session_id ?? "0", holder?.name)]);

/** It marks a moment within a term, which has an event of its own. @type {(event: Event) => boolean} */
const isTransfer = (event) => event.action === "transfer";

/** @type {(grant: Event, nowMs: string) => number} */
const endOf = ({ time_ms }, nowMs) => Number(time_ms === "0" ? nowMs : time_ms);

/** @type {(grant: Event, nowMs: string) => Span} */
const spanOf = (it, nowMs) => [Number(it.since_ms) || endOf(it, nowMs), endOf(it, nowMs)];

/** The parts of its span in which a grant is known to have been held. @type {(grant: Event, span: Span) => Span[]} */
const knownParts = ({ unknown }, [from, until]) => {
  if (!unknown) return [[from, Math.max(from, until)]];
  /** @type {Span[]} */
  const parts = [
    [from, Number(unknown.since_ms)],
    [Number(unknown.until_ms), until],
  ];
  return parts.filter(([start, end]) => start < end);
};

/** @type {(timeline: Timeline) => View} */
const grantTable = ({ events, now_ms }) => {
  const times = events.flatMap((it) => spanOf(it, now_ms));
  const all = /** @type {Span} */ ([Math.min(...times), Math.max(...times)]);
  return table(events, idOf, [
    ["Holder", holderOf],
    ["From, until", (it) => (isTransfer(it) ? dateTime(it.time_ms) : period(it)), "time"],
    ["Held for", (it) => it.since_ms !== "0" && heldFor(it, spanOf(it, now_ms), all), "medium"],
    ["Token", (it) => mono(it.token), "medium"],
    ["End", ending, "text"],
  ]);
};

/** @type {(grant: Event) => View} */
const period = (it) => {
  const until = it.time_ms === "0" ? "now" : dateTime(it.time_ms);
  return html`${it.since_ms === "0" ? muted("unknown") : dateTime(it.since_ms)}<br>${isEndUnknown(it) ? muted("unknown") : until}`;
};

/** @type {(grant: Event, span: Span, all: Span) => View} */
const heldFor = (it, span, all) => {
  const ms = knownParts(it, span).reduce((sum, [from, until]) => sum + until - from, 0);
  return [it.unknown ? ["unknown", ms > 0 && muted(`, at least ${duration(ms)}`)] : duration(ms), bar(it, span, all)];
};

/** Where a grant lies among those that are listed. What is unknown is dashed. @type {(grant: Event, span: Span, all: Span) => View} */
const bar = (it, span, [first, last]) => {
  /** @type {(ms: number) => number} */
  const x = (ms) => ((ms - first) * 98) / Math.max(last - first, 1);
  const dashes = it.unknown && svg`<path class="unknown" d="M${x(span[0])} 0.5H${2 + x(span[1])}"/>`;
  const solids = knownParts(it, span).map(
    ([from, until]) => svg`<rect x=${x(from)} width=${2 + x(until) - x(from)} height="1"/>`,
  );
  return html`<svg class="span ${toneOf(it)}" viewBox="0 0 100 1" preserveAspectRatio="none" aria-hidden="true">${dashes}${solids}</svg>`;
};

/** @type {(grant: Event) => View} */
const ending = (it) => [
  actionBadge(it),
  isTransfer(it) && " requested",
  byCaller(it),
  it.detail && html`<div>${prose(it.detail)}</div>`,
  unknownPart(it),
];

/** A list shows only what is held, so this leads to the others. @type {(page: "lock" | "election", listed: {name: string}[], params: Params) => View} */
export const timelineLink = (page, listed, { prefix }) =>
  html`<p class="muted">
    ${prefix && !listed.some((it) => it.name === prefix) && [link(page, { name: prefix }, ["Timeline of ", name(prefix)]), " · "]}
    ${link("history", { subject: "lock" }, "Earlier holders of all locks and elections")}
  </p>`;
