import { call } from "../api.js";
import { html } from "../html.js";
import { loadNames } from "../paging.js";
import { changed, href } from "../route.js";
import { keyText } from "../text/bytes.js";
import { count, counted, duration, quoted, ranges } from "../text/format.js";
import { badge, link, muted, name, named } from "../widgets/basics.js";
import { card, empty, emptyList, header, pager, panel, search, table, tiles } from "../widgets/layout.js";
import { preview } from "../widgets/value.js";
import { bench, isBenched, party } from "./contenders.js";
import { memberButtons, resumeButton } from "./slot-actions.js";
import { marked, slotGrid, swatch } from "./slot-grid.js";

/** @import { Member } from "./slot-grid.js" */

/** Per member of the legend. */
const RANGES_SHOWN = 8;

/** @type {(id: string) => string} */
const example = (id) => `conclave slots ${quoted(id)} host-1 --count 16 -- sleep 60`;

/** @type {Page<{rows: Api<"SlotsInfo">[], next?: string}>} */
export const slots = {
  section: "slots",
  title: () => "Slots",
  load: (params) =>
    loadNames(
      params,
      (/** @type {Api<"SlotsInfo">} */ it) => it.name,
      (request) => call("slots/list", request).then((it) => [it.slots, it.more]),
    ),
  view: ({ rows, next }) => [
    header({
      title: "Slots",
      note: "Fenced shards, spread evenly over the live instances of a service.",
      actions: search("Name prefix", "prefix"),
    }),
    panel(slotsTable(rows)),
    pager(next),
  ],
};

/** @type {(rows: Api<"SlotsInfo">[]) => View} */
const slotsTable = (rows) => {
  if (rows.length === 0) return emptyList("slots", "Slots exist while they have a member:", example("shards"));
  return table(rows, (it) => it.name, [
    ["Name", (it) => named("slot-map", it.name)],
    ["Slots", (it) => count(it.count), "number"],
    ["Members", (it) => count(it.members_total), "number"],
    ["Benched", (it) => unsettled(it.members_benched), "short"],
    ["No owner", (it) => unsettled(it.count - it.owned), "short"],
    ["Stepping down", (it) => unsettled(it.stepping_down), "short"],
  ]);
};

/** @type {(number: number) => View} */
const unsettled = (number) => (number > 0 ? badge("warning", count(number)) : muted("0"));

/** @type {Page<{info?: Api<"SlotsInfo">, members: Member[]}>} */
export const slotMap = {
  section: "slots",
  title: (params) => params.name ?? "Slots",
  async load(params, previous) {
    if (!params.name) throw new Error("the URL names no slots");
    const info = (await call("slots/list", { name: params.name })).slots.at(0);
    return { info, members: marked(info?.members ?? [], previous?.members) };
  },
  view: ({ info, members }, { name: id = "", member }) => [
    header({
      title: name(id),
      trail: [link("slots", {}, "Slots")],
      actions: info && search("Slot number", "slot", (index) => href("election", { name: `${id}/${index.trim()}` })),
    }),
    info
      ? ownership(info, members, member)
      : panel(empty("These slots have no members", "To join for a minute:", example(id))),
  ],
};

/** @type {(info: Api<"SlotsInfo">, members: Member[], selectedId?: string) => View} */
const ownership = (info, members, selectedId) => {
  const selected = members.find((it) => it.id === selectedId);
  return [
    tiles([
      ["Slots", count(info.count)],
      ["Members", count(info.members_total), info.members_benched > 0 && `${count(info.members_benched)} benched`],
      ["No owner", count(info.count - info.owned)],
      ["Stepping down", count(info.stepping_down)],
    ]),
    card(
      "Owners",
      slotGrid(info, members, selected),
      selected && html`<a class="button" href=${changed({ member: undefined })}>Show all members</a>`,
    ),
    card("Members", [
      legend(info, selected ? [selected] : members, selected !== undefined),
      selected && html`<p class="caption">All its slots: ${ranges(selected.slots).join(", ") || "none"}</p>`,
      members.some(isBenched) &&
        html`<p class="caption">Benched: it has failed recently, and gets new slots only if all healthy instances have twice their share.</p>`,
    ]),
    absentCard(info),
    blockedCard(info),
  ];
};

/** @type {(info: Api<"SlotsInfo">) => View} */
const absentCard = ({ name: id, drained_absent: values }) =>
  values.length > 0 &&
  card("Drained and absent", [
    table(values, (it) => it, [
      ["Value", preview],
      ["Actions", (it) => resumeButton(id, it), "action"],
    ]),
    html`<p class="caption">A member that joins with such a value gets no slots. The drain ends after a week without one.</p>`,
  ]);

/** @type {(info: Api<"SlotsInfo">) => View} */
const blockedCard = ({ name: id, blocked }) =>
  blocked.length > 0 &&
  card(
    "Blocked slots",
    table(blocked, (it) => String(it.index), [
      ["Slot", (it) => link("election", { name: `${id}/${it.index}` }, String(it.index)), "short"],
      ["Key", (it) => link("key", { key: keyText(it.key) }, name(keyText(it.key)))],
      ["Until", blockedUntil, "time"],
    ]),
  );

/** @type {(slot: Api<"BlockedSlot">) => string} */
const blockedUntil = ({ delay_left_ms: left }) =>
  left === undefined ? "the key is deleted" : `the lock-delay ends in ${duration(left)}`;

/** @type {(info: Api<"SlotsInfo">, members: Member[], isSelected: boolean) => View} */
const legend = (info, members, isSelected) =>
  table(members, (it) => it.id, [
    ["Value", (it) => [swatch(it), preview(it.value)]],
    ["Session", party],
    ["Share", (it) => [share(it, info.count), bench(it)], "text"],
    ["Slots", (it) => [firstRanges(it.slots), !isSelected && highlightLink(it)], "text"],
    ["Actions", (it) => memberButtons(info.name, it), "buttons"],
  ]);

/** @type {(member: Member) => View} */
const highlightLink = ({ id }) => html`<div><a href=${changed({ member: id })}>Highlight</a></div>`;

/** @type {(member: Member, total: number) => View} */
const share = ({ slots: owned, stepping_down, draining, drained }, total) => [
  counted(owned.length, "slot"),
  muted(` · ${Number(((100 * owned.length) / total).toPrecision(3))}%`),
  stepping_down.length > 0 && html`<div>${badge("warning", `${count(stepping_down.length)} stepping down`)}</div>`,
  draining && html`<div>${badge("neutral", "leaving")}</div>`,
  drained && html`<div>${badge("info", owned.length > 0 ? "draining" : "drained")}</div>`,
];

/** @type {(indexes: number[]) => View} */
const firstRanges = (indexes) => {
  const all = ranges(indexes);
  if (all.length === 0) return muted("none");
  return all.slice(0, RANGES_SHOWN).join(", ") + (all.length > RANGES_SHOWN ? ", …" : "");
};
