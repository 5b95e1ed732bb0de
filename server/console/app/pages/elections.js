import { call } from "../api.js";
import { html } from "../html.js";
import { loadNames } from "../paging.js";
import { count, quoted } from "../text/format.js";
import { badge, link, mono, name, named } from "../widgets/basics.js";
import { card, empty, emptyList, findings, header, pager, panel, search, table } from "../widgets/layout.js";
import { preview, valueView } from "../widgets/value.js";
import { age, bench, holdersTable, party, releaseButton } from "./contenders.js";
import { moveButton } from "./slot-actions.js";
import { findSlots } from "./slot-names.js";
import { handoverFindings, priority, successors } from "./succession.js";
import { loadTimeline, timelineLink, timelineView } from "./timeline.js";

/** @type {Page<{rows: Api<"ElectionInfo">[], next?: string}>} */
export const elections = {
  section: "elections",
  title: () => "Elections",
  load: (params) =>
    loadNames(
      params,
      (it) => it.name,
      (request) => call("election/list", request).then((it) => [it.elections, it.more]),
    ),
  view: ({ rows, next }, params) => [
    header({ title: "Elections", actions: search("Name prefix", "prefix") }),
    panel(
      rows.length > 0
        ? electionTable(rows)
        : emptyList(
            "elections",
            "An election exists while it has a candidate:",
            "conclave elect primary host-1 -- sleep 60",
          ),
    ),
    pager(next),
    timelineLink("election", rows, params),
  ],
};

/** @type {(rows: Api<"ElectionInfo">[]) => View} */
const electionTable = (rows) =>
  table(rows, (it) => it.name, [
    ["Name", (it) => named("election", it.name)],
    [
      "Leader",
      ({ leader, step_down, candidates: [first] }) =>
        leader
          ? [step_down && [badge("warning", "stepping down"), " "], first && party(first)]
          : badge("warning", `none: blocked by ${obstacle(first)}`),
    ],
    ["Value", (it) => it.leader && preview(it.leader.value)],
    ["Term", (it) => it.leader && mono(it.leader.term), "medium"],
    ["Age", ({ candidates: [first] }) => first && age(first), "number"],
    ["Candidates", (it) => count(it.candidates_total), "number"],
  ]);

/** `slots` are those that the election belongs to. @type {Page<{info?: Api<"ElectionInfo">, slots?: Api<"SlotsInfo">, timeline: import("./timeline.js").Timeline}>} */
export const election = {
  section: "elections",
  title: (params) => params.name ?? "Election",
  async load(params, previous) {
    if (!params.name) throw new Error("the URL names no election");
    const [{ elections }, slots, timeline] = await Promise.all([
      call("election/list", { name: params.name }),
      findSlots(params.name),
      loadTimeline(params, previous?.timeline),
    ]);
    return { info: elections[0], slots, timeline };
  },
  view: ({ info, slots, timeline }, { name: id = "", ...params }) => [
    header({
      title: name(id),
      trail: slots ? [link("slots", {}, "Slots"), named("slot-map", slots.name)] : [link("elections", {}, "Elections")],
    }),
    info ? contested(info, slots) : panel(vacant(id, Boolean(slots))),
    timelineView(timeline, params),
  ],
};

/** @type {(id: string, isSlot: boolean) => View} */
const vacant = (id, isSlot) =>
  isSlot
    ? empty("This slot has no owner", "It goes to the member that has the fewest, unless all are leaving or drained.")
    : empty(
        "This election has no candidates",
        "To run for a minute:",
        `conclave elect ${quoted(id)} host-1 -- sleep 60`,
      );

/** A slot needs no standby. @type {(info: Api<"ElectionInfo">, slots?: Api<"SlotsInfo">) => View} */
const contested = (info, slots) => {
  const [first, next] = info.candidates;
  return [
    findings(handoverFindings(info)),
    info.leader
      ? [
          card("Leader", leaderTable(info), slots && moveButton(info, slots.members)),
          card("Proclaimed value", valueView(info.leader.value, "Proclaimed value")),
        ]
      : card(`No leader: blocked by ${obstacle(first)}`, holdersTable(info.name, [first], 1)),
    (next || !slots) && card("Successors, in order", successors(info)),
  ];
};

/** @type {(first?: Api<"Contender">) => string} */
const obstacle = (first) => (first?.delay_left_ms === undefined ? "a lock" : "a lock-delay");

/** @type {(info: Api<"ElectionInfo">) => View} */
const leaderTable = ({ name: id, candidates: [leader] }) => [
  table([leader], (it) => it.key, [
    ["Leader", (it) => [party(it), bench(it)], "text"],
    ["Priority", priority, "number"],
    ["Term", (it) => mono(it.token), "medium"],
    ["Held for", age, "medium"],
    ["Actions", (it) => releaseButton(id, it), "buttons"],
  ]),
  leader.chosen && html`<p class="caption">A transfer chose this leader, so nobody preempts it during this term.</p>`,
];
