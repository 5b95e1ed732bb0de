// `conclave-client/postgres`: enqueues a job inside a PostgreSQL transaction, so that it exists only if that commits.
// After `await db.query("BEGIN")`, for example, call `await enqueue(db, send.job({ to: "ann@example.com" }))`.
// The job becomes a row of the outbox, which `conclave postgres relay` puts into the cluster after the commit.
// So these functions need the schema of `conclave postgres schema`, but no cluster.

import { checkOptions, rejectUnknown, requireBoolean } from "./arguments.js";
import type { Client } from "./client.js";
import { warnOfSeconds } from "./durations.js";
import { invalid } from "./errors.js";
import { encodeJob, type NewJob } from "./new-job.js";
import { argumentsOf, type EnqueueArguments } from "./outbox.js";
import type { Logger } from "./settings.js";
import { fetchValue, requireConnection, type SqlConnection } from "./sql-connection.js";
import { currentTrace } from "./tracing.js";

export type { EnqueueArguments, SqlConnection };

export interface EnqueueOptions {
  /**
   * By default, a job with a group makes that group's other transactions wait until this one ends, which keeps the
   * group's jobs in the order of their commits. `false` gives up both.
   */
  ordered?: boolean;
  /** Gives the call a span, if `instrument` was called for this client, and uses its logger. It does not connect. */
  client?: Client;
}

const CONSOLE: Logger = { warn: (message) => console.warn(`conclave: ${message}`) };
// The options go as text, since a driver may have its own encoding for jsonb.
const ENQUEUE = "SELECT conclave.enqueue($1, $2, $3::text::jsonb)::text AS value";

/**
 * Enqueues a job if the connection's transaction commits, and returns its header `outbox-id`. Like an INSERT, it
 * commits by itself outside a transaction. A pool is rejected, since it would use another connection.
 *
 * `delayMs` counts from this call. A job that the outbox cannot hold, such as one with a batch or a binary body, is
 * rejected before any SQL runs, so the transaction can go on.
 */
export async function enqueue(connection: SqlConnection, job: NewJob, options: EnqueueOptions = {}): Promise<string> {
  const { ordered = true, client, ...unknown } = checkOptions(options);
  rejectUnknown(unknown);
  requireBoolean("ordered", ordered);
  requireConnection("the first argument", connection);
  if ("idleCount" in connection) {
    throw invalid("a pool would use another transaction; pass the client of yours, as from pool.connect()");
  }
  if (client !== undefined && !client?.logger) throw invalid("client must be a client, as from connect()");
  const encoded = encodeJob(job);
  warnOfSeconds(client?.logger ?? CONSOLE, "a job", job);
  let uuid = "";
  const insert = async (trace = currentTrace.getStore()): Promise<never[]> => {
    uuid = await fetchValue(connection, ENQUEUE, argumentsOf(encoded, trace, ordered));
    // The job has no number yet.
    return [];
  };
  await (client?.spans?.send([encoded], insert) ?? insert());
  return uuid;
}

/**
 * The queue, the body and the options as JSON, for another driver, such as Prisma. Pass them to
 * `SELECT conclave.enqueue($1, $2, $3::text::jsonb)`. It checks the job as `enqueue` does, but records no span.
 */
export function enqueueArguments(job: NewJob, options: Pick<EnqueueOptions, "ordered"> = {}): EnqueueArguments {
  const { ordered = true, ...unknown } = checkOptions(options);
  rejectUnknown(unknown);
  requireBoolean("ordered", ordered);
  const encoded = encodeJob(job);
  warnOfSeconds(CONSOLE, "a job", job);
  return argumentsOf(encoded, currentTrace.getStore(), ordered);
}
