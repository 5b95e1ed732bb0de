// What an operator can do with the matches of a search. The search may be old, so an action applies only to the jobs
// that still match. However it ends, the search is repeated.

import { call, callIfKnown, isUnknownField } from "../api.js";
import { html } from "../html.js";
import { count, counted } from "../text/format.js";
import { button, name } from "../widgets/basics.js";
import { ask } from "../widgets/dialog.js";
import { findJobs, matchOf } from "./job-search.js";
import { haltGuard, haltsGroup, haltWarning, isUnfinished, requeued } from "./queue-actions.js";

/** @import { JobSearch, Match } from "./job-search.js" */
/** `conditions` describes the search. @typedef {{queue: string, search: JobSearch, conditions: View}} Searched */

const JOBS_PER_CALL = 1000;

/** @type {(searched: Searched) => View} */
export const matchButtons = (searched) => {
  const dead = searched.search.matches.filter((it) => it.status === "DEAD");
  const open = searched.search.matches.filter(isUnfinished);
  return [
    dead.length > 0 && button(`Retry ${counted(dead.length, "dead job")}`, () => retry(searched, dead)),
    open.length > 0 && button(`Cancel ${counted(open.length, "job")}`, () => cancel(searched, open), { kind: "risky" }),
  ];
};

/** Oldest first, so that a group's jobs run in order. @type {(searched: Searched, jobs: Match[]) => void} */
const retry = ({ queue, search, conditions }, jobs) => {
  /** After a failure, the action continues with the other jobs. @type {Set<string>} */
  const tried = new Set();
  let retried = 0;
  /** @param {(text: string) => void} progress */
  const run = async (progress) => {
    for await (const step of stillMatching({ ...search.request, dead_only: true }, jobs)) {
      progress(`${count(retried)} of ${count(jobs.length)}`);
      const numbers = step.map((it) => it.number).filter((it) => !tried.has(it));
      if (numbers.length > 0) retried += (await callForDead("queue/reschedule", numbers)).numbers.length;
      for (const number of numbers) tried.add(number);
    }
    const rest = jobs.length - tried.size;
    return requeued(retried, tried.size - retried) + (rest > 0 ? ` ${count(rest)} had changed meanwhile.` : "");
  };
  ask({
    title: html`Retry ${counted(jobs.length, "dead job")} of ${name(queue)}?`,
    body: html`${conditions}<p>They will run again, with all their attempts.</p>`,
    confirm: "Retry",
    run: (_, progress) => run(progress).finally(() => search.restart()),
  });
};

/** @type {(searched: Searched, jobs: Match[]) => void} */
const cancel = ({ queue, search, conditions }, jobs) => {
  const halts = jobs.filter(haltsGroup).length;
  const checkHalts = haltGuard(halts);
  let cancelled = 0;
  /** @param {(text: string) => void} progress */
  const run = async (progress) => {
    /** @type {Match[]} */
    const still = [];
    for await (const step of stillMatching(search.request, jobs)) {
      still.push(...step);
      progress(`Checked ${count(still.length)} of ${count(jobs.length)}`);
    }
    checkHalts(still.filter(haltsGroup).length);
    for (const numbers of perCall(await blockersLast(still, progress))) {
      progress(`${count(cancelled)} of ${count(jobs.length)}`);
      const { dead_only } = search.request;
      const deleted = await (dead_only ? callForDead("queue/delete", numbers) : call("queue/cancel", { numbers }));
      cancelled += deleted.numbers.length;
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
      haltWarning(halts),
    ],
    confirm: "Cancel jobs",
    isRisky: true,
    run: (_, progress) => run(progress).finally(() => search.restart()),
  });
};

/**
 * Those of the jobs that match now, oldest first and at most one call's worth at a time.
 * @param {RequestOf<"queue/find">} request
 * @param {Match[]} jobs Sorted by number.
 * @returns {AsyncGenerator<Match[]>}
 */
async function* stillMatching(request, jobs) {
  const confirmed = new Set(jobs.map((it) => it.number));
  const up_to = jobs[jobs.length - 1].number;
  let after = String(BigInt(jobs[0].number) - 1n);
  while (after !== up_to) {
    const step = await findJobs({ ...request, after, up_to, body_bytes_max: 1 });
    yield step.jobs.filter((it) => isUnfinished(it) && confirmed.has(it.number)).map(matchOf);
    after = step.after;
  }
}

/**
 * The jobs' numbers, in the order in which to cancel them. Workers run between the calls, and must not get a job
 * because the one that held it back went first.
 * @type {(jobs: Match[], progress: (text: string) => void) => Promise<string[]>}
 */
const blockersLast = async (jobs, progress) => {
  const newestFirst = jobs.map((it) => it.number).reverse();
  if (jobs.length <= JOBS_PER_CALL) return newestFirst;
  /** @type {{number: string, rank: bigint}[]} */
  const ranked = [];
  for (const numbers of perCall(newestFirst)) {
    progress(`Sorted ${count(ranked.length)} of ${count(jobs.length)}`);
    const found = await callIfKnown("queue/rank", { numbers });
    if (!found) return newestFirst;
    ranked.push(...numbers.map((number, at) => ({ number, rank: BigInt(found.ranks[at]) })));
  }
  return ranked.sort((a, b) => Number(a.rank - b.rank)).map((it) => it.number);
};

/** @type {(numbers: string[]) => string[][]} */
const perCall = (numbers) =>
  Array.from({ length: Math.ceil(numbers.length / JOBS_PER_CALL) }, (_, at) =>
    numbers.slice(at * JOBS_PER_CALL, (at + 1) * JOBS_PER_CALL),
  );

/**
 * Spares a job that was redriven meanwhile. A member before 0.1.4 does so only if it is running.
 * @type {(method: "queue/delete" | "queue/reschedule", numbers: string[]) => Promise<{numbers: string[]}>}
 */
const callForDead = (method, numbers) =>
  call(method, { numbers, dead_only: true }).catch((error) => {
    if (isUnknownField(error)) return call(method, { numbers });
    throw error;
  });
