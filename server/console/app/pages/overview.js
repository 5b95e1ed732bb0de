import { call } from "../api.js";
import { html } from "../html.js";
import { consoleOf, isFresh, isLeaderless, member } from "../member.js";
import { count, counted, size } from "../text/format.js";
import { badge, link, muted, name } from "../widgets/basics.js";
import { card, findings, header, table, tiles } from "../widgets/layout.js";
import { callersView } from "./callers.js";
import { clusterFindings, isUpgrading, lagOf, peerOf } from "./cluster-findings.js";
import { deadlockFinding } from "./contenders.js";
import { diskTiles, diskUse } from "./disk.js";
import { loadCharts, requestsTo, unreported } from "./member-load.js";
import { queueFindings } from "./queue-findings.js";
import { remember } from "./queue-samples.js";

const QUEUES_CHECKED = 200;
const FINDINGS_SHOWN = 8;

/** @typedef {{deadlocks: Api<"Deadlock">[], queues: Api<"QueueInfo">[], more: boolean, isChecked: boolean}} Checks */

/** @type {Checks} */
const UNCHECKED = { deadlocks: [], queues: [], more: false, isChecked: false };

/** @type {Page<Checks>} */
export const overview = {
  section: "overview",
  title: () => "Overview",
  initial: UNCHECKED,
  load: () => loadChecks(),
  view(checks) {
    const { status } = member();
    const omission = unreported();
    return [
      header({
        title: "Overview",
        note: html`Conclave ${status.version}, as ${name(status.member_name)} sees it.`,
      }),
      findings(attention(checks)),
      figures(),
      loadCharts(),
      omission && html`<p class="muted" role="note">${omission}</p>`,
      card("Members", members()),
      callersView(),
    ];
  },
};

/** @type {() => Promise<Checks>} */
const loadChecks = async () => {
  if (isLeaderless()) return UNCHECKED;
  const [{ deadlocks }, { queues, more }] = await Promise.all([
    call("lock/deadlocks"),
    call("queue/list", { limit: QUEUES_CHECKED }),
  ]);
  remember(queues);
  return { deadlocks, queues, more, isChecked: true };
};

/** @type {(checks: Checks) => Finding[]} */
const attention = ({ deadlocks, queues, more, isChecked }) => {
  const all = [
    ...clusterFindings(),
    ...deadlocks.map((it) => deadlockFinding(it, html`<a class="button" href="#/locks">Show the wait graph</a>`)),
    ...queues.flatMap((it) => queueFindings(it).filter(({ tone }) => tone !== "info")),
  ];
  const note = more ? `Only the first ${QUEUES_CHECKED} queues are checked.` : undefined;
  if (all.length === 0 && isChecked && isFresh())
    return [{ tone: "good", title: "Nothing needs attention", detail: note }];
  if (all.length <= FINDINGS_SHOWN) return all;
  const rest = counted(all.length - FINDINGS_SHOWN, "more problem");
  return [
    ...all.slice(0, FINDINGS_SHOWN),
    {
      tone: "neutral",
      title: rest,
      detail: ["See ", link("locks", {}, "locks"), " and ", link("queues", {}, "queues"), "."],
    },
  ];
};

function figures() {
  const { status, quota_bytes, peers } = member();
  const leader = status.members.find((it) => it.id === status.header.leader_id);
  const reachable = 1 + peers.filter((it) => it.reachable).length;
  const quota = html`<meter aria-label="Storage quota" value=${status.state_bytes} max=${quota_bytes}></meter>`;
  return tiles([
    ["Members", `${reachable} of ${status.members.length}`, "reachable"],
    ["Leader", leader ? name(leader.name) : "none", `term ${status.header.term}`],
    ["Sessions", link("sessions", {}, count(status.sessions)), "and leases"],
    ["Keys", link("keys", {}, count(status.keys)), `revision ${status.header.revision}`],
    ["Storage", size(status.state_bytes), [`of ${size(quota_bytes)}`, quota]],
    ...diskTiles(),
  ]);
}

function members() {
  const { status } = member();
  const { member_id, leader_id } = status.header;
  /** @type {(it: Api<"Member">) => View} */
  const state = (it) => {
    if (it.id !== member_id && !peerOf(it)?.reachable) return badge("danger", "unreachable");
    if (it.id === leader_id) return badge("info", "leader");
    return it.id === member_id ? badge("neutral", status.role) : badge("good", "reachable");
  };
  /** @type {(it: Api<"Member">) => View} */
  const title = (it) => {
    if (it.id === member_id) return [name(it.name), muted(" (this one)")];
    return consoleOf(it) ? html`<a href=${consoleOf(it)}>${name(it.name)}</a>` : name(it.name || "not started");
  };
  /** @type {(it: Api<"Member">) => View} */
  const lag = (it) => {
    const entries = lagOf(it);
    if (entries !== undefined) return entries > 0 ? `${count(entries)} behind` : "up to date";
    return muted("unknown");
  };
  /** @type {(it: Api<"Member">) => View} */
  const version = (it) => [
    it.version ? name(it.version) : muted("unknown"),
    isUpgrading() && it.apply_version_max > 0 && muted(` (accepts ${it.apply_version_max})`),
  ];
  const sorted = status.members.toSorted((a, b) => a.name.localeCompare(b.name));
  return table(sorted, (it) => it.id, [
    ["Name", title],
    ["State", state, "short"],
    ["Log entries", lag, "short"],
    ["Requests", (it) => requestsTo(it.id), "short"],
    ["Disk", diskUse, "short"],
    ["Version", version],
    ["Client address", (it) => name(it.client_urls.join(", ")), "medium"],
  ]);
}
