// What is wrong with the cluster, as the member that serves the console sees it.

import { call } from "../api.js";
import { html } from "../html.js";
import { highestApplied, reportOf, reports } from "../load.js";
import { isLeaderless, member, now } from "../member.js";
import { count, duration, size } from "../text/format.js";
import { button, name, prose } from "../widgets/basics.js";
import { ask } from "../widgets/dialog.js";
import { diskFindings } from "./disk.js";

/** Under load, a healthy member trails by some hundred entries. */
const LAG_MAX = 5000;
const QUOTA_WARNING = 0.8;
const CLOCK_WRONG_MS = 1000;
/** How long a member uses an issuer's keys after it has last fetched them. */
const ISSUER_KEYS_KEPT_MS = 24 * 3_600_000;

/** @type {(other: Api<"Member">) => Api<"PeerStatus"> | undefined} */
export const peerOf = (other) => member().peers.find((peer) => peer.member_id === other.id);

/** The log entries that a member lacks, if that is known. @type {(other: Api<"Member">) => number | undefined} */
export const lagOf = (other) => {
  if (isLeaderless()) return undefined;
  const known = [reportedLag(other), observedLag(other)].filter((it) => it !== undefined);
  return known.length > 0 ? Math.max(0, ...known) : undefined;
};

/** Without the leader's report, all others could be equally far behind. @type {(other: Api<"Member">) => number | undefined} */
const reportedLag = (other) => {
  const report = reportOf(member().status.header.leader_id) && reportOf(other.id);
  return report && highestApplied(reports() ?? []) - Number(report.applied_index);
};

/** A member knows its own, and the leader also that of a member that does not report. @type {(other: Api<"Member">) => number | undefined} */
const observedLag = (other) => {
  const { status } = member();
  const index = other.id === status.header.member_id ? status.applied_index : peerOf(other)?.stored_index;
  return index === undefined ? undefined : Number(status.committed_index) - Number(index);
};

/** The worst comes first. @type {() => Finding[]} */
export const clusterFindings = () => [
  ...availability(),
  ...space(),
  ...storage(),
  ...diskFindings(),
  ...issuers(),
  ...lagging(),
  ...clocks(),
  ...timestampsAhead(),
  ...upgrade(),
];

/** @type {() => Finding[]} */
const availability = () => {
  const { members } = member().status;
  const down = members.filter((it) => peerOf(it)?.reachable === false);
  const names = down.map((it, at) => [at ? ", " : "", name(it.name || it.peer_urls[0])]);
  if (isLeaderless()) {
    const cause = down.length
      ? html`This member cannot reach ${names}. Restart them, or repair the network. If most members are lost for good, restart a survivor with <code>--force-new-cluster</code>.`
      : "An election normally takes a second. If this persists, other members are hung or their disks are: check their logs.";
    return [{ tone: "danger", title: "No leader: reads and writes fail at this member", detail: cause }];
  }
  if (down.length === 0) return [];
  const title = html`${names} ${down.length > 1 ? "are" : "is"} unreachable`;
  return [
    {
      tone: "warning",
      title,
      detail: "The cluster still works, but tolerates fewer failures. Restart or replace what has failed.",
    },
  ];
};

/** What a lack of space rejects. The NOSPACE alarm has its own finding, with buttons. @type {() => Finding[]} */
const space = () => {
  const { alarms, space_notices } = member().status;
  return space_notices
    .filter(({ limit }) => limit !== "quota" || !alarms.includes("NOSPACE"))
    .map(({ kind, summary, remedy }) => ({
      tone: kind === "history" ? "warning" : "danger",
      title: capitalized(summary),
      detail: `${capitalized(remedy)}.`.split("`").map((part, at) => (at % 2 ? html`<code>${part}</code>` : part)),
    }));
};

/** @type {(text: string) => string} */
const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @type {() => Finding[]} */
const storage = () => {
  const { status, quota_bytes, is_root } = member();
  const isFull = status.alarms.includes("NOSPACE");
  if (!isFull && Number(status.state_bytes) < QUOTA_WARNING * Number(quota_bytes)) return [];
  const used = `${size(status.state_bytes)} of ${size(quota_bytes)} are used.`;
  return [
    {
      id: "storage",
      tone: isFull ? "danger" : "warning",
      title: isFull ? "NOSPACE alarm: writes that need space are rejected" : "Storage is nearly full",
      detail: `${used} Compact the history, or delete keys and jobs${isFull ? ", and then clear the alarm" : ""}. The command "conclave kv usage" shows which keys take the space.`,
      fix: is_root && [
        status.compacted_revision !== status.header.revision &&
          button("Compact", () => compact(status.header.revision)),
        isFull && button("Clear alarm", disarm),
      ],
    },
  ];
};

/** @type {() => Finding[]} */
const issuers = () => {
  const { issuers, member_name } = member().status;
  return issuers
    .filter((issuer) => issuer.problem)
    .map((issuer) => {
      const left = Number(issuer.fetched_ms) + ISSUER_KEYS_KEPT_MS - now();
      const effect =
        left > 0
          ? `Its last keys stay in use for another ${duration(left)}.`
          : "Until it can, it accepts no token of that issuer.";
      return {
        tone: left > 0 ? "warning" : "danger",
        title: html`${name(member_name)} cannot fetch the keys of the issuer ${name(issuer.name)}`,
        detail: html`${effect} The cause: ${prose(issuer.problem)}`,
      };
    });
};

/** @type {() => Finding[]} */
const lagging = () =>
  member()
    .status.members.filter((it) => peerOf(it)?.reachable !== false && (lagOf(it) ?? 0) > LAG_MAX)
    .map((it) => ({
      tone: "warning",
      title: html`${name(it.name)} is ${count(lagOf(it) ?? 0)} log entries behind`,
      detail: "That is normal after a restart. If it does not shrink, check the member's disk and network.",
    }));

/** @type {() => Finding[]} */
const clocks = () => {
  const { clocks, members } = member().status;
  return clocks
    .filter((clock) => Math.abs(Number(clock.ahead_ms)) >= CLOCK_WRONG_MS)
    .map(({ member_id, ahead_ms }) => ({
      tone: "warning",
      title: html`CLOCK alarm: the clock of ${name(members.find((it) => it.id === member_id)?.name ?? "a member")} is ${duration(Math.abs(Number(ahead_ms)))} ${Number(ahead_ms) > 0 ? "ahead" : "behind"}`,
      detail: "Schedules and due times follow the majority of the clocks. Check the time synchronization.",
    }));
};

/** @type {() => Finding[]} */
export const timestampsAhead = () => {
  const { timestamps_ahead_ms } = member().status;
  if (timestamps_ahead_ms === "0") return [];
  return [
    {
      tone: "warning",
      title: `Timestamps are ${duration(timestamps_ahead_ms)} ahead of the clock`,
      detail: html`They were raised, or a clock is or was wrong. They stay in order, but a restore could repeat them: until the clock has caught up, restore with <code>--min-timestamp</code>.`,
    },
  ];
};

/** @type {() => boolean} */
export const isUpgrading = () => {
  const { members, version, apply_version } = member().status;
  const isMixed = members.some((it) => it.version && it.version !== version);
  const isAnyAhead = members.some((it) => it.apply_version_max > apply_version);
  return apply_version > 0 && (isMixed || isAnyAhead);
};

/** @type {() => Finding[]} */
const upgrade = () => {
  if (!isUpgrading()) return [];
  const { apply_version } = member().status;
  return [
    {
      tone: "info",
      title: `An upgrade is unfinished: apply version ${apply_version} is in force`,
      detail: html`To finish it, run the same version on every member, without <code>--hold-upgrade</code>.`,
    },
  ];
};

/** @type {(revision: string) => void} */
const compact = (revision) =>
  ask({
    title: `Discard the history before revision ${revision}?`,
    body: html`<p>Current values stay. Older versions can no longer be read, watched or restored.</p>`,
    confirm: "Compact",
    isRisky: true,
    run: () => call("cluster/compact", { revision }).then(() => "Compacted the history."),
  });

const disarm = () =>
  ask({
    title: "Clear the NOSPACE alarm?",
    body: html`<p>It is raised again if storage is still full.</p>`,
    confirm: "Clear alarm",
    run: () => call("cluster/disarm").then(() => "Cleared the alarm."),
  });
