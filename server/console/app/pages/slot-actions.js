// Moves a slot, and drains or resumes an instance. Requests name an instance by its value.

import { mayWrite } from "../access.js";
import { call, callWaiting } from "../api.js";
import { html } from "../html.js";
import { keyText } from "../text/bytes.js";
import { clipped, counted } from "../text/format.js";
import { waitWithProgress } from "../waiting.js";
import { button, mono, name } from "../widgets/basics.js";
import { ask, choice } from "../widgets/dialog.js";
import { isBenched, labelOf } from "./contenders.js";
import { deadlineField, runTransfer } from "./transfer.js";

/** @import { Election } from "./transfer.js" */
/** @typedef {Api<"SlotMember">} Member */

/** The choice that names no successor. It is not Base64, so it is no member's value. */
const ANY = "*";

/** @type {(slot: Election, members: Member[]) => View} */
export const moveButton = (slot, members) => {
  const { session_id, owner } = slot.candidates[0];
  const current = members.find((it) => it.session_id === session_id && it.owner === owner);
  if (!current || members.length < 2 || !mayWrite("lock", slot.name)) return undefined;
  return button("Move", () => move(slot, successorOptions(members, current)), { about: slot.name });
};

/** The members that take slots and have a unique value. @type {(members: Member[], current: Member) => [string, string][]} */
const successorOptions = (members, current) => {
  const byValue = Map.groupBy(members, (it) => it.value);
  return members
    .filter((it) => it !== current && !it.draining && !it.drained && !isBenched(it))
    .filter((it) => it.value && byValue.get(it.value)?.length === 1)
    .map((it) => [it.value, `${clipped(keyText(it.value), 60)} (${counted(it.slots.length, "slot")})`]);
};

/** @type {(slot: Election, successors: [string, string][]) => void} */
const move = (slot, successors) =>
  ask({
    title: html`Move ${name(slot.name)} away from ${name(labelOf(slot.candidates[0]))}?`,
    body: [
      html`<p>
        The owner of term ${mono(slot.leader.term)} is asked to finish its work and resign. At the deadline it is forced
        out, and then the successor waits for a lock-delay of up to the owner's TTL.
      </p>`,
      choice("Successor", "to", [[ANY, "The member with the fewest slots"], ...successors]),
      deadlineField(),
    ],
    confirm: "Move",
    run: (entered, progress) => runTransfer(slot, entered("to") === ANY ? undefined : entered("to"), entered, progress),
  });

/** @type {(id: string, member: Member) => View} */
export const memberButtons = (id, member) => [
  member.value && !member.drained && drainButton(id, member.value),
  (member.drained || isBenched(member)) && resumeButton(id, member.value),
];

/** @type {(id: string, value: string) => View} */
const drainButton = (id, value) =>
  mayWrite("lock", id) && button("Drain", () => drain(id, value), { about: keyText(value) });

/** @type {(id: string, value: string) => void} */
const drain = (id, value) =>
  ask({
    title: html`Drain ${name(keyText(value))} of ${name(id)}?`,
    body: html`<p>
      Every member with this value is asked to give up its slots, without a deadline. It gets no new ones until you
      resume it, even if it restarts.
    </p>`,
    confirm: "Drain",
    async run(_, progress) {
      const response = await waitWithProgress(
        (left) => callWaiting("slots/drain", { name: id, value }, left),
        () => drainStage(id, value),
        progress,
      );
      return response ? `Drained ${keyText(value)}.` : "Stopped waiting. A drain that has begun continues.";
    },
  });

/** @type {(id: string, value: string) => Promise<string>} */
const drainStage = async (id, value) => {
  const members = (await call("slots/list", { name: id })).slots.at(0)?.members ?? [];
  const owned = members.filter((it) => it.value === value).flatMap((it) => it.slots);
  return `It still owns ${counted(owned.length, "slot")}…`;
};

/** @type {(id: string, value: string) => View} */
export const resumeButton = (id, value) =>
  mayWrite("lock", id) && button("Resume", () => resume(id, value), { about: keyText(value) });

/** @type {(id: string, value: string) => void} */
const resume = (id, value) =>
  ask({
    title: html`Resume ${name(keyText(value))} in ${name(id)}?`,
    body: html`<p>This ends both a drain and a bench, so members with this value get their share of the slots again.</p>`,
    confirm: "Resume",
    async run() {
      await call("slots/drain", { name: id, value, resume: true });
      return `Resumed ${keyText(value)}.`;
    },
  });
