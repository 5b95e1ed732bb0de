// Runs the conformance scenarios' commands; see docs/reference/clients.md for the protocol.

import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../dist/client.js";
import { Engine } from "../dist/engine.js";
import {
  ConclaveError,
  type Grant,
  type Job,
  type JobOptions,
  type Leadership,
  LockLost,
  SessionLost,
  Task,
  Unavailable,
  WaitTimeout,
  type Worker,
} from "../dist/index.js";
import { changeJobs } from "../dist/search.js";
import { drain } from "../dist/testing.js";

// The scenarios need counters in the client's session, which only its internals can offer.
const engine = new Engine({ ttlMs: { milliseconds: Number(process.env.DRIVER_TTL_MS) } });
const client: Client = Reflect.construct(Client, [engine]);
const grants = new Map<string, Grant>();
const workers = new Map<string, Worker>();
/** Each ends the transaction with that start. */
const pins = new Map<string, () => Promise<void>>();
const commands = new Map<string, AbortController>();

function find<T>(map: Map<string, T>, id: string): T {
  const found = map.get(id);
  if (!found) throw new Error(`no command ${id}`);
  return found;
}

async function add(name: string): Promise<string> {
  const session = await engine.session(engine.closed);
  return (await session.ask<{ value: string }>("/v1/counter/add", { name, amount: 1 })).value;
}

async function reach(name: string, value: number, signal: AbortSignal): Promise<void> {
  while (Number((await engine.call<{ value?: string }>("/v1/counter/get", { name }, signal)).value ?? 0) < value) {
    await sleep(50, undefined, { signal });
  }
}

/** Repeats `work` after these errors. */
async function despite<T>(kinds: (typeof ConclaveError)[], work: () => Promise<T>): Promise<T> {
  for (;;) {
    try {
      return await work();
    } catch (error) {
      if (!kinds.some((kind) => error instanceof kind)) throw error;
    }
  }
}

const count = (name: string): Promise<string> => despite([SessionLost, Unavailable], () => add(name));

async function ended({ signal }: Grant | Job): Promise<void> {
  if (!signal.aborted) await once(signal, "abort");
}

function status({ lost }: Grant): string {
  return lost ? `${lost.reason.toUpperCase()} ${lost.reason === "forced" ? lost.detail : ""}`.trim() : "HELD";
}

class Garbled extends Error {
  override toString(): string {
    throw new Error("no text");
  }
}

async function handle(job: Job): Promise<unknown> {
  const [action, argument] = job.body.toString().split(" ");
  if (action === "hang") return new Promise(() => {});
  // Not even a string can be made of this.
  if (action === "crash") throw Object.create(null);
  if (action === "exit") return sleep(300).then(() => process.kill(process.pid, "SIGKILL"));
  if (action === "wrap") throw new Error("outer", { cause: new Error("inner") });
  if (action === "garble") throw new Garbled();
  if (action === "linger") return linger(job, Number(argument));
  if (action === "lock") return client.lock(argument, () => count(`${job.queue}-locked`));
  if (action !== "sleep") throw new Error("the job failed");
  return sleep(Number(argument), "done", { signal: job.signal }).catch(() => count(`${job.queue}-ended`));
}

async function linger(job: Job, ms: number): Promise<void> {
  await count(`${job.queue}-started`);
  await ended(job);
  await sleep(ms);
  await count(`${job.queue}-ended`);
}

async function within(name: string, queue: string, signal: AbortSignal): Promise<string> {
  let outcome = "";
  const block = async (lock: Grant): Promise<void> => {
    await count(`${name}-entered`);
    await ended(lock);
    await sleep(500);
    const refusal = (error: unknown): string => (error instanceof LockLost ? "refused" : "applied");
    outcome = await client
      .queue(queue)
      .put("stale")
      .then(() => "applied", refusal);
    await client.despiteLoss(() => client.queue(queue).put("recorded"));
  };
  await client.lock(name, { signal }, block).catch((error) => outcome || Promise.reject(error));
  return outcome;
}

function jobOptions(words: string[]): JobOptions {
  const given = new Map(words.map((it) => it.split("=") as [string, string | undefined]));
  const [key, group, batch, after] = ["key", "group", "batch", "after"].map((it) => given.get(it));
  return {
    key,
    group,
    batch,
    after: after?.split(","),
    allowEmpty: given.has("allow_empty"),
    replace: given.has("replace"),
  };
}

/** The function of a leader loop or a slot loop. */
function owner(value: string): (grant: Leadership) => Promise<void> {
  let mayHang = value.startsWith("hang");
  return async (grant) => {
    await count(`${value}-started`);
    if (value.startsWith("fail")) throw new Error("the work failed");
    if (mayHang && grant.name.endsWith("/0")) {
      mayHang = false;
      await new Promise(() => {});
    }
    await grant.waitSteppingDown();
    await count(`${value}-ended`);
    if (value.startsWith("throw")) throw new Error("the work failed while it was stepping down");
  };
}

/** `cancelMatching` does not tell what it has skipped. */
async function change(action: "cancel" | "redrive", queue: string, body: string, signal: AbortSignal): Promise<string> {
  const { count, skipped } = await changeJobs(engine, action, queue, { bodyContains: body }, { signal });
  return `${count} ${skipped.length}`;
}

async function timestamps(callers: number, calls: number, signal: AbortSignal): Promise<string> {
  const all = new Set<bigint>();
  const caller = async (): Promise<void> => {
    for (let [call, last] = [0, 0n]; call < calls; call++) {
      const next = await client.timestamp({ signal });
      if (next <= last) throw new ConclaveError(`${next} follows ${last}`, "NOT_INCREASING");
      all.add(next);
      last = next;
    }
  };
  await Promise.all(Array.from({ length: callers }, caller));
  return `${all.size} ${[...all].sort((a, b) => Number(b - a))[0]}`;
}

/** Opens a transaction, and returns its start. */
function pin(name: string, signal: AbortSignal): Promise<bigint> {
  return new Promise((started, failed) => {
    const stay = (start: bigint): Promise<void> =>
      new Promise((leave) => {
        pins.set(String(start), () => {
          leave();
          return transaction;
        });
        started(start);
      });
    const transaction = client.safePoint(name).pin(stay, { signal });
    transaction.catch(failed);
  });
}

function keep(id: string, grant: Grant): bigint {
  grants.set(id, grant);
  return grant.token;
}

function actions(id: string, signal: AbortSignal): Record<string, (...words: string[]) => unknown> {
  return {
    lock: async (name) => keep(id, await client.lock(name, { signal })),
    campaign: async (name) => keep(id, await client.election(name).campaign({ signal })),
    release: (grant) => find(grants, grant).release(),
    status: (grant) => status(find(grants, grant)),
    lost: (grant) => ended(find(grants, grant)).then(() => status(find(grants, grant))),
    add,
    put: (queue, body, name, token) =>
      client.queue(queue).put(body, { guard: name ? { name, token: BigInt(token) } : undefined }),
    fill: (queue, bytes) => client.queue(queue).put(new Uint8Array(Number(bytes))),
    cancel: (queue, text) => change("cancel", queue, text, signal),
    redrive: (queue, text) => change("redrive", queue, text, signal),
    abort: (other) => find(commands, other).abort(),
    work(from, to, ms, gate) {
      const forward = async (job: Job): Promise<void> => {
        await sleep(Number(ms));
        if (gate) await reach(gate, 1, job.signal);
        await job.complete("", { enqueue: [{ queue: to, body: `${job.body} typescript` }] });
      };
      return client.queue(from).work(forward, { concurrency: 8, signal }).done;
    },
    serve(queue, concurrency) {
      workers.set(id, client.queue(queue).work(handle, { concurrency: Number(concurrency), signal }));
      return find(workers, id).done;
    },
    stop: (worker, ms) => find(workers, worker).stop({ timeoutMs: Number(ms) }),
    result: (queue, number, ms) => client.queue(queue).result(BigInt(number), { waitMs: Number(ms) }),
    wait: (queue, number, ms) =>
      client
        .queue(queue)
        .job(BigInt(number))
        .wait({ waitMs: Number(ms) }),
    "cancel-job": (queue, number) => client.queue(queue).cancel(BigInt(number)),
    schedule: (queue, name) => client.schedule(name, { queue, body: "" }, { everyMs: 3_600_000 }).then(() => ""),
    unschedule: (queue, name) => client.queue(queue).unschedule(name),
    async "put-with"(queue, body, ...options) {
      const { number, duplicate } = await client.queue(queue).offer(body, jobOptions(options));
      return `${number} ${duplicate ? "duplicate" : "new"}`;
    },
    within: (name, queue) => within(name, queue, signal),
    async "drain-test"(queue, allow) {
      await drain(client.queue(queue), () => {}, { allowRealCluster: allow === "allow", signal });
    },
    damaged: (queue) =>
      new Task("damaged", { queue, parse: ({ limit }) => ({ limit }) }).enqueue(client, { limit: Infinity }),
    try(name, ms) {
      const limits = { waitMs: 0, signal: AbortSignal.timeout(Number(ms)) };
      return despite([SessionLost], () => client.lock(name, limits, (lock) => lock.token));
    },
    lead: (name) => client.election(name).lead((it) => count(name).then(() => ended(it)), { signal }),
    async preside(name, value, priority, ms) {
      const rank = { priority: Number(priority), preemptAfterMs: ms ? Number(ms) : undefined };
      await client.election(name).lead(owner(value), { value, ...rank, signal });
      signal.throwIfAborted();
    },
    async slots(name, total, value) {
      await client.slots(name, Number(total)).serve(owner(value), { value, signal });
      signal.throwIfAborted();
    },
    transfer: async (name, to, ms) => (await client.election(name).transfer({ to, withinMs: Number(ms), signal })).term,
    move: async (name, total, index, to) =>
      (await client.slots(name, Number(total)).transfer(Number(index), { to, signal })).term,
    drain: (name, total, value) => client.slots(name, Number(total)).drain(value, { signal }),
    resume: (name, total, value) => client.slots(name, Number(total)).resume(value, { signal }),
    hold: (name, ms) => client.lock(name, { atLeastMs: { milliseconds: Number(ms) }, signal }, (lock) => lock.token),
    timestamps: (callers, calls) => timestamps(Number(callers), Number(calls), signal),
    pin: (name) => pin(name, signal),
    "check-pin": (name, start) => client.safePoint(name).check(BigInt(start), { signal }),
    unpin: (start) => find(pins, start)(),
    "hold-at": (name, hold, at, ms) =>
      client.safePoint(name).hold(hold, { at: BigInt(at), ttlMs: { milliseconds: Number(ms) }, signal }),
    unhold: (name, hold) => client.safePoint(name).release(hold, { signal }),
    advance: (name, ms) => client.safePoint(name).advance({ keepMs: Number(ms), signal }),
    nest: (outer, inner, counter) =>
      client.lock(outer, { signal }, async () => {
        await add(counter);
        await reach(counter, 2, signal);
        await client.lock(inner, { signal }, () => {});
      }),
  };
}

async function reply(id: string, command: string, words: string[]): Promise<string> {
  const controller = new AbortController();
  commands.set(id, controller);
  try {
    return `ok ${(await actions(id, controller.signal)[command](...words)) ?? ""}`;
  } catch (error) {
    if (controller.signal.aborted) return "error ABORTED";
    if (command === "preside" && !(error instanceof ConclaveError)) return "error UNKNOWN";
    if (!(error instanceof ConclaveError)) throw error;
    if (["result", "wait"].includes(command) && error instanceof WaitTimeout) return "error WAIT_TIMEOUT";
    if (error.message.startsWith("refusing to drain")) return "error REFUSED";
    const reason = error instanceof Unavailable ? "UNAVAILABLE" : error.reason || "UNKNOWN";
    return ["try", "fill"].includes(command) || reason === "RESULT_DROPPED"
      ? `error ${reason} ${error.message.replace(/\s+/g, " ")}`
      : `error ${reason}`;
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const [id, command, ...words] = line.trim().split(" ");
  void reply(id, command, words).then((it) => console.log(id, it));
}
await client.close();
// Handlers may hang.
process.exit();
