import { checkOptions, onlySignal, rejectUnknown, requireBoolean, requireString } from "./arguments.js";
import { type Millis, unambiguous, warnOfSeconds } from "./durations.js";
import type { CallOptions, Engine } from "./engine.js";
import { ConclaveError, hasReason, invalid } from "./errors.js";
import { contend, Grant, type WaitOptions } from "./grant.js";
import { millis } from "./wire.js";

const AT_LEAST_MAX = 24 * 3600 * 1000;

export interface LockMode {
  /** Exclusive by default. */
  mode?: "exclusive" | "shared";
  /** Makes the lock a semaphore with this many permits. */
  limit?: number;
  /** How many of them to take; one by default. */
  permits?: number;
}

/** A lock, or up to 64 that are granted together with one token, so that such calls cannot deadlock. */
export type LockNames = string | readonly (string | (LockMode & { name: string }))[];

/** The mode applies to each lock that is given by its name alone. */
export interface LockOptions extends LockMode, WaitOptions {
  /** If the lock is lost and not released, nobody gets it for this long, so that work in flight can end. */
  lockDelayMs?: Millis;
  /**
   * Nobody gets the lock again for this long after the grant, even if it is released. It needs one exclusive lock
   * and at most 24 hours, and implies `waitMs: 0`.
   */
  atLeastMs?: Millis;
  /**
   * Names the holder in listings. While this client holds or awaits the lock under that name, another such call
   * rejects with `ALREADY_CONTENDING`, unless it is `reentrant`. An empty owner, or `null`, counts as none.
   */
  owner?: string;
  /** Lets this client's calls with the same `owner` hold the lock together, even if they are concurrent. */
  reentrant?: boolean;
}

/** A held lock, or several. */
export class Lock extends Grant {
  /** Makes an exclusive grant shared, with the same token. There is no upgrade. */
  async downgrade(options: CallOptions = {}): Promise<void> {
    return this.ask("downgrade", {}, onlySignal(options));
  }
}

/** @internal */
export async function acquire(
  engine: Engine,
  names: LockNames,
  options: LockOptions & { ifAvailable?: boolean },
): Promise<Lock | null> {
  const {
    signal,
    ifAvailable,
    waitMs,
    lockDelayMs,
    atLeastMs,
    owner: given,
    reentrant,
    ...more
  } = checkOptions(options);
  requireBoolean("ifAvailable", ifAvailable ?? false);
  requireString("the owner", given ?? "");
  requireBoolean("reentrant", reentrant ?? false);
  const owner = given || undefined;
  if (reentrant && !owner) throw invalid("a reentrant lock needs an owner");
  const mode = knownMode(more);
  const list = typeof names === "string" ? [names] : names;
  if (!Array.isArray(list)) throw invalid("a lock needs a name, or an array of names");
  const locks = list.map((it) => encodeSpec(typeof it === "string" ? { name: it, ...mode } : it));
  if (locks.length === 0) throw invalid("at least one lock is needed");
  const [{ name, shared, limit, permits }] = locks;
  const isPlain = locks.length === 1 && !shared && limit === undefined && permits === undefined;
  const at_least_ms = encodeAtLeast(unambiguous("atLeastMs", atLeastMs), isPlain, waitMs);
  const body = {
    ...(isPlain ? { name, at_least_ms } : { locks }),
    lock_delay_ms: millis(unambiguous("lockDelayMs", lockDelayMs)),
    reentrant: reentrant ?? false,
  };
  warnOfSeconds(engine.logger, "lock", { waitMs });
  const method = isPlain ? "acquire" : "acquire_set";
  const request = { service: "lock", method, names: locks.map((it) => it.name), body, owner } as const;
  try {
    return await contend(engine, Lock, request, { signal, waitMs: ifAvailable || at_least_ms ? 0 : waitMs });
  } catch (error) {
    if (hasReason(error, "ALREADY_CONTENDING") && !reentrant) {
      const advice = "to wait for it, omit the owner; to enter it again, pass `reentrant: true` in both calls";
      throw new ConclaveError(`${error.message}; ${advice}`, error.reason, error.mayHaveApplied, error.metadata);
    }
    if (ifAvailable) return engine.obstacles.swallow(error);
    throw error;
  }
}

function encodeAtLeast(atLeastMs: number | undefined, isPlain: boolean, waitMs?: number): number {
  const ms = millis(atLeastMs);
  if (!ms) return 0;
  if (!isPlain) throw invalid("atLeastMs needs a single exclusive lock");
  if (millis(waitMs)) throw invalid("a lock with atLeastMs cannot wait");
  if (ms > AT_LEAST_MAX) throw invalid("atLeastMs must be at most 24 hours");
  return ms;
}

function knownMode({ mode, limit, permits, ...unknown }: LockMode): LockMode {
  rejectUnknown(unknown);
  return { mode, limit, permits };
}

function encodeSpec(spec: LockMode & { name: string }): Omit<typeof spec, "mode"> & { shared: boolean } {
  requireString("the name of a lock", spec?.name);
  const { name, mode = "exclusive", limit, permits, ...unknown } = spec;
  rejectUnknown(unknown);
  if (mode !== "exclusive" && mode !== "shared") throw invalid('the mode must be "exclusive" or "shared"');
  // JSON would turn these into null, which counts as omitted.
  if (![limit ?? 1, permits ?? 1].every(Number.isInteger)) throw invalid("limit and permits must be integers");
  return { name, shared: mode === "shared", limit, permits };
}
