import { now } from "./clock.js";
import type { Claim, ClaimedJob } from "./job.js";
import type { Session } from "./session.js";
import { onAbort, pause } from "./signals.js";

// Most jobs end sooner, and need no call that waits for their cancellation.
const WATCH_AFTER = 500;
const TICK = 250;
const WHY: Record<string, string> = { CANCELLED: "was cancelled", TIMED_OUT: "has timed out" };

/** Cancels a worker's running jobs when their claims end. One call watches them all, so 1,000 at most. */
export class Claims {
  readonly #started = new Map<ClaimedJob, number>();
  #isWatching = false;

  constructor(readonly session: Session) {}

  add(job: ClaimedJob): void {
    this.#started.set(job, now());
    if (!this.#isWatching) void this.#watch();
  }

  delete(job: ClaimedJob): void {
    this.#started.delete(job);
  }

  async #watch(): Promise<void> {
    this.#isWatching = true;
    const unsubscribe = onAbort(this.session.signal, () => {
      for (const job of this.#started.keys()) this.#cancel(job, "has lost its session");
    });
    let [watched, call] = [new Set<ClaimedJob>(), new AbortController()];
    while (this.#started.size > 0) {
      const limit = now() - WATCH_AFTER;
      const due = [...this.#started]
        .filter(([job, started]) => started <= limit && !job.isReporting)
        .map(([job]) => job);
      if (due.length > 0 && (call.signal.aborted || due.some((job) => !watched.has(job)))) {
        call.abort();
        [watched, call] = [new Set(due), new AbortController()];
        void this.#wait(due, call);
      }
      await pause(TICK);
    }
    call.abort();
    unsubscribe();
    this.#isWatching = false;
  }

  async #wait(jobs: ClaimedJob[], call: AbortController): Promise<void> {
    type Response = { ended: { claim: Claim; state: string }[] };
    const body = { claims: jobs.map((job) => job.claim), wait_ms: 45_000 };
    try {
      const { ended } = await this.session.repeat<Response>("/v1/queue/wait_claims", body, call.signal, true);
      for (const { claim, state } of ended) {
        const job = jobs.find((it) => it.claim.number === claim.number && it.claim.token === claim.token);
        // The job's own report also ends its claim.
        if (job && !job.isReporting) this.#cancel(job, WHY[state] ?? "is no longer claimed");
      }
    } catch {
      // A rejection must not stop the jobs, whose reports may yet be accepted.
      await pause(1000, call.signal);
    }
    call.abort();
  }

  #cancel(job: ClaimedJob, why: string): void {
    if (this.#started.delete(job)) job.cancel(why);
  }
}
