// The job bodies on the members' disks.

import { html } from "../html.js";
import { reportOf } from "../load.js";
import { member } from "../member.js";
import { count, size } from "../text/format.js";
import { link, muted, name } from "../widgets/basics.js";

/** @typedef {Api<"QueueDiskStatus">} Disk */

/** As in the alert. The largest queues stop at 15/16. */
const USED_WARNING = 0.75;

/** @type {(other: Api<"Member">) => Disk | undefined} */
const diskOf = ({ id }) => {
  const { status } = member();
  return id === status.header.member_id ? status.queue_disk : reportOf(id)?.queue_disk;
};

/** @type {() => {title: View, disk: Disk}[]} */
const knownDisks = () =>
  member().status.members.flatMap((it) => {
    const disk = diskOf(it);
    return disk ? [{ title: name(it.name), disk }] : [];
  });

/** None while all bodies are in memory. @type {() => [string, View, View][]} */
export const diskTiles = () => {
  const { used_bytes, limit_bytes } = member().status.queue_disk;
  if (limit_bytes === "0") return used_bytes === "0" ? [] : [["Bodies on disk", size(used_bytes), "no new ones"]];
  const meter = html`<meter aria-label="Disk space for job bodies" value=${used_bytes} max=${limit_bytes}></meter>`;
  return [["Bodies on disk", size(used_bytes), [`of ${size(limit_bytes)}`, meter]]];
};

/** @type {(other: Api<"Member">) => View} */
export const diskUse = (other) => {
  const disk = diskOf(other);
  if (!disk) return muted("unknown");
  const bodies = disk.file_bytes !== "0" && html`<br>${muted(`${size(disk.file_bytes)} bodies`)}`;
  return html`<span>${size(disk.free_bytes)} free${bodies}</span>`;
};

/** @type {() => Finding[]} */
export const diskFindings = () => [...runningOut(), ...missingBodies()];

/** Once jobs are rejected, the server's notices take over. @type {() => Finding[]} */
const runningOut = () => {
  const disk = member().status.queue_disk;
  if (disk.is_short) return [];
  const [used, limit] = [Number(disk.used_bytes), Number(disk.limit_bytes)];
  if (limit === 0 || used < USED_WARNING * limit) return [];
  const remedy = disk.limited_by_free_space ? freeSpace() : html`raise <code>--queue-disk-bytes</code> on all members`;
  const use = `Job bodies use ${size(used)} of ${size(limit)}.`;
  return [
    {
      tone: "warning",
      title: "Disk space for jobs is running out",
      detail: html`${use} Drain or purge the largest ${link("queues", {}, "queues")}, or ${remedy}.`,
    },
  ];
};

/** A member that has not reported may be the fullest. @type {() => View} */
const freeSpace = () => {
  const all = knownDisks().sort((a, b) => Number(a.disk.free_bytes) - Number(b.disk.free_bytes));
  const among = all.length < member().status.members.length ? " among the members that have reported" : "";
  return html`free some space on ${all[0].title}, which has the least${among}: ${size(all[0].disk.free_bytes)}`;
};

/** @type {() => Finding[]} */
const missingBodies = () =>
  knownDisks()
    .filter(({ disk }) => disk.missing_bodies !== "0")
    .map(({ title, disk }) => ({
      tone: "warning",
      title: html`Job bodies are missing or corrupt on ${title}: ${count(disk.missing_bodies)}`,
      detail:
        "It fetches them from the other members. If the number does not shrink, start the members that are down, or cancel the jobs that its log names. Check its disk too.",
    }));
