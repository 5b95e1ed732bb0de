// Stopping and closing from inside the client's own callbacks.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type Client, type Handler, type Job, router, Task, type Worker } from "conclave-client";
import { aborted, Cluster, eventually, LONG, TIMEOUT } from "./harness.js";

const cluster = await Cluster.start();
const [once, limit] = [{ keepResultMs: LONG, attempts: 1 }, { timeout: 2 * TIMEOUT }];
const task = new Task("stop", { queue: "tasks", parse: () => ({}) });

type End = () => Promise<unknown>;

/** Handlers that await `end`. */
const handlers: Record<string, (end: End, client: Client) => Handler> = {
  handler: (end) => end,
  "task's handler": (end) => router(task.handle(end)),
  "timer in a handler": (end) => () => new Promise((resolve) => setTimeout(() => resolve(end()))),
  "lock's callback in a handler": (end, client) => (job) => client.lock(job.queue, end),
  "leader's function in a handler": (end, client) => (job) => client.election(job.queue).lead(end),
};

for (const [name, handler] of Object.entries(handlers)) {
  test(`a ${name} stops its worker, and the job is reported`, limit, async (t) => {
    const client = cluster.connect(t);
    const queue = client.queue(name.replace(/\W/g, "-"));
    const [number] = [await queue.put(task.job({}).body, once), await queue.put("")];
    const worker: Worker = queue.work(handler(() => worker.stop(), client));
    await worker.done;
    await queue.result(number, { waitMs: 0 });
    await cluster.jobs(queue.name, { ready: 1, claimed: 0 });
    assert.deepEqual(client.log, []);
  });
}

for (const isShared of [false, true]) {
  test(`handlers of two workers stop both (with one promise: ${isShared})`, limit, async (t) => {
    const client = cluster.connect(t);
    const queues = ["a", "b"].map((it) => client.queue(`${it}-${isShared}`));
    const numbers = await client.putJobs([...queues, ...queues].map((it) => ({ queue: it.name, body: "", ...once })));
    let [started, stopped] = [0, undefined as Promise<unknown> | undefined];
    const handler = async (): Promise<void> => {
      started++;
      await eventually("all jobs", () => started === numbers.length);
      if (!stopped || !isShared) stopped = Promise.all(workers.map((it) => it.stop({ timeoutMs: LONG })));
      await stopped;
    };
    const workers: Worker[] = queues.map((it) => it.work(handler, { concurrency: 2 }));
    await Promise.all(workers.map((it) => it.done));
    for (const [index, number] of numbers.entries()) await queues[index % 2].result(number, { waitMs: 0 });
  });
}

test("a stop from a handler gives back the rest of its take", limit, async (t) => {
  const queue = cluster.connect(t).queue("rest");
  for (const _ of [1, 2, 3]) await queue.put("", once);
  const worker: Worker = queue.work(() => worker.stop(), { concurrency: 3 });
  await worker.done;
  await cluster.jobs("rest", { ready: 2, claimed: 0, dead: 0 });
});

for (const target of ["its own", "another"]) {
  test(`a handler's stop of ${target} worker waits for the jobs if they can end`, limit, async (t) => {
    const client = cluster.connect(t);
    const [queue, control] = [client.queue(`waits-${target.length}`), client.queue(`control-${target.length}`)];
    let [slow, isStopped] = [undefined as Job | undefined, false];
    const stop = (): Promise<unknown> => worker.stop().then(() => (isStopped = true));
    const handler: Handler = (job) => {
      if (job.body.length > 0) return void stop();
      slow = job;
      return new Promise(() => {});
    };
    const worker: Worker = queue.work(handler, { concurrency: 2 });
    await using _controller = control.work(stop);
    await queue.put("");
    const job = await eventually("the slow job", () => slow);
    await cluster.jobs(queue.name, { waiting: 1 });
    await (target === "another" ? control : queue).put("stop");
    await cluster.jobs(queue.name, { waiting: 0, ready: 0, claimed: 1 });
    // This stop returns early, so the earlier one has had the time to do the same.
    const pacer: Worker = client.queue("pacer").work(() => pacer.stop());
    await client.queue("pacer").put("");
    await pacer.done;
    assert.equal(isStopped, false);
    await job.complete();
    await eventually("the stop", () => isStopped);
  });
}

/** Each makes the client call `end`, and ends after that. */
const callbacks: Record<string, (end: End, client: Client, name: string) => Promise<unknown>> = {
  async handler(end, client, name) {
    await client.queue(name).put("");
    const worker: Worker = client.queue(name).work(() => end().then(() => worker.stop()));
    await worker.done;
  },
  async "job's listener"(end, client, name) {
    const queue = client.queue(name);
    await queue.put("");
    const worker: Worker = queue.work((job) => {
      void queue.cancel(job.number).catch(() => {});
      return new Promise((resolve) => job.signal.addEventListener("abort", () => resolve(worker.stop().then(end))));
    });
    await worker.done;
  },
  "lock's callback": (end, client, name) => client.lock(name, end).catch((it) => assert.equal(it.name, "LockLost")),
  async "loss listener"(end, client, name) {
    const lock = await client.lock(name);
    lock.signal.addEventListener("abort", end);
    await cluster.revoke(name);
    await aborted(lock.signal);
  },
  "leader's function": (end, client, name) => client.election(name).lead(end),
  async "listener that a close calls"(end, client, name) {
    await client.election(name).lead(({ signal }) => {
      signal.addEventListener("abort", end);
      return client.close();
    });
  },
  "slot's function"(end, client, name) {
    const stop = new AbortController();
    return client.slots(name, 1).serve(() => end().then(() => stop.abort()), { signal: stop.signal });
  },
};

/** A client with an idle worker, and a function that ends one of them. */
function ending(t: TestContext, way: string, name: string): { client: Client; end: End; ended(): Promise<unknown> } {
  let isEnded = false;
  const end = (): Promise<unknown> => (way === "stop" ? worker.stop() : client.close()).then(() => (isEnded = true));
  const client = cluster.connect(t, { name, logger: { warn: name.startsWith("logger") ? end : () => {} } });
  const worker = client.queue(`idle-${name}`).work(() => Promise.reject(new Error("logged")));
  return { client, end, ended: () => eventually(`the ${way}`, () => isEnded).then(() => worker.done) };
}

for (const way of ["stop", "close"]) {
  for (const [kind, call] of Object.entries(callbacks)) {
    test(`a ${way} in a ${kind} returns`, limit, async (t) => {
      const name = `${way}-${kind.replace(/\W/g, "-")}`;
      const { client, end, ended } = ending(t, way, name);
      await call(end, client, name);
      await ended();
    });
  }

  test(`a ${way} in the logger returns, and the failure is reported`, limit, async (t) => {
    const { ended } = ending(t, way, `logger-${way}`);
    const queue = cluster.connect(t).queue(`idle-logger-${way}`);
    await assert.rejects(queue.result(await queue.put("", once)), { message: /logged/ });
    await ended();
  });
}

test("a release in a listener joins the release that has called it", limit, async (t) => {
  const client = cluster.connect(t);
  for (const grant of [await client.lock("joined"), await client.election("joined-election").campaign()]) {
    const inner = new Promise((resolve) => grant.signal.addEventListener("abort", () => resolve(grant.release())));
    await Promise.all([grant.release(), inner]);
    assert.equal(grant.lost?.reason, "released");
  }
});

test("a close in a listener joins the close that has called it", limit, async (t) => {
  const client = cluster.connect(t);
  const closes: Promise<void>[] = [];
  await client.election("joined-close").lead(({ signal }) => {
    signal.addEventListener("abort", () => closes.push(client.close()));
    closes.push(client.close());
  });
  await Promise.all(closes);
  assert.deepEqual([closes.length, new Set(closes).size], [2, 1]);
});
