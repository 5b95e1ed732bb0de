import { now } from "./clock.js";
import { type ClaimedJob, nameOf, release, type TakenJob } from "./job.js";
import type { Session } from "./session.js";
import type { Logger } from "./settings.js";
import { abortable, settles } from "./signals.js";

// A job that has run for this long delays no suspect.
const DRAIN_MAX = 60_000;
// A suspect may hang, or wait for another job.
const ALONE_MAX = 600_000;
// How long a worker isolates attempts that are not the last, and how long it then does not. An outage
// makes every job a suspect, and one at a time they could take hours.
const [EARLY_MAX, EARLY_PAUSE] = [120_000, 1_200_000];

/**
 * Runs a job by itself if it may be what crashes its workers. A crash costs each job of the process
 * an attempt, and they all return together.
 */
export class Isolation {
  /** One after a suspect, since the next job is probably one too. */
  takeMax = Infinity;
  readonly #starts = new WeakMap<ClaimedJob, number>();
  #earlyEnd = -Infinity;
  /** The next take waits until `end` for the job with this number, or else for those that delay a suspect. */
  #pause?: { end: number; number?: bigint };

  /** `running` has the worker's jobs until they are reported or left behind. */
  constructor(
    private readonly running: ReadonlyMap<ClaimedJob, Promise<void>>,
    private readonly stopping: AbortSignal,
    private readonly logger: Logger,
  ) {}

  /** Notes that a job starts. */
  track(job: ClaimedJob): void {
    this.#starts.set(job, now());
  }

  /** Waits until the worker may take jobs, or is stopped. */
  async turn(): Promise<void> {
    if (!this.#pause) return;
    const { end, number } = this.#pause;
    this.#pause = undefined;
    const awaited = [...this.running].filter(([job]) => number === undefined || job.number === number);
    const endFor = (job: ClaimedJob): number => (number === undefined ? Math.min(this.#drainedAt(job), end) : end);
    await this.#unlessStopped(Promise.all(awaited.map(([job, reported]) => settles(reported, endFor(job) - now()))));
  }

  /** Returns the jobs of a take that may start, and gives back the others. */
  async admit(session: Session, jobs: TakenJob[]): Promise<TakenJob[]> {
    if (jobs.length === 0) return jobs;
    const suspect = jobs.find((it) => it.suspect && this.#endFor(it) > now());
    if (suspect) return this.#isolate(session, suspect, jobs);
    this.takeMax = Infinity;
    return jobs;
  }

  /** When a running job stops delaying a suspect. */
  #drainedAt(job: ClaimedJob): number {
    return (this.#starts.get(job) ?? -Infinity) + DRAIN_MAX;
  }

  /** Until when a suspect may run by itself. */
  #endFor(suspect: TakenJob): number {
    if (suspect.last_attempt) return now() + ALONE_MAX;
    if (now() >= this.#earlyEnd + EARLY_PAUSE) this.#earlyEnd = now() + EARLY_MAX;
    return this.#earlyEnd;
  }

  /** Returns the suspect if it may start. Otherwise delays the next take until it could. */
  async #isolate(session: Session, suspect: TakenJob, jobs: TakenJob[]): Promise<TakenJob[]> {
    const giveBack = (some: TakenJob[]): Promise<void> => this.#unlessStopped(session.giveBack(release(session, some)));
    const end = this.#endFor(suspect);
    if ([...this.running.keys()].some((it) => now() < this.#drainedAt(it))) {
      // While the suspect waited here, a running job could cost it its last attempt.
      await giveBack(jobs);
      this.#pause = { end };
      return [];
    }
    await giveBack(jobs.filter((it) => it !== suspect));
    if (this.stopping.aborted || session.check()) {
      await giveBack([suspect]);
      return [];
    }
    const [number, { queue }] = [BigInt(suspect.number), suspect.job];
    this.logger.warn(`${nameOf(number, queue, suspect.attempt)} runs by itself, since its previous worker was lost`);
    this.#pause = { end, number };
    this.takeMax = 1;
    return [suspect];
  }

  /** A stop has its own waits for running jobs and for releases. */
  async #unlessStopped(work: Promise<unknown>): Promise<void> {
    await abortable(work, this.stopping).catch(() => {});
  }
}
