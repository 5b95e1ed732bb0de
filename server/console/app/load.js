// The load of all members. The member that responds asks the others, so it does not matter which one does.

import { call } from "./api.js";
import { redraw } from "./poller.js";
import { Samples } from "./samples.js";

/** @typedef {Api<"MemberLoad">} Report */

/** For how long the last reports outlast calls that fail. */
const KEPT_MS = 30_000;

/** @type {Samples<Report[]>} */
export const loadSamples = new Samples();

/** @type {{all: Report[], time: number} | undefined} */
let latest;
let isPending = false;

/** Nothing waits for it, since it takes half a second while a member hangs. */
export async function sampleLoad() {
  if (isPending) return;
  isPending = true;
  const time = Date.now();
  // The member's own poll reports failures.
  const all = (await call("inspect/callers", {}).catch(() => undefined))?.members;
  isPending = false;
  if (all) loadSamples.add(all, time);
  if (all || !latest || time - latest.time > KEPT_MS) latest = { all: all ?? [], time };
  redraw();
}

/** Those of the members that have reported; `undefined` until the first call ends. */
export const reports = () => latest?.all;

/** @type {(memberId: string, all?: Report[]) => Report | undefined} */
export const reportOf = (memberId, all = reports()) => all?.find((it) => it.member_id === memberId);

/** @type {(all: Report[]) => number} */
export const highestApplied = (all) => Math.max(...all.map((it) => Number(it.applied_index)));
