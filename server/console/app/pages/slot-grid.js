// Draws who owns which slot. A member's mark is a letter and a color, so that neither is needed alone.

import { html } from "../html.js";
import { href } from "../route.js";
import { decode, escaped, fromBase64, visible } from "../text/bytes.js";
import { clipped } from "../text/format.js";
import { labelOf } from "./contenders.js";

/** @typedef {Api<"SlotMember"> & {id: string, mark: number}} Member */
/** @typedef {{letters: string, classes: string, title: string}} Look */

/** As in slots.css. */
const COLORS = 10;
/** The most slots that each size of cell is used for. */
const SIZES = Object.entries({ large: 128, regular: 1024, tiny: Number.POSITIVE_INFINITY });
const LETTERS = "ABCDEFGHIJKLMNOPQRSTUVWXYZ";

/** Members keep their marks while others come and go, so only slots that move change. @type {(members: Api<"SlotMember">[], previous?: Member[]) => Member[]} */
export const marked = (members, previous = []) => {
  const before = new Map(previous.map((it) => [it.id, it.mark]));
  const taken = new Set(previous.map((it) => it.mark));
  let next = 0;
  const unused = () => {
    while (taken.has(next)) next++;
    return next++;
  };
  return members.map((it) => {
    const id = `${it.session_id}:${it.owner}`;
    return { ...it, id, mark: before.get(id) ?? unused() };
  });
};

/** A to Z, and then AA. @type {(mark: number) => string} */
const lettersOf = (mark) =>
  (mark < LETTERS.length ? "" : lettersOf(Math.floor(mark / LETTERS.length) - 1)) + LETTERS[mark % LETTERS.length];

/** @type {(member: Member) => View} */
export const swatch = ({ mark }) => html`<span class="cell color-${mark % COLORS}">${lettersOf(mark)}</span>`;

/** If a member is `selected`, only its slots stand out. @type {(slots: Api<"SlotsInfo">, members: Member[], selected?: Member) => View} */
export const slotGrid = ({ name, count, blocked }, members, selected) => {
  /** @type {Look[]} */
  const looks = Array(count).fill({ letters: "", classes: "unowned", title: "no owner" });
  for (const { index } of blocked) looks[index] = { ...looks[index], title: "no owner, blocked" };
  for (const member of members) {
    const look = lookOf(member, selected !== undefined && member !== selected);
    const leaving = { ...look, classes: `${look.classes} stepping-down`, title: `${look.title}, stepping down` };
    for (const index of member.slots) looks[index] = look;
    for (const index of member.stepping_down) looks[index] = leaving;
  }
  const page = href("election", { name: `${name}/` });
  // Thousands of tab stops would trap a keyboard, which has the field for a slot's number instead.
  const cells = looks.map(
    ({ letters, classes, title }, index) =>
      html`<a class="cell ${classes}" href="${page}${index}" tabindex="-1" title="Slot ${index}: ${title}" data-index=${index}><b>${letters}</b></a>`,
  );
  return html`
    <div class="slot-grid ${SIZES.find(([, most]) => count <= most)?.[0]}" role="group" aria-label="Slots by owner">${cells}</div>
    <p class="caption slot-key">
      <span><i class="cell color-0"></i>owned</span>
      <span><i class="cell color-0 stepping-down"></i>stepping down</span>
      <span><i class="cell unowned"></i>no owner</span>
    </p>`;
};

/** @type {(member: Member, isFaded: boolean) => Look} */
const lookOf = (member, isFaded) => {
  const [letters, bytes] = [lettersOf(member.mark), fromBase64(member.value)];
  const label = (decode(bytes) ?? escaped(bytes)) || labelOf(member);
  return {
    letters,
    classes: isFaded ? "faded" : `color-${member.mark % COLORS}`,
    title: `${letters}, ${visible(clipped(label, 80))}`,
  };
};
