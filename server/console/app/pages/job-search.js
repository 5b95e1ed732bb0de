// A search of a queue's jobs. It runs in steps, independently of the page's polls.

import { call } from "../api.js";
import { now } from "../member.js";
import { redraw } from "../poller.js";

const JOBS_KEPT = 100;
const PREVIEW_BYTES = 200;

/** @typedef {Pick<Api<"JobInfo">, "number" | "status" | "cancelled" | "halted_by">} Match */

/** Keeps little, since a million jobs may match. @type {(job: Api<"JobInfo">) => Match} */
const matchOf = ({ number, status, cancelled, halted_by }) => ({ number, status, cancelled, halted_by });

export class JobSearch {
  /** @type {"running" | "stopped" | "finished"} */
  state = "stopped";
  /** Why it has stopped by itself. @type {unknown} */
  error;
  examined = 0;
  total = 0;
  /** The first matches. @type {Api<"JobInfo">[]} */
  jobs = [];
  /** When the last of those was found, on the member's clock. */
  foundMs = 0;
  /** All matches, as they were when found. @type {Match[]} */
  matches = [];
  /** Where the next step begins. @type {RequestOf<"queue/find">} */
  #cursor = {};
  /** Identifies the loop that may continue. */
  #round = 0;
  request;
  #signal;

  /**
   * Starts at once.
   * @param {RequestOf<"queue/find">} request
   * @param {AbortSignal} signal Ends it for good.
   */
  constructor(request, signal) {
    this.request = request;
    this.#signal = signal;
    this.resume();
  }

  /** Keeps the matches so far, and adds none until `resume`. */
  stop() {
    this.#round++;
    if (this.state === "running") this.state = "stopped";
    redraw();
  }

  restart() {
    Object.assign(this, { examined: 0, jobs: [], matches: [] });
    this.#cursor = {};
    this.resume();
  }

  async resume() {
    const round = ++this.#round;
    [this.state, this.error] = ["running", undefined];
    while (this.state === "running" && !this.#signal.aborted) {
      const [outcome] = await Promise.allSettled([this.#step()]);
      if (round !== this.#round) return;
      if (outcome.status === "fulfilled") this.#add(outcome.value);
      else [this.state, this.error] = ["stopped", outcome.reason];
      redraw();
    }
  }

  #step() {
    // A limit of 0 would mean whole bodies.
    const body_bytes_max = this.jobs.length < JOBS_KEPT ? PREVIEW_BYTES : 1;
    return call("queue/find", { ...this.request, ...this.#cursor, body_bytes_max });
  }

  /** @param {Api<"FindJobsResponse">} found */
  #add({ jobs, after, up_to, cursor, examined, total }) {
    if (jobs.length > 0 && this.jobs.length < JOBS_KEPT) this.foundMs = now();
    this.jobs.push(...jobs.slice(0, JOBS_KEPT - this.jobs.length));
    this.matches.push(...jobs.map(matchOf));
    this.examined += Number(examined);
    // Jobs that were examined may have left the queue since.
    this.total = Math.max(Number(total), this.examined);
    this.#cursor = this.request.finished ? { cursor } : { after, up_to };
    if (this.request.finished ? cursor === "" : after === up_to) this.state = "finished";
  }
}
