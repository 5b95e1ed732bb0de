// What all views of the history share: loading events, and showing them.

import { call } from "../api.js";
import { html } from "../html.js";
import { keyBase64, toBase64, utf8 } from "../text/bytes.js";
import { count, dateTime, duration, parseId } from "../text/format.js";
import { badge, link, muted, name, named, prose, sessionLink } from "../widgets/basics.js";
import { table } from "../widgets/layout.js";
import { interval, isEndUnknown, isOutcomeUnknown } from "./gaps.js";

/** @typedef {Api<"HistoryEvent">} Event */
/** @typedef {Api<"ListHistoryResponse">} Events */
/** @typedef {Omit<RequestOf<"history/list">, "name"> & {name?: string}} Filter The name is text. */

const JOBS_LINKED = 3;

/** @type {(filter: Filter) => Promise<Events>} */
export const loadEvents = async ({ name: text = "", ...filter }) =>
  call("history/list", { ...filter, name: filter.subject === "KEYS" ? keyBase64(text) : toBase64(utf8(text)) });

/** A time, and how long before `nowMs` it was. @type {(unixMillis: string, nowMs: string) => View} */
export const past = (unixMillis, nowMs) =>
  html`${dateTime(unixMillis)}<div class="muted">${duration(Math.max(1000, Number(nowMs) - Number(unixMillis)))} ago</div>`;

/** @type {(event: Event, nowMs: string) => View} */
export const timeOf = (it, nowMs) => {
  if (isEndUnknown(it)) return html`unknown<div class="muted">by ${dateTime(it.time_ms)}</div>`;
  if (it.time_ms !== "0") return past(it.time_ms, nowMs);
  return ["now", it.since_ms !== "0" && html`<div class="muted">granted ${dateTime(it.since_ms)}</div>`];
};

/** @type {Map<string, Tone>} */
const TONES = new Map([
  ["held", "good"],
  ["done", "good"],
  ["transfer", "info"],
  ["failed", "warning"],
  ["skipped", "warning"],
  ["missed", "warning"],
  ["restored", "warning"],
  ["expired", "warning"],
  ["paused", "warning"],
  ["group_paused", "warning"],
  ["died", "danger"],
  ["forced", "danger"],
  ["lost", "danger"],
  ["revoked", "danger"],
  ["purged", "danger"],
  ["deleted", "danger"],
]);

/** @type {(event: Event) => string} */
const actionOf = (it) => (isOutcomeUnknown(it) ? "unknown" : it.action);

/** @type {(event: Event) => Tone} */
export const toneOf = (it) => TONES.get(actionOf(it)) ?? "neutral";

/** @type {(event: Event) => string} */
const labelOf = (it) => actionOf(it).replaceAll("_", " ");

/** @type {(event: Event) => View} */
export const actionBadge = (it) => badge(toneOf(it), labelOf(it));

/** @type {(event: Event) => View} */
export const unknownPart = ({ unknown }) => unknown && html`<div class="muted">Unknown ${interval(unknown)}</div>`;

/** Such as "ann at 10.0.0.7". @type {(who: {user: string, address: string}) => View} */
export const origin = ({ user, address }) => [
  user && name(user, 60),
  user && address && " at ",
  address && name(address),
];

/** Who made the call that caused an event, to follow a word. @type {(event: Event) => View} */
export const byCaller = (it) => (it.user || it.address) && [it.user ? " by " : " from ", origin(it)];

/** @type {(event: Event) => View} */
export const holderOf = ({ holder }) =>
  holder
    ? [
        sessionLink(holder.session_id, holder.name),
        holder.owner && [" ", muted(name(holder.owner, 24))],
        html`<div class="muted">${origin(holder)}</div>`,
      ]
    : muted("no session");

/** A current grant has no number, and the locks of a set share their token. @type {(event: Event) => string} */
export const idOf = (it) => `${it.number} ${it.token} ${it.name}`;

/** A response has at most 100 current grants. @type {(list: Events) => View} */
export const moreGrants = ({ has_more_grants }) =>
  has_more_grants &&
  html`<p class="caption"><span>Further grants may be held now. See ${link("locks", {}, "the list of locks")}.</span></p>`;

/** @type {(list: Pick<Events, "events" | "now_ms">, options?: {hasSubject?: boolean}) => View} */
export const eventTable = ({ events, now_ms }, { hasSubject = true } = {}) => {
  /** @type {import("../widgets/layout.js").Column<Event>[]} */
  const about = hasSubject ? [["Subject", subjectOf, "medium"]] : [];
  return table(events, idOf, [
    ["Time", (it) => timeOf(it, now_ms), "time"],
    ...about,
    ["What happened", (it) => [actionBadge(it), " ", prose(afterAction(it)), unknownPart(it), related(it)], "text"],
    [
      "By",
      (it) =>
        (it.user || it.address) && [it.user && name(it.user, 60), html`<div class="muted">${name(it.address)}</div>`],
      "medium",
    ],
  ]);
};

/** The summary, without the first words that the badge already shows. @type {(event: Event) => string} */
const afterAction = (it) => {
  const label = labelOf(it);
  // That of a session begins with its name.
  if (it.subject === "SESSION" || !it.summary.startsWith(label)) return it.summary;
  const rest = /^(?:[:;]? (.*))?$/s.exec(it.summary.slice(label.length));
  return rest ? (rest[1] ?? "") : it.summary;
};

/** @type {(event: Event) => View} */
const subjectOf = ({ subject, name: id, holder }) => {
  const kind = String(subject).toLowerCase();
  const hasPage = ["lock", "election", "queue", "schedule"].includes(kind);
  const title = kind === "session" ? sessionLink(parseId(id), holder?.name) : hasPage ? named(kind, id) : name(id);
  return html`<div>${title}</div><div class="muted">${kind}</div>`;
};

/** Links to what the summary mentions. @type {(event: Event) => View} */
const related = ({ subject, holder, jobs, schedule }) => {
  const links = [
    ...jobs.slice(0, JOBS_LINKED).map((number) => link("job", { number }, `Job ${number}`)),
    jobs.length > JOBS_LINKED && muted(`and ${count(jobs.length - JOBS_LINKED)} more`),
    holder && subject !== "SESSION" && sessionLink(holder.session_id, holder.name && `Session ${holder.name}`),
    schedule && link("schedule", { name: schedule }, ["Schedule ", name(schedule, 40)]),
  ].filter(Boolean);
  return links.length > 0 && html`<div class="related">${links}</div>`;
};
