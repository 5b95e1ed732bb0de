/** A call failed. Match on the class or on `reason`, never on the message. */
export class ConclaveError extends Error {
  override name = this.constructor.name;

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

/** The job is no longer claimed by this worker. */
export class ClaimLost extends ConclaveError {}

/** A wait reached its `waitMs`. */
export class WaitTimeout extends ConclaveError {}

/** The job has no result: `reason` is `DEAD`, `CANCELLED`, `NOT_FOUND` or `RESULT_DROPPED`. */
export class JobFailed extends ConclaveError {}

/** Throw it in a handler to make the job dead at once, since a retry cannot help. */
export class Permanent extends Error {
  override name = "Permanent";
}

/** Throw it in a handler to run the job again after a delay, without using an attempt. */
export class Snooze extends Error {
  override name = "Snooze";

  constructor(readonly delayMs: number) {
    super(`snoozed for ${delayMs} ms`);
  }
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

/** Describes any thrown value, even one that cannot be converted to a string. */
export function describe(error: unknown): string {
  try {
    const text = error instanceof Permanent && error.message ? String(error.message) : String(error);
    // A plain object's other fields may be secret.
    return text === "[object Object]" ? String((error as Partial<Error>).message ?? text) : text;
  } catch {
    return "an error without a description";
  }
}

/** Like `describe`, followed by up to `depth` causes: an error of `fetch` says nothing without them. */
export function describeWithCauses(error: unknown, depth = 3): string {
  const text = describe(error);
  try {
    const cause = error instanceof AggregateError ? error.errors[0] : error instanceof Error && error.cause;
    const detail = cause && depth > 0 ? describeWithCauses(cause, depth - 1) : "";
    if (!text.includes(detail.replace(/^\w*Error: /, ""))) return `${text}, caused by ${detail}`;
  } catch {
    // A getter has thrown, which must not prevent the job's report.
  }
  return text;
}
