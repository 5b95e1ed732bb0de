// Claims that end while their jobs run, and jobs that crash their workers.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { Client, Job, Queue } from "conclave-client";
import { aborted, Cluster, eventually, LONG } from "./harness.js";
import { type FaultFor, proxy } from "./http-proxy.js";

const cluster = await Cluster.start();

/** Starts a worker whose handlers end with their signal, and returns a function that waits for its next job. */
function hold(queue: Queue): () => Promise<Job> {
  const started: Job[] = [];
  queue.work((job) => started.push(job) && aborted(job.signal), { concurrency: 4 });
  return () => eventually("a job", () => started.shift());
}

/** A client that gets news only with its renewals. */
async function deafClient(t: TestContext, faultFor?: FaultFor): Promise<Client & { log: string[] }> {
  const deaf: FaultFor = (path, body) => (path.endsWith("/watch") ? "hung" : faultFor?.(path, body));
  return cluster.connect(t, { endpoints: await proxy(t, cluster.endpoint, deaf), ttlMs: 9000 });
}

/** Cancels a new job. Once the worker knows that, it has had the earlier news too. */
async function catchUp(queue: Queue, next: () => Promise<Job>): Promise<void> {
  await queue.put("");
  const job = await next();
  await queue.cancel(job.number);
  await aborted(job.signal);
}

test("an event tells a job why its claim has ended", async (t) => {
  const paths = new Set<string>();
  const endpoints = await proxy(t, cluster.endpoint, (path) => void paths.add(path));
  const queue = cluster.connect(t, { endpoints }).queue("events");
  const next = hold(queue);
  // The first may have been told by the list with which the stream starts.
  await catchUp(queue, next);
  await queue.put("");
  const cancelled = await next();
  await queue.put("", { attemptTimeoutMs: 3000, attempts: 1 });
  const late = await next();
  await queue.cancel(cancelled.number);
  await Promise.all([aborted(cancelled.signal), aborted(late.signal)]);
  assert.match(`${cancelled.signal.reason}`, /^ClaimLost: .* was cancelled$/);
  assert.match(`${late.signal.reason}`, /^ClaimLost: .* has timed out$/);
  assert.doesNotMatch([...paths].join(), /wait_claim/);
});

for (const news of ["event", "list"]) {
  test(`a job does not start if the ${news} that ends its claim has overtaken the take's response`, async (t) => {
    const [opened, name] = [new AbortController(), `overtaken-${news}`];
    const faultFor: FaultFor = (path, body) => {
      if (news === "list" && path.endsWith("/watch")) return "unrouted";
      return path.endsWith("/take") && body.includes(name) ? () => aborted(opened.signal) : undefined;
    };
    // With only one address, the take would soon be repeated, and then lack the job.
    const endpoints = await Promise.all([1, 2].map(() => proxy(t, cluster.endpoint, faultFor)));
    const client = cluster.connect(t, { endpoints, ttlMs: 9000 });
    const [queue, other] = [client.queue(name), client.queue(`other-${news}`)];
    const nextOther = hold(other);
    await catchUp(other, nextOther);
    const [number, next] = [await queue.put("cancelled"), hold(queue)];
    await cluster.jobs(name, { claimed: 1 });
    await queue.cancel(number);
    await catchUp(other, nextOther);
    opened.abort();
    await queue.put("later");
    assert.equal(`${(await next()).body}`, "later");
  });
}

test("renewals end the claims that they lack, and no others", async (t) => {
  const queue = (await deafClient(t)).queue("deaf");
  const next = hold(queue);
  await queue.put("");
  const kept = await next();
  await queue.put("");
  const cancelled = await next();
  await queue.cancel(cancelled.number);
  await aborted(cancelled.signal);
  // A renewal does not tell why a claim has ended.
  assert.deepEqual([cancelled.stopReason, kept.signal.aborted], ["lost", false]);
  await kept.complete();
});

test("a list that lacks a claim because of its own report does not cancel the job", async (t) => {
  const opened = new AbortController();
  const client = await deafClient(t, (_, body) =>
    body.includes('"results"') ? () => aborted(opened.signal) : undefined,
  );
  const queue = client.queue("racing");
  const next = hold(queue);
  const number = await queue.put("", { keepResultMs: LONG });
  const job = await next();
  const completed = job.complete();
  await queue.result(number);
  await catchUp(queue, next);
  opened.abort();
  await completed;
  assert.equal(job.signal.aborted, false);
});

test("a claim that ends during a report cancels its job once the report is rejected", async (t) => {
  const opened = new AbortController();
  const full = { code: 8, reason: "QUEUE_FULL", message: "full" };
  const endpoints = await proxy(t, cluster.endpoint, (_, body) =>
    body.includes('"results"') ? aborted(opened.signal).then(() => full) : undefined,
  );
  const queue = cluster.connect(t, { endpoints }).queue("rejected");
  const next = hold(queue);
  await queue.put("");
  const job = await next();
  const rejected = assert.rejects(job.complete(), { reason: "QUEUE_FULL" });
  await queue.cancel(job.number);
  await catchUp(queue, next);
  opened.abort();
  await Promise.all([rejected, aborted(job.signal)]);
});

test("a worker runs one suspect at a time, and other jobs beside it", async (t) => {
  const queue = cluster.connect(t).queue("suspects");
  await queue.configure({ attempts: 2, backoffMs: 1 });
  for (const _ of [1, 2]) await queue.put("suspect");
  const { session_id } = await cluster.post<{ session_id: string }>("/v1/session/open", { ttl_ms: LONG });
  await cluster.post("/v1/queue/take", { queue: queue.name, session_id, max: 2, timeout_ms: LONG });
  await cluster.post("/v3/lease/revoke", { ID: session_id });
  await cluster.jobs("suspects", { ready: 2 });
  const next = hold(queue);
  const first = await next();
  await queue.put("other");
  assert.equal(`${(await next()).body}`, "other");
  await cluster.jobs("suspects", { ready: 1, claimed: 2 });
  await first.complete();
  assert.equal(`${(await next()).body}`, "suspect");
});

test("a group's next job starts once the cancelled one has returned, and no earlier", async (t) => {
  const [queue, jobs, gate] = [cluster.connect(t).queue("stopping"), [] as Job[], new AbortController()];
  for (const _ of [1, 2]) await queue.put("", { group: "ann" });
  queue.work((job) => jobs.push(job) === 1 && aborted(gate.signal), { concurrency: 2 });
  const first = await eventually("the first job", () => jobs[0]);
  await queue.cancel(first.number);
  await aborted(first.signal);
  await assert.rejects(first.complete(), { name: "ClaimLost" });
  assert.deepEqual([(await queue.stats()).stopping, jobs.length], [1, 1]);
  gate.abort();
  await eventually("the next job", () => jobs[1]);
});

test("a stop is confirmed with a release, also by a handler that was given up", async (t) => {
  const released: string[] = [];
  const endpoints = await proxy(t, cluster.endpoint, (_, body) => {
    for (const { number } of JSON.parse(body || "{}").releases ?? []) released.push(number);
    return undefined;
  });
  const client = cluster.connect(t, { endpoints });
  const queue = client.queue("confirmed");
  const number = await queue.put("", { group: "ann" });
  queue.work(async (job) => {
    await queue.cancel(job.number);
    await eventually("the warning", () => client.log.join().includes("still runs"));
    released.push("returned");
  });
  await eventually("the release", () => released.length > 1);
  assert.deepEqual(released.slice(0, 2), ["returned", `${number}`]);
  await cluster.jobs("confirmed", { stopping: 0 });
  await client.close();
});
