// A handler may set its progress for each of 50,000 rows, and a request for each would overload the cluster.
// So a session keeps only the latest value of each job. A second after a change, it sends the changed values of all
// its jobs together, one request at a time.

import { rejectLosses } from "./changes.js";
import { detached } from "./context.js";
import { describe, invalid } from "./errors.js";
import type { Claim } from "./job.js";
import { parseJson, stringifyJson } from "./json.js";
import type { Session } from "./session.js";
import { pause } from "./signals.js";

/** The progress of a claimed job, as JSON text. */
export interface Update {
  claim: Claim;
  value: string;
}

/** The response to a request with reports or progress. */
export interface Reported {
  stale: Claim[];
  progress_dropped: Claim[];
}

// The cluster's limits for one value, and for the values in a request.
const VALUE_BYTES_MAX = 1024;
const UPDATES_MAX = 1000;
// Well below the limits of proxies.
const REQUEST_BYTES_MAX = 256 * 1024;
// Often enough for a person who watches, and rarely enough for thousands of running jobs.
const INTERVAL = 1000;

/** Throws `INVALID_ARGUMENT` if the value is too large, or if JSON would lose a part of it. */
export function encodeProgress(value: unknown): string {
  try {
    const text = stringifyJson(value);
    if (text === "") throw new TypeError(`JSON cannot represent a value of type ${typeof value}`);
    const bytes = Buffer.byteLength(text);
    if (bytes > VALUE_BYTES_MAX) throw new RangeError(`it has ${bytes} bytes as JSON, and the limit is 1,024`);
    rejectLosses(value, "progress");
    return text;
  } catch (error) {
    throw invalid(`the progress is invalid: ${describe(error)}`);
  }
}

export function decodeProgress(text: string): unknown {
  return text ? parseJson(text) : undefined;
}

/** Saves the progress of a session's jobs in the background. */
export class ProgressSender {
  /** The latest value of each claim that the cluster may not have yet. */
  readonly #unsaved = new Map<Claim, string>();
  #isRunning = false;

  constructor(private readonly session: Session) {}

  /** Each job must always pass the same `claim` object. */
  set(claim: Claim, value: string): void {
    this.#unsaved.set(claim, value);
    if (!this.#isRunning) void detached(() => this.#run());
  }

  /** Drops the unsent value of a claim that has ended. */
  forget(claim: Claim): void {
    this.#unsaved.delete(claim);
  }

  warnIfDropped({ progress_dropped }: Reported): void {
    if (progress_dropped.length === 0) return;
    this.session.warnOnce("the cluster has no space for the progress of a job, which keeps its previous value");
  }

  async #run(): Promise<void> {
    const { signal } = this.session;
    this.#isRunning = true;
    while (this.#unsaved.size > 0 && !signal.aborted) {
      await pause(INTERVAL, signal);
      for (const updates of this.#requests()) await this.#send(updates);
    }
    this.#isRunning = false;
  }

  /** Divides the claims that have a new value by now. Each request gets the values that are current at its turn. */
  *#requests(): Generator<Update[]> {
    let updates: Update[] = [];
    let bytes = 0;
    for (const claim of [...this.#unsaved.keys()]) {
      const value = this.#unsaved.get(claim);
      if (value === undefined) continue;
      updates.push({ claim, value });
      bytes += Buffer.byteLength(JSON.stringify({ claim, value }));
      if (updates.length < UPDATES_MAX && bytes < REQUEST_BYTES_MAX) continue;
      yield updates;
      updates = [];
      bytes = 0;
    }
    if (updates.length > 0) yield updates;
  }

  /** Never rejects. Stale claims mean nothing here, since their own reports may have overtaken the request. */
  async #send(updates: Update[]): Promise<void> {
    try {
      // The request's ID keeps a delayed copy of it from overwriting a later value.
      this.warnIfDropped(await this.session.ask<Reported>("/v1/queue/finish", { progress: updates }));
      for (const { claim, value } of updates) if (this.#unsaved.get(claim) === value) this.#unsaved.delete(claim);
    } catch (error) {
      if (!this.session.signal.aborted) this.session.warnOnce("failed to save the progress of jobs; retrying", error);
    }
  }
}
