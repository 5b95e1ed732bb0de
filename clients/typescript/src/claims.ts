import type { Claim, ClaimedJob, Stop } from "./job.js";

/** A claim has ended other than by the session's own report. */
export interface ClaimEnded {
  claim: Claim;
  reason: string;
}

/** A claim that is not listed has ended, unless its token is above `claims_up_to`. */
export interface ClaimList {
  claims?: Claim[];
  claims_up_to?: string;
}

const EARLY_MAX = 1024;
const WHY: Record<string, Stop> = {
  CANCELLED: { reason: "cancelled", text: "was cancelled" },
  TIMED_OUT: { reason: "timed_out", text: "has timed out" },
};
const GONE: Stop = { reason: "lost", text: "is no longer claimed" };

const keyOf = ({ number, token }: Claim): string => `${number}/${token}`;

/** Passes the ends of a session's claims to their jobs. Responses, events and lists may arrive in any order. */
export class Claims {
  readonly #jobs = new Map<string, ClaimedJob>();
  /** Why claims have ended whose take may not have responded yet, oldest first. */
  readonly #early = new Map<string, Stop>();
  /** The newest list, which may have overtaken a take too. */
  #list = { keys: new Set<string>(), upTo: 0n };

  add(job: ClaimedJob): void {
    const key = keyOf(job.claim);
    const why = this.#early.get(key) ?? (this.#isMissing(job) && GONE);
    if (why) job.cancel(why);
    else this.#jobs.set(key, job);
  }

  delete(job: ClaimedJob): void {
    this.#jobs.delete(keyOf(job.claim));
  }

  onEnded({ claim, reason }: ClaimEnded): void {
    const [key, why] = [keyOf(claim), WHY[reason] ?? GONE];
    const job = this.#jobs.get(key);
    if (job) this.#end(job, why);
    else this.#early.set(key, why);
    if (this.#early.size > EARLY_MAX) this.#early.delete(this.#early.keys().next().value as string);
  }

  onList({ claims = [], claims_up_to = "0" }: ClaimList): void {
    const upTo = BigInt(claims_up_to);
    if (upTo < this.#list.upTo) return;
    this.#list = { keys: new Set(claims.map(keyOf)), upTo };
    for (const job of this.#jobs.values()) if (this.#isMissing(job)) this.#end(job, GONE);
  }

  loseAll(): void {
    for (const job of this.#jobs.values()) job.cancel({ reason: "lost", text: "has lost its session" });
    this.#jobs.clear();
  }

  #isMissing({ claim }: ClaimedJob): boolean {
    return BigInt(claim.token) <= this.#list.upTo && !this.#list.keys.has(keyOf(claim));
  }

  /** The job's own report also ends its claim, so the news counts only if that report fails. */
  #end(job: ClaimedJob, why: Stop): void {
    const cancel = (): unknown => this.#jobs.delete(keyOf(job.claim)) && job.cancel(why);
    if (job.isReporting) void job.isReported().then((isReported) => isReported || cancel());
    else cancel();
  }
}
