import assert from "node:assert/strict";
import { once } from "node:events";
import { syncBuiltinESMExports } from "node:module";
import os from "node:os";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { Job, Queue, Worker } from "conclave-client";
import { aborted, Cluster, eventually, LONG } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();
const isolations = (log: string[]): number => log.filter((it) => it.includes("runs by itself")).length;

/** Enqueues and claims jobs. The result ends their session, which costs each one of its attempts. */
async function doom(queue: Queue, attempts: number, ...bodies: string[]): Promise<() => Promise<unknown>> {
  await queue.configure({ attempts, backoffMs: 1 });
  for (const body of bodies) await queue.put(body);
  const { session_id } = await cluster.post<{ session_id: string }>("/v1/session/open", { ttl_ms: LONG });
  await cluster.post("/v1/queue/take", { queue: queue.name, session_id, max: bodies.length, timeout_ms: LONG });
  return () => cluster.post("/v3/lease/revoke", { ID: session_id });
}

type Running = { job: Job; end(outcome?: Promise<never>): void };

/** Starts a worker whose handlers end when the test says so, or with their signal. */
function step(queue: Queue): { worker: Worker; started: Running[]; next(): Promise<Running> } {
  const started: Running[] = [];
  const handler = (job: Job): Promise<unknown> =>
    Promise.race([new Promise((end) => started.push({ job, end })), once(job.signal, "abort")]);
  const worker = queue.work(handler, { concurrency: 4 });
  return { worker, started, next: () => eventually("a job", () => started.shift()) };
}

test("a suspect waits in the queue, and then runs by itself", async (t) => {
  let takes = 0;
  const endpoints = await proxy(t, cluster.endpoint, (path) => {
    if (path.endsWith("/take")) takes++;
    return undefined;
  });
  const client = cluster.connect(t, { endpoints });
  const queue = client.queue("alone");
  const takesNothing = async (ready: number): Promise<void> => {
    await cluster.jobs("alone", { ready, claimed: 1, waiting: 0 });
    const before = takes;
    await sleep(100);
    assert.equal(takes, before);
  };
  const lose = await doom(queue, 2, "suspect");
  await queue.put("earlier");
  const { next } = step(queue);
  const earlier = await next();
  await cluster.jobs("alone", { waiting: 1 });
  await lose();
  await takesNothing(1);
  await Promise.all([queue.put("later"), queue.put("later")]);

  earlier.end();
  const suspect = await next();
  assert.deepEqual([`${suspect.job.body}`, suspect.job.attempt], ["suspect", 2]);
  await takesNothing(2);

  suspect.end();
  assert.deepEqual([(await next()).job.attempt, (await next()).job.attempt], [1, 1]);
  assert.equal(isolations(client.log), 1);
});

for (const state of ["waits", "runs"]) {
  test(`a worker stops while a suspect ${state}`, async (t) => {
    const queue = cluster.connect(t).queue(state);
    const lose = await doom(queue, 2, "suspect");
    await queue.put("other");
    if (state === "runs") await lose().then(() => cluster.jobs(state, { ready: 2 }));
    const { worker, started, next } = step(queue);
    await next();
    if (state === "waits") await cluster.jobs(state, { waiting: 1 }).then(lose);
    await cluster.jobs(state, { ready: 1, claimed: 1, waiting: 0 });
    await worker.stop({ timeoutMs: 0 });
    await cluster.jobs(state, { ready: 2, claimed: 0 });
    assert.equal(started.length, 0);
    assert.equal((await step(queue).next()).job.attempt, 2);
  });
}

for (const ending of ["stop", "close"]) {
  test(`a suspect starts only once the others are given back, and a ${ending} gives it back too`, async (t) => {
    let isHeld = false;
    const opened = new AbortController();
    const endpoints = await proxy(t, cluster.endpoint, async (_, body) => {
      if (!body.includes('"releases"')) return undefined;
      isHeld = true;
      await aborted(opened.signal);
      return undefined;
    });
    const client = cluster.connect(t, { endpoints });
    const queue = client.queue(ending);
    await (await doom(queue, 2, "", ""))();
    await cluster.jobs(ending, { ready: 2 });
    const { worker, started } = step(queue);
    await eventually("a release", () => isHeld);
    const ended = ending === "stop" ? worker.stop() : client.close();
    opened.abort();
    await ended;
    await cluster.jobs(ending, { ready: 2, claimed: 0 });
    assert.deepEqual([started.length, isolations(client.log)], [0, 0]);
  });
}

test("a suspect that is left behind ends its isolation", async (t) => {
  const queue = cluster.connect(t).queue("hung");
  await (await doom(queue, 2, "hang"))();
  let hung: Job | undefined;
  const hang = (job: Job): Promise<never> => {
    hung = job;
    return new Promise(() => {});
  };
  queue.work((job) => (job.body.length > 0 ? hang(job) : "done"), { concurrency: 2 });
  await queue.cancel(await eventually("the suspect", () => hung?.number));
  assert.equal(`${await queue.result(await queue.put("", { keepResultMs: LONG }))}`, "done");
});

test("neither a second attempt after a loss nor the last after a failure is isolated", async (t) => {
  const queue = cluster.connect(t).queue("retries");
  await (await doom(queue, 3, "", ""))();
  const { next } = step(queue);
  for (const attempt of [2, 3]) {
    for (const { job, end } of [await next(), await next()]) {
      assert.equal(job.attempt, attempt);
      end(Promise.reject(new Error("again")));
    }
  }
});

// The last test, since the client's clock never goes back.
test("only a job that still runs delays a suspect", { skip: process.platform !== "linux" }, async (t) => {
  const queue = cluster.connect(t, { ttlMs: 600_000 }).queue("long");
  const lose = await doom(queue, 2, "suspect", "suspect");
  await queue.put("long");
  const { next } = step(queue);
  await next();
  await cluster.jobs("long", { waiting: 1 });
  // A suspend of a minute ages the running job.
  const [date, uptime] = [Date.now, os.uptime];
  t.mock.method(os, "uptime", () => uptime() + 61);
  syncBuiltinESMExports();
  t.mock.method(Date, "now", () => date() + 61_000);
  await lose();
  (await next()).end();
  (await next()).end();
});
