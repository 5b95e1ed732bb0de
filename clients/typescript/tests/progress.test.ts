// How a handler's progress reaches the cluster, and the next attempt.

import assert from "node:assert/strict";
import { hostname } from "node:os";
import { type TestContext, test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { type Client, type Job, type JobRef, Permanent, type Queue, Snooze } from "conclave-client";
import { drain } from "conclave-client/testing";
import { aborted, Cluster, eventually, LONG } from "./harness.js";
import { type FaultFor, proxy } from "./http-proxy.js";

type Request = { progress?: { value: string }[] };

const cluster = await Cluster.start();
const keepResultMs = LONG;

/** A client whose requests with only progress are recorded, and meet this fault. */
async function observed(t: TestContext, faultFor?: FaultFor): Promise<Client & { log: string[]; sent: Request[] }> {
  const [sent, seen] = [[] as Request[], new Set<number>()];
  const endpoints = await proxy(t, cluster.endpoint, (path, body) => {
    if (!path.endsWith("/finish") || !body.startsWith('{"progress"')) return undefined;
    const request = JSON.parse(body);
    // A slow machine may repeat a request.
    if (!seen.has(request.number.request)) sent.push(request);
    seen.add(request.number.request);
    return faultFor?.(path, body);
  });
  return Object.assign(cluster.connect(t, { endpoints }), { sent });
}

/** Claims so many new jobs. Their handlers end with their signal. */
async function claim(client: Client, name: string, count: number): Promise<Job[]> {
  const jobs: Job[] = [];
  for (let left = count; left > 0; left -= 1000) {
    const concurrency = Math.min(left, 1000);
    await client.putJobs(Array.from({ length: concurrency }, () => ({ queue: name, body: "" })));
    const hold = (job: Job): Promise<unknown> =>
      new Promise((resolve) => jobs.push(job) && job.signal.addEventListener("abort", resolve));
    client.queue(name).work(hold, { concurrency });
  }
  await eventually("the jobs", () => jobs.length === count);
  return jobs;
}

async function saved(ref: JobRef, value: unknown): Promise<void> {
  await eventually("the progress", async () => isDeepStrictEqual((await ref.status())?.progress, value));
}

/** The progress with which the next attempt begins. */
async function resumed(queue: Queue): Promise<unknown> {
  const values: unknown[] = [];
  await drain(queue, (job) => values.push(job.progress));
  assert.equal(values.length, 1);
  return values[0];
}

test("10,000 updates make a few requests", async (t) => {
  const client = await observed(t);
  const jobs = await claim(client, "merged", 10);
  for (let done = 1; done <= 1000; done++) {
    for (const job of jobs) job.setProgress({ done });
    await new Promise(setImmediate);
  }
  for (const job of jobs) await saved(client.queue("merged").job(job.number), { done: 1000 });
  assert.ok(client.sent.length < 20, `${client.sent.length} requests`);
  assert.equal(client.sent[0].progress?.length, 10);

  jobs[3].setProgress("changed");
  await saved(client.queue("merged").job(jobs[3].number), "changed");
  assert.equal(client.sent.at(-1)?.progress?.length, 1);
});

test("many values, and large ones, are divided among requests", async (t) => {
  const client = await observed(t);
  const jobs = await claim(client, "divided", 1100);
  const last = client.queue("divided").job(jobs[1099].number);
  for (const job of jobs) job.setProgress(1);
  await saved(last, 1);
  assert.deepEqual(
    client.sent.splice(0).map((it) => it.progress?.length),
    [1000, 100],
  );
  // Each quote takes four bytes in a request.
  const large = '"'.repeat(511);
  for (const job of jobs) job.setProgress(large);
  await saved(last, large);
  assert.ok(client.sent.every((it) => JSON.stringify(it).length < 300_000));
  assert.deepEqual(client.log, []);
});

test("a failure, a snooze and a death carry the latest value, and a success none", async (t) => {
  const reports: string[] = [];
  const endpoints = await proxy(t, cluster.endpoint, (_, body) => {
    if (body.includes('"results"')) reports.push(body);
    return body.startsWith('{"progress"') ? "hung" : undefined;
  });
  const [queue, seen] = [cluster.connect(t, { endpoints }).queue("carried"), [] as unknown[]];
  const ref = queue.job(await queue.put("", { keepResultMs }));
  const steps: [unknown, Error][] = [
    [{ id: 2n ** 60n }, new Error("failed")],
    [null, new Snooze(LONG)],
    [undefined, new Error("failed without progress")],
    ["é", new Permanent("dead")],
  ];
  await drain(queue, (job) => {
    const [value, error] = steps[seen.push(job.progress) - 1];
    if (value !== undefined) job.setProgress(value);
    throw error;
  });
  assert.deepEqual(seen, [undefined, { id: 2n ** 60n }, null, null]);
  assert.equal((await ref.status())?.progress, "é");

  await queue.redriveMatching({ dead: true });
  await drain(queue, (job) => job.setProgress([job.progress]) ?? job.progress);
  assert.equal(`${await ref.result()}`, '["é"]');
  assert.doesNotMatch(reports.join(), /progress/);
  assert.equal((await ref.status())?.progress, undefined);
});

test("a report carries a value that is in flight, whose stale claim is then ignored", async (t) => {
  const opened = new AbortController();
  const client = await observed(t, () => aborted(opened.signal).then(() => undefined));
  const queue = client.queue("overtaken");
  const ref = queue.job(await queue.put(""));
  const worker = queue.work(async (job) => {
    job.setProgress(7);
    await eventually("the request", () => client.sent.length > 0);
    throw new Snooze(LONG);
  });
  await saved(ref, 7);
  await worker.stop();
  opened.abort();
  // Only one request is in flight at a time, so the next shows that the first has ended.
  const [other] = await claim(client, "overtaking", 1);
  other.setProgress(8);
  await saved(client.queue("overtaking").job(other.number), 8);
  assert.deepEqual([client.log, other.stopReason], [[], undefined]);
});

test("a job resumes after a stop, from a value that was set after the stop", async (t) => {
  const queue = (await observed(t, () => "hung")).queue("stopped");
  const ref = queue.job(await queue.put(""));
  let hasStarted = false;
  const worker = queue.work(async (job) => {
    hasStarted = true;
    await aborted(job.signal);
    job.setProgress(job.stopReason);
  });
  await eventually("the job", () => hasStarted);
  await worker.stop({ timeoutMs: 0 });
  await cluster.jobs("stopped", { ready: 1 });
  assert.equal((await ref.status())?.attempts, 0);
  assert.equal(await resumed(queue), "shutdown");
});

test("a job resumes after its worker was killed", async (t) => {
  const queue = cluster.connect(t).queue("killed");
  const ref = queue.job(await queue.put(""));
  const source = `import { connect } from "conclave-client";
    connect().queue("killed").work((job) => new Promise(() => job.setProgress({ done: 7 })));`;
  const { child, exited } = cluster.node(t, source);
  await saved(ref, { done: 7 });
  child.kill("SIGKILL");
  await exited;
  await cluster.revoke(`${hostname()}/${child.pid}`);
  await cluster.jobs("killed", { claimed: 0 });
  assert.deepEqual(await resumed(queue), { done: 7 });
});

test("an invalid value is rejected at once, and leaves the previous one", async (t) => {
  const client = cluster.connect(t);
  const [job] = await claim(client, "invalid", 1);
  const [circular, cursor] = [[] as unknown[], { done: 1 }];
  circular.push(circular);
  job.setProgress(cursor);
  cursor.done++;
  for (const value of [undefined, () => {}, circular, { done: Number.NaN }, new Map([[1, 2]]), "é".repeat(512)]) {
    assert.throws(() => job.setProgress(value), { reason: "INVALID_ARGUMENT" });
  }
  assert.deepEqual(job.progress, { done: 1 });
});

test("the cluster accepts whatever the setter does", async (t) => {
  const [queue, seen] = [cluster.connect(t).queue("odd"), [] as unknown[]];
  const values = ["é".repeat(511), "\ud83d \0", JSON.parse("[".repeat(512) + "]".repeat(512)), 10n ** 400n, 1e300];
  await queue.put("");
  await drain(queue, (job) => {
    if (seen.push(job.progress) > values.length) return;
    job.setProgress(values[seen.length - 1]);
    throw new Snooze(0);
  });
  assert.deepEqual(seen, [undefined, ...values]);
});

test("a rejected request is repeated, a dropped value is not, and each is logged once", async (t) => {
  const rejection = { code: 7, reason: "PERMISSION_DENIED", message: "no" };
  const dropped = [{ stale: [], progress_dropped: [{ number: "1", token: "1" }] }];
  const faults = [rejection, rejection, dropped, dropped];
  const client = await observed(t, () => faults.shift());
  const [job, other] = await claim(client, "refused", 2);
  job.setProgress(1);
  await eventually("three requests", () => client.sent.length === 3);
  other.setProgress(2);
  await eventually("the fourth", () => client.sent.length === 4);
  other.setProgress(3);
  await saved(client.queue("refused").job(other.number), 3);
  assert.equal(client.sent.map((it) => it.progress?.map(({ value }) => value)).join(" "), "1 1 1 2 3");
  assert.match(client.log.join("\n"), /^.*failed to save the progress.*\n.*no space for the progress.*$/);
});

test("nothing is sent for a claim that has ended", async (t) => {
  const client = await observed(t);
  const [completed, cancelled, running] = await claim(client, "ended", 3);
  completed.setProgress(1);
  await Promise.all([completed.complete(), client.queue("ended").cancel(cancelled.number)]);
  await aborted(cancelled.signal);
  for (const job of [completed, cancelled, running]) job.setProgress(2);
  await saved(client.queue("ended").job(running.number), 2);
  assert.equal(client.sent.at(-1)?.progress?.length, 1);
});
