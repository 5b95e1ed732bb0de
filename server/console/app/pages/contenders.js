// What locks and elections share: holders, waiters, and taking a grant away.

import { call } from "../api.js";
import { html } from "../html.js";
import { member } from "../member.js";
import { count, counted, duration, hexId } from "../text/format.js";
import { badge, button, mono, muted, name, named, sessionLink } from "../widgets/basics.js";
import { ask, field } from "../widgets/dialog.js";
import { table } from "../widgets/layout.js";

/** @typedef {Api<"Contender">} Contender */
/** @typedef {Pick<Contender, "session_id" | "session_name" | "owner">} Party */

/** Rows per table of contenders. */
export const SHOWN = 100;
const DEADLOCKS_SHOWN = 3;

/** @type {(it: Party) => string} */
export const labelOf = (it) => it.session_name || (it.session_id === "0" ? "no session" : hexId(it.session_id));

/** @type {(it: Party) => View} */
export const party = (it) => [
  sessionLink(it.session_id, it.session_name),
  it.owner && [" ", muted(name(it.owner, 24))],
];

/** @type {(it: Contender) => View} */
export const placed = (it) => [html`<span class="place">${String(it.place)}</span>`, party(it)];

/** @type {(it: Contender) => View} */
export const mode = (it) => {
  if (it.delay_left_ms !== undefined) return badge("warning", `delay ${duration(it.delay_left_ms)}`);
  if (it.lost) return badge("warning", "lost");
  if (it.reserved) return badge("warning", "reserved");
  if (it.limit) return badge("info", `${it.permits} of ${it.limit} permits`);
  if (it.shared) return badge("info", "shared");
  return badge("neutral", it.candidate ? "election" : "exclusive");
};

/** @type {(it: Contender | Api<"SlotMember">) => boolean} */
export const isBenched = (it) => Number(it.benched_ms) > 0;

/** @type {(it: Contender | Api<"SlotMember">) => View} */
export const bench = (it) =>
  isBenched(it) &&
  html`<div>${badge("warning", `benched for ${duration(it.benched_ms)}`)} ${muted(it.bench_reason)}</div>`;

/** The age of an etcd client's key is unknown. @type {(it: Contender) => View} */
export const age = (it) => (it.since_ms === "0" ? muted("–") : duration(it.since_ms));

/** @type {(lock: string, holders: Contender[], total: number) => View} */
export const holdersTable = (lock, holders, total) => [
  table(holders.slice(0, SHOWN), (it) => it.key, [
    ["Holder", party],
    ["Mode", mode, "medium"],
    ["Token", (it) => mono(it.token), "medium"],
    ["Held for", age, "medium"],
    ["Actions", (it) => releaseButton(lock, it), "buttons"],
  ]),
  omitted(Math.min(holders.length, SHOWN), total),
  holders.some((it) => it.lost && it.delay_left_ms === undefined) &&
    html`<p class="caption">Lost: it has lost another lock of its set, and blocks this one until it is released.</p>`,
  holders.some((it) => it.reserved) &&
    html`<p class="caption">Reserved: it blocks this lock while it waits for another of its set.</p>`,
];

/** @type {(waiters: Contender[], total: number) => View} */
export const waitersTable = (waiters, total) => [
  table(waiters.slice(0, SHOWN), (it) => it.key, [
    ["Waiter", placed],
    ["Mode", mode, "medium"],
    ["Future token", (it) => mono(it.token), "medium"],
    ["Waiting for", age, "medium"],
  ]),
  omitted(Math.min(waiters.length, SHOWN), total),
];

/** @type {(shown: number, total: number) => View} */
export const omitted = (shown, total) =>
  total > shown && html`<p class="caption">And ${count(total - shown)} more.</p>`;

/** @type {(lock: string, holder: Contender) => View} */
export const releaseButton = (lock, holder) =>
  member().is_root && button("Force release", () => forceRelease(lock, holder), { kind: "risky", about: lock });

/** The token ensures that a later holder is not hit instead. @type {(lock: string, holder: Contender) => void} */
const forceRelease = (lock, holder) => {
  const isDelay = holder.delay_left_ms !== undefined;
  const effect = isDelay
    ? "Its holder has lost it, and this ends the lock-delay or minimum hold. Work that the holder had begun may still be running."
    : "It is told the reason. The next waiter takes over once it has stopped, or at the latest after its TTL or 30 seconds, and after any lock-delay or minimum hold. If it hangs, only resources that check fencing tokens are safe from it. Locks that it acquired together with this one stay blocked until it releases them, or you do.";
  ask({
    title: html`Take ${name(lock)} from ${name(labelOf(holder))}${holder.owner && [" (", name(holder.owner, 40), ")"]}?`,
    body: [
      html`<p>Token ${mono(holder.token)}. ${effect}</p>`,
      field("Reason", "reason", { hint: "stuck since the last deployment" }),
    ],
    confirm: "Force release",
    isRisky: true,
    async run(entered) {
      await call("lock/force_release", {
        name: lock,
        token: holder.token,
        reason: entered("reason"),
        skip_delay: isDelay,
      });
      return `Took ${lock} from its holder.`;
    },
  });
};

/** The first few, and how many more there are. @type {(deadlocks: Api<"Deadlock">[]) => Finding[]} */
export const deadlockFindings = (deadlocks) => {
  const shown = deadlocks.slice(0, DEADLOCKS_SHOWN).map((it) => deadlockFinding(it));
  const rest = deadlocks.length - shown.length;
  return rest > 0 ? [...shown, { tone: "danger", title: `And ${counted(rest, "more deadlock")}` }] : shown;
};

/** By default, it offers to release one of the locks. @type {(deadlock: Api<"Deadlock">, fix?: View) => Finding} */
export const deadlockFinding = ({ waits }, fix) => {
  const steps = waits
    .slice(0, 4)
    .map(({ lock, waiter, blocker }) => html`${party(waiter)} waits for ${party(blocker)} at ${named("lock", lock)}. `);
  const held = waits.find(({ blocker }) => blocker.place === "0");
  return {
    id: waits.map(({ blocker }) => blocker.key).join(),
    tone: "danger",
    title: `Deadlock among ${waits.length} contenders`,
    detail: [steps, waits.length > steps.length && "And so on."],
    fix: fix ?? (held && releaseButton(held.lock, held.blocker)),
  };
};
