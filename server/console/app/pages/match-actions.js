// What an operator can do with the matches of a search. The search may be old, so an action applies only to the jobs
// that still match. However it ends, the search is repeated.

import { ApiError, call, callStreaming } from "../api.js";
import { html } from "../html.js";
import { count, counted } from "../text/format.js";
import { button, name } from "../widgets/basics.js";
import { ask } from "../widgets/dialog.js";
import { haltGuard, haltsGroup, haltWarning, isUnfinished, requeued } from "./queue-actions.js";

/** @import { JobSearch, Match } from "./job-search.js" */
/** `conditions` describes the search. @typedef {{queue: string, search: JobSearch, conditions: View}} Searched */
/** @typedef {{search: RequestOf<"queue/find">, numbers: string[]}} Change */

/** This many job numbers fit into a request, even under the lowest limit that a member can have. */
const NUMBERS_MAX = 25_000;

/** @type {(searched: Searched) => View} */
export const matchButtons = (searched) => {
  const dead = searched.search.matches.filter((it) => it.status === "DEAD");
  const open = searched.search.matches.filter(isUnfinished);
  return [
    dead.length > 0 && button(`Redrive ${counted(dead.length, "dead job")}`, () => redrive(searched, dead)),
    open.length > 0 && button(`Cancel ${counted(open.length, "job")}`, () => cancel(searched, open), { kind: "risky" }),
  ];
};

/** @type {(searched: Searched, jobs: Match[]) => void} */
const redrive = ({ queue, search, conditions }, jobs) => {
  const request = restricted({ ...search.request, dead_only: true }, jobs);
  let redriven = 0;
  /** @param {(text: string) => void} progress */
  const run = async (progress) => {
    let skipped = 0;
    for await (const step of change("queue/redrive_matching", request)) {
      redriven += step.numbers.length;
      skipped += step.skipped.length;
      if (!step.done) progress(`${count(redriven)} of ${count(jobs.length)}`);
    }
    const rest = jobs.length - redriven - skipped;
    return requeued(redriven, skipped) + (rest > 0 ? ` ${count(rest)} had changed meanwhile.` : "");
  };
  ask({
    title: html`Redrive ${counted(jobs.length, "dead job")} of ${name(queue)}?`,
    body: html`${conditions}<p>They will run again, with all their attempts.</p>${rangeWarning(request)}`,
    confirm: "Redrive",
    run: (_, progress) => run(progress).finally(() => search.restart()),
  });
};

/** @type {(searched: Searched, jobs: Match[]) => void} */
const cancel = ({ queue, search, conditions }, jobs) => {
  const request = restricted(search.request, jobs);
  const halts = jobs.filter(haltsGroup).length;
  const checkHalts = haltGuard(halts);
  let cancelled = 0;
  /** @param {(text: string) => void} progress */
  const run = async (progress) => {
    checkHalts(await countHalts(request, progress));
    for await (const step of change("queue/cancel_matching", request)) {
      cancelled += step.numbers.length;
      if (step.done) continue;
      const isChecking = step.changed === "0";
      progress(`${isChecking ? `Checked ${count(step.matched)}` : count(cancelled)} of ${count(jobs.length)}`);
    }
    const rest = jobs.length - cancelled;
    const spared = rest > 0 ? ` ${count(rest)} had finished or changed meanwhile.` : "";
    return `Cancelled ${counted(cancelled, "job")}.${spared}`;
  };
  ask({
    title: html`Cancel ${counted(jobs.length, "job")} of ${name(queue)}?`,
    body: [
      conditions,
      html`<p>They are deleted for good. The workers of running ones are told to stop.</p>`,
      search.state === "stopped" &&
        html`<p>The search has not finished. Later matches stay, and may start once these no longer hold them back.</p>`,
      rangeWarning(request),
      haltWarning(halts),
    ],
    confirm: "Cancel jobs",
    isRisky: true,
    run: (_, progress) => run(progress).finally(() => search.restart()),
  });
};

/**
 * Restricts a search to these jobs, which are sorted by number. If they are too many to name, their range has to do:
 * only within one call does the member cancel jobs before those that hold them back.
 * @type {(search: RequestOf<"queue/find">, jobs: Match[]) => Change}
 */
const restricted = (search, jobs) => ({
  search: { ...search, after: String(BigInt(jobs[0].number) - 1n), up_to: jobs[jobs.length - 1].number },
  numbers: jobs.length <= NUMBERS_MAX ? jobs.map((it) => it.number) : [],
});

/** @type {(request: Change) => View} */
const rangeWarning = ({ search, numbers }) =>
  numbers.length === 0 &&
  html`<p>This includes any job up to number ${search.up_to} that has come to match since the search.</p>`;

/** How many of the jobs halt their groups now. @type {(request: Change, progress: (text: string) => void) => Promise<number>} */
const countHalts = async ({ search, numbers }, progress) => {
  const named = new Set(numbers);
  let [halts, examined, after] = [0, 0, search.after];
  while (after !== search.up_to) {
    const step = await call("queue/find", { ...search, after, dead_only: true, body_bytes_max: 1 });
    halts += step.jobs.filter((it) => haltsGroup(it) && (named.size === 0 || named.has(it.number))).length;
    [examined, after] = [examined + Number(step.examined), step.after];
    progress(`Checked ${counted(examined, "dead job")}`);
  }
  return halts;
};

/**
 * The member's reports, up to the last one.
 * @param {"queue/cancel_matching" | "queue/redrive_matching"} method
 * @param {Change} request
 */
async function* change(method, request) {
  let isDone = false;
  try {
    for await (const step of callStreaming(method, request)) {
      isDone = step.done;
      yield step;
    }
  } catch (error) {
    if (!isDone) throw error;
  }
  if (!isDone) throw new ApiError("the response was cut off", 0);
}
