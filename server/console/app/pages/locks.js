import { call } from "../api.js";
import { html } from "../html.js";
import { loadNames } from "../paging.js";
import { count, duration, quoted } from "../text/format.js";
import { badge, link, mono, muted, name, named } from "../widgets/basics.js";
import { card, empty, emptyList, findings, header, pager, panel, search, table } from "../widgets/layout.js";
import { age, deadlockFindings, holdersTable, mode, party, waitersTable } from "./contenders.js";
import { loadTimeline, timelineLink, timelineView } from "./timeline.js";
import { waitGraph } from "./wait-graph.js";

/** @type {Page<{rows: Api<"LockInfo">[], next?: string, report: Api<"DeadlocksResponse">}>} */
export const locks = {
  section: "locks",
  title: () => "Locks",
  async load(params) {
    const list = loadNames(
      params,
      (/** @type {Api<"LockInfo">} */ it) => it.name,
      (request) => call("lock/list", request).then((it) => [it.locks, it.more]),
    );
    const [page, report] = await Promise.all([list, call("lock/deadlocks")]);
    return { ...page, report };
  },
  view: ({ rows, next, report: { deadlocks, truncated } }, params) => [
    header({
      title: "Locks",
      note: truncated && "There are too many contenders to find every deadlock.",
      actions: search("Name prefix", "prefix"),
    }),
    findings(deadlockFindings(deadlocks)),
    deadlocks.length > 0 && waitGraph(rows, deadlocks),
    panel(
      rows.length > 0
        ? lockTable(rows)
        : emptyList("locks", "A lock exists while someone holds it:", "conclave lock deploy -- sleep 60"),
    ),
    pager(next),
    timelineLink("lock", rows, params),
    deadlocks.length === 0 && waitGraph(rows, []),
  ],
};

/** @type {(rows: Api<"LockInfo">[]) => View} */
const lockTable = (rows) =>
  table(rows, (it) => it.name, [
    ["Name", (it) => named(it.holder.candidate ? "election" : "lock", it.name)],
    [
      "Holder",
      (it) => [party(it.holder), it.other_holders_total !== "0" && muted(` and ${count(it.other_holders_total)} more`)],
    ],
    ["Mode", (it) => minimumHold(it) || mode(it.holder), "medium"],
    ["Token", (it) => mono(it.holder.token), "medium"],
    ["Age", (it) => age(it.holder), "number"],
    ["Waiters", (it) => (it.waiters_total === "0" ? muted("0") : count(it.waiters_total)), "number"],
  ]);

/** @type {(info: Api<"LockInfo">) => View} */
const minimumHold = ({ at_least_left_ms: left }) => left !== undefined && badge("info", `at least ${duration(left)}`);

/** @type {Page<{info?: Api<"LockInfo">, deadlocks: Api<"Deadlock">[], timeline: import("./timeline.js").Timeline}>} */
export const lock = {
  section: "locks",
  title: (params) => params.name ?? "Lock",
  async load(params, previous) {
    if (!params.name) throw new Error("the URL names no lock");
    const [{ locks }, { deadlocks }, timeline] = await Promise.all([
      call("lock/list", { name: params.name }),
      call("lock/deadlocks"),
      loadTimeline(params, previous?.timeline),
    ]);
    return {
      info: locks[0],
      timeline,
      deadlocks: deadlocks.filter(({ waits }) => waits.some((wait) => wait.lock === params.name)),
    };
  },
  view: ({ info, deadlocks, timeline }, { name: id = "", ...params }) => [
    header({ title: name(id), trail: [link("locks", {}, "Locks")] }),
    findings(deadlockFindings(deadlocks)),
    info
      ? contended(info, deadlocks)
      : panel(empty("This lock is free", "To hold it for a minute:", `conclave lock ${quoted(id)} -- sleep 60`)),
    timelineView(timeline, params),
  ],
};

/** @type {(info: Api<"LockInfo">, deadlocks: Api<"Deadlock">[]) => View} */
const contended = (info, deadlocks) => [
  card("Holders", [
    holdersTable(info.name, [info.holder, ...info.other_holders], 1 + Number(info.other_holders_total)),
    info.at_least_left_ms !== undefined &&
      html`<p class="caption">Minimum hold: this lock is not granted again for ${duration(info.at_least_left_ms)}, even after a release.</p>`,
  ]),
  card(
    "Waiters, in order",
    info.waiters_total === "0" ? empty("Nobody is waiting") : waitersTable(info.waiters, Number(info.waiters_total)),
  ),
  waitGraph([info], deadlocks),
];
