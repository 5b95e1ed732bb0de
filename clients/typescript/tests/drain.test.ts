import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { ClaimLost, type Job, Permanent, router, Snooze, Task } from "conclave-client";
import { drain } from "conclave-client/testing";
import { Cluster, LONG } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();
const NONE = { completed: 0, failed: 0, snoozed: 0, errors: [], remaining: 0 };
const hang = (): Promise<never> => new Promise(() => {});

test("a drain runs delayed, snoozed, retrying and follow-up jobs", async (t) => {
  const [queue, error] = [cluster.connect(t).queue("all"), new Error("busy")];
  await queue.configure({ backoffMs: LONG });
  await queue.put("", { delayMs: LONG });
  const steps = [
    () => Promise.reject(new Snooze(LONG)),
    () => Promise.reject(error),
    (job: Job) => job.complete("", { enqueue: [{ queue: "all", body: "", delayMs: LONG }] }),
  ];
  const drained = await drain(queue, (job) => steps.shift()?.(job), { maxAttempts: 4 });
  assert.deepEqual(drained, { ...NONE, completed: 2, failed: 1, snoozed: 1, errors: [error] });
  assert.deepEqual(await drain(queue, hang), NONE);
});

test("a drain keeps the order of due times, groups and batches", async (t) => {
  const [queue, order] = [cluster.connect(t).queue("order"), [] as string[]];
  await queue.put("b", { group: "ann", delayMs: 3 * LONG });
  await queue.put("c", { group: "ann", delayMs: LONG });
  await queue.put("d", { group: "ann", batch: "parts" });
  await queue.put("e", { after: ["parts"], delayMs: LONG });
  await queue.put("a", { delayMs: 2 * LONG });
  await drain(queue, (job) => assert.notEqual(order.push(`${job.body}`), 2));
  assert.equal(order.join(""), "abbcde");
});

test("a job that snoozes starves no later one", async (t) => {
  const queue = cluster.connect(t).queue("snoozes");
  await queue.put("");
  const later = await queue.put("", { delayMs: 25 * LONG });
  let hasRun = false;
  const { completed, snoozed } = await drain(queue, (job) => {
    hasRun ||= job.number === later;
    if (!hasRun) throw new Snooze(10 * LONG);
  });
  assert.deepEqual([completed, snoozed], [2, 3]);
});

test("retries run before a job that is due later", async (t) => {
  const [queue, order] = [cluster.connect(t).queue("turns"), [] as string[]];
  await queue.put("charge");
  await queue.put("expire", { delayMs: 30 * 86_400_000 });
  await drain(queue, (job) => assert.ok(order.push(`${job.body}`) > 2));
  assert.deepEqual(order, ["charge", "charge", "charge", "expire"]);
});

test("a drain leaves dead jobs, and those that they block", async (t) => {
  const queue = cluster.connect(t).queue("dead");
  await queue.configure({ attempts: 3, backoffMs: LONG, haltOnDead: true });
  for (const delayMs of [0, 0, LONG]) await queue.put("", { group: "ann", delayMs });
  assert.equal((await drain(queue, () => assert.fail())).failed, 3);
  assert.deepEqual(await drain(queue, hang), { ...NONE, remaining: 2 });
});

test("a drain returns from a paused or rate-limited queue", async (t) => {
  const queue = cluster.connect(t).queue("limited");
  await queue.configure({ paused: true, rate: 1, ratePeriodMs: LONG });
  await Promise.all([queue.put(""), queue.put("")]);
  assert.deepEqual(await drain(queue, hang), { ...NONE, remaining: 2 });
  await queue.configure({ paused: false });
  assert.deepEqual(await drain(queue, () => {}), { ...NONE, completed: 1, remaining: 1 });
});

test("a drain leaves the delays of a paused queue, and waits for a rate of one a second", async (t) => {
  const queue = cluster.connect(t).queue("slow");
  await queue.configure({ paused: true, rate: 1, ratePeriodMs: 1000 });
  for (const body of "ab") await queue.put(body, { delayMs: LONG });
  await drain(queue, hang);
  assert.equal((await queue.stats()).delayed, 2);
  await queue.configure({ paused: false });
  assert.deepEqual(await drain(queue, () => {}), { ...NONE, completed: 2 });
});

test("a drain has an error for a rejected completion", async (t) => {
  const rejection = { code: 3, reason: "INVALID_ARGUMENT", message: "no" };
  const endpoints = await proxy(t, cluster.endpoint, (_, body) => (body.includes('"results"') ? rejection : undefined));
  const queue = cluster.connect(t, { endpoints }).queue("rejected");
  await queue.put("", { attempts: 1 });
  const { failed, errors } = await drain(queue, () => {});
  assert.deepEqual([failed, errors.length], [1, 1]);
});

test("a drain fails on a job that never ends", async (t) => {
  const [queue, options] = [cluster.connect(t).queue("endless"), { maxAttempts: 5 }];
  await queue.put("");
  const repeat = (job: Job): Promise<void> => job.complete("", { enqueue: [{ queue: "endless", body: "" }] });
  await assert.rejects(drain(queue, repeat, options), /after 5 attempts.*5 completed/);
  await assert.rejects(
    drain(queue, () => Promise.reject(new Snooze(LONG)), options),
    /5 snoozed/,
  );
});

test("a drain leaves a hung handler when its job or its signal is aborted", async (t) => {
  const [queue, stop] = [cluster.connect(t).queue("hung"), new AbortController()];
  await queue.put("");
  const { failed, errors } = await drain(queue, (job) => queue.cancel(job.number).then(hang));
  assert.ok(failed === 1 && errors[0] instanceof ClaimLost);
  await queue.put("");
  const abort = (): Promise<never> => Promise.resolve(stop.abort()).then(hang);
  await assert.rejects(drain(queue, abort, { signal: stop.signal }), { name: "AbortError" });
});

test("a drain runs tasks", async (t) => {
  const [client, task] = [cluster.connect(t), new Task("ping", { queue: "tasks", parse: () => ({}) })];
  const number = await task.enqueue(client, {}, { delayMs: LONG });
  await client.queue(task.queue).put("no task");
  const { errors } = await drain(client.queue(task.queue), router(task.handle(() => "pong")));
  assert.ok(errors[0] instanceof Permanent);
  assert.equal(await task.result(client, number), "pong");
});

test("while a test cluster is the default, a drain refuses any other server", async (t) => {
  // No test cluster has this address.
  const endpoints = await proxy(t, cluster.endpoint, () => undefined);
  const [own, other] = [cluster.connect(t).queue("own"), cluster.connect(t, { endpoints }).queue("other")];
  for (const queue of [own, other]) await queue.put("", { delayMs: LONG });
  t.after(() => delete process.env.CONCLAVE_ENDPOINTS);
  process.env.CONCLAVE_ENDPOINTS = cluster.endpoint;
  const required: { drain: typeof drain } = createRequire(import.meta.url)("conclave-client/testing");
  for (const it of [drain, required.drain]) {
    await assert.rejects(
      it(other, () => {}),
      /refusing to drain/,
    );
  }
  assert.equal((await other.stats()).delayed, 1);
  assert.equal((await drain(own, () => {})).completed, 1);
  process.env.CONCLAVE_ENDPOINTS = endpoints;
  assert.equal((await drain(other, () => {})).completed, 1);
});

test("a drain refuses a cluster that keeps its data, unless that is allowed", async (t) => {
  const [real] = await Cluster.serve(t, ["real"], () => []);
  const client = real.connect(t);
  const queue = client.queue("renewals");
  await queue.put("", { delayMs: LONG });
  await assert.rejects(drain(queue, hang), /refusing to drain.*allowRealCluster/);
  assert.equal((await queue.stats()).delayed, 1);
  assert.equal((await drain(queue, () => {}, { allowRealCluster: true })).completed, 1);
  await client.close();
});
