/** @internal The longest delay, which is 20 years. A Unix time is more than twice as long. */
export const DELAY_MAX = 20 * 366 * 86_400_000;

// A minifier renames classes.
const NAMES = new Map<unknown, string>();

/** A call failed. Match on the class or on `reason`, never on the message. */
export class ConclaveError extends Error {
  override name = NAMES.get(this.constructor) ?? this.constructor.name;

  constructor(
    message: string,
    /** A reason from the reference of errors; empty for a failure of the network or of a proxy. */
    readonly reason = "",
    /** Unless this is set, the call had no effect. */
    public mayHaveApplied = false,
    readonly metadata: Readonly<Record<string, string>> = {},
  ) {
    super(message);
  }
}

/** No server responded in time, or the cluster has no leader. The message names the last cause. */
export class Unavailable extends ConclaveError {}

/** The session ended during the call. The client's next call opens a new one. */
export class SessionLost extends ConclaveError {}

/** The lock or leadership is no longer held, or a guard failed. Stop the protected work. */
export class LockLost extends ConclaveError {}

/** The job is no longer claimed by this worker, or its handler was told to stop. */
export class ClaimLost extends ConclaveError {}

/** A wait reached its `waitMs`. */
export class WaitTimeout extends ConclaveError {}

/** The job has no result: `reason` is `DEAD`, `CANCELLED`, `NOT_FOUND` or `RESULT_DROPPED`. */
export class JobFailed extends ConclaveError {}

/** Throw it in a handler to make the job dead at once, since a retry cannot help. */
export class Permanent extends Error {
  override name = "Permanent";
}

/** Throw it in a handler to run the job again after a delay, without using an attempt. A negative one is 1 ms. */
export class Snooze extends Error {
  override name = "Snooze";
  /** Whether it pauses the job's group. */
  readonly group: boolean;

  /**
   * With `group`, no job of this job's group starts for `delayMs`, which is raised to a second or cut to 24 hours.
   * An ordered job keeps its place, and an unordered one goes behind those that wait. Only the job is delayed if it
   * has no group, if the worker may not write to the queue, or if the cluster has no space. A delay above 20 years,
   * such as a Unix time, throws `INVALID_ARGUMENT`.
   */
  constructor(
    readonly delayMs: number,
    options?: { group?: boolean },
  ) {
    super(`snoozed for ${delayMs} ms`);
    if (delayMs > DELAY_MAX)
      throw invalid("a snooze must be at most 20 years; for a point in time, subtract Date.now()");
    this.group = Boolean(options?.group);
  }
}

/** Ends a handler whose follow-up jobs found no space. That is no failure of its job. */
export class GivenBack extends ClaimLost {}

/** A job names a task or an argument that this worker lacks. A newer worker may have it, so the job is retried. */
export class UnknownName extends Error {
  override name = "UnknownName";
}

// A process may load this package both as an ES module and as CommonJS, so `instanceof` looks for a mark that
// both copies share. It also never throws, whatever a handler has thrown.
const failures = { ConclaveError, Unavailable, SessionLost, LockLost, ClaimLost, WaitTimeout, JobFailed };
for (const [name, kind] of Object.entries({ ...failures, Permanent, Snooze, GivenBack, UnknownName })) {
  const mark = Symbol.for(`conclave.${name}`);
  NAMES.set(kind, name);
  Object.defineProperty(kind.prototype, mark, { value: true });
  Object.defineProperty(kind, Symbol.hasInstance, {
    value(this: unknown, it: Record<symbol, unknown> | undefined): boolean {
      // A subclass inherits this method.
      if (this !== kind) return safely(() => Function.prototype[Symbol.hasInstance].call(this, it)) === true;
      return safely(() => it?.[mark]) === true;
    },
  });
}

/** Why a session or grant ended. */
export interface Loss {
  /** `abandoned`: the cluster refused to take something back, so the client let the session expire. */
  reason:
    | "session_expired"
    | "session_closed"
    | "revoked"
    | "superseded"
    | "forced"
    | "key_deleted"
    | "abandoned"
    | "released";
  /** For `forced`, the operator's reason. */
  detail: string;
}

export function hasReason(error: unknown, ...reasons: string[]): error is ConclaveError {
  return error instanceof ConclaveError && reasons.includes(error.reason);
}

export function invalid(message: string): ConclaveError {
  return new ConclaveError(message, "INVALID_ARGUMENT");
}

/** Reads from a thrown value, whose getters and conversions may throw in turn. */
export function safely<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

/** Whether the message says it all, so that the error's class and stack would only distract. */
export function isSelfExplanatory(error: unknown): boolean {
  return error instanceof Permanent || error instanceof UnknownName;
}

/** Describes any thrown value, even one that cannot be converted to a string. */
export function describe(error: unknown): string {
  const message = (): string => String((error as Partial<Error>).message ?? "");
  const text = safely(() => (isSelfExplanatory(error) && message()) || String(error));
  if (text !== undefined && text !== "[object Object]") return text;
  // The values of a plain object's other fields may be secret.
  const fields = text && safely(() => Object.keys(error as object).join(", "));
  return safely(message) || (fields ? `an object with the fields ${fields}` : "an error without a description");
}
