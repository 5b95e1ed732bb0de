// Loads the jobs of a queue's tabs.
//
// A queue that keeps keys or results may have a million finished jobs before its first unfinished
// one. So unfinished jobs are collected from the lists by state. The API has no list of blocked jobs,
// but they usually follow the job that blocks them, so they are sought after the oldest of the others.

import { call } from "../api.js";
import { PAGE_SIZE } from "../paging.js";
import { isUnfinished } from "./queue-actions.js";

/** Only a list of finished jobs has a `cursor`, where it continues. @typedef {Pick<Api<"ShowJobsResponse">, "jobs" | "more"> & {cursor?: string}} JobList */

const PREVIEW_BYTES = 200;
/** How many jobs each update examines for blocked ones. */
const EXAMINED_MAX = 1000;
/** How many steps of a search each update may take to fill a page of finished jobs. */
const STEPS_MAX = 4;

/** The states that the API lists: each one's name in URLs, its label, and its field of the queue's counts. */
export const STATES = /** @type {const} */ ([
  ["ready", "Ready", "ready"],
  ["running", "Running", "claimed"],
  ["delayed", "Delayed", "delayed"],
  ["retrying", "Retrying", "retrying"],
  ["dead", "Dead", "dead"],
]);

/** @type {(queue: Api<"QueueInfo">) => number} */
export const unfinishedCount = (queue) =>
  STATES.reduce((sum, [, , field]) => sum + Number(queue[field]), Number(queue.blocked));

/** @type {(queue: string, state: string, after?: string, limit?: number) => Promise<JobList>} */
export const loadJobs = (queue, state, after, limit = PAGE_SIZE) => {
  const request = { queue, after, limit, body_bytes_max: PREVIEW_BYTES };
  if (state === "all" || state === "ready")
    return call("queue/show", { ...request, which: state === "all" ? "ALL" : "NEXT" });
  const status = /** @type {const} */ ({ running: "CLAIMED", delayed: "DELAYED", retrying: "RETRYING", dead: "DEAD" })[
    state
  ];
  return call("inspect/jobs", { ...request, status });
};

/** At most one page, the last to finish first. @type {(queue: string, cursor?: string) => Promise<JobList>} */
export const loadFinished = async (queue, cursor = "") => {
  const jobs = [];
  for (let step = 0; step < STEPS_MAX && jobs.length < PAGE_SIZE; step++) {
    const limit = PAGE_SIZE - jobs.length;
    /** @type {Api<"FindJobsResponse">} */
    const found = await call("queue/find", { queue, finished: true, cursor, limit });
    jobs.push(...found.jobs);
    cursor = found.cursor;
    if (cursor === "") break;
  }
  return { jobs, more: cursor !== "", cursor };
};

/** At most one page. @type {(queue: Api<"QueueInfo">) => Promise<JobList>} */
export const loadUnfinished = async (queue) => {
  const present = STATES.filter(([, , field]) => queue[field] !== "0");
  const lists = await Promise.all(present.map(([state]) => loadJobs(queue.name, state)));
  if (queue.blocked !== "0") lists.push(await loadJobs(queue.name, "all", merged(lists)[0]?.number, EXAMINED_MAX));
  const jobs = merged(lists).filter(isUnfinished).slice(0, PAGE_SIZE);
  return { jobs, more: jobs.length < unfinishedCount(queue) };
};

/** Oldest first, and each job once. @type {(lists: JobList[]) => Api<"JobInfo">[]} */
const merged = (lists) => {
  const byNumber = new Map(lists.flatMap((it) => it.jobs).map((it) => [it.number, it]));
  return [...byNumber.values()].sort((a, b) => Number(BigInt(a.number) - BigInt(b.number)));
};
