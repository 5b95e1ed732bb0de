// What a handler knows about its job, and how a worker treats a task that it does not know.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Job, type JobOptions, router, Snooze, Task } from "conclave-client";
import { drain } from "conclave-client/testing";
import { aborted, Cluster, eventually, LONG, TIMEOUT } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();

test("a handler knows its last attempt, its snoozes and when its job was enqueued", async (t) => {
  const [client, jobs] = [cluster.connect(t), [] as Job[]];
  const queue = client.queue("known");
  const ref = queue.job(await queue.put("", { attempts: 2 }));
  // A delay of zero is not counted, but a negative one is.
  const errors = [new Snooze(0), new Snooze(-5000), new Error("first"), new Snooze(-0.5), new Error("second")];
  await drain(queue, (job) => Promise.reject(errors[jobs.push(job) - 1]));
  assert.deepEqual(
    jobs.map((it) => `${it.attempt} ${it.lastAttempt} ${it.snoozes}`),
    ["1 false 0", "1 false 0", "1 false 1", "2 true 1", "2 true 2"],
  );
  const status = await ref.status();
  assert.deepEqual([status?.status, status?.snoozes], ["DEAD", 2]);
  assert.ok(status?.enqueuedAt);
  for (const job of jobs) assert.deepEqual(job.enqueuedAt, status.enqueuedAt);
  assert.doesNotMatch(client.log.join(), /milliseconds/);
});

test("a handler knows why it was stopped, and its return then completes nothing", async (t) => {
  const [client, started] = [cluster.connect(t, { name: "stopped" }), [] as Job[]];
  const queue = client.queue("reasons");
  await queue.configure({ keepResultMs: LONG, backoffMs: LONG });
  const worker = queue.work((job) => started.push(job) && aborted(job.signal));
  const start = async (options: JobOptions = {}): Promise<Job> => {
    await queue.put("", options);
    return eventually("a job", () => started.shift());
  };
  const outcome = async (job: Job): Promise<string> => {
    await aborted(job.signal);
    await cluster.jobs("reasons", { claimed: 0 });
    return `${job.stopReason} ${(await queue.job(job.number).status())?.status}`;
  };
  // The first may be told by the list with which the stream of events starts, which has no causes.
  const first = await start();
  await queue.cancel(first.number);
  await aborted(first.signal);

  const cancelled = await start();
  assert.equal(cancelled.stopReason, undefined);
  await queue.cancel(cancelled.number);
  assert.equal(await outcome(cancelled), "cancelled CANCELLED");
  assert.equal(await outcome(await start({ attemptTimeoutMs: 2000 })), "timed_out RETRYING");
  const lost = await start({ attempts: 1 });
  await cluster.revoke("stopped");
  assert.equal(await outcome(lost), "lost DEAD");
  const interrupted = await start();
  await worker.stop({ timeoutMs: 0 });
  assert.equal(await outcome(interrupted), "shutdown READY");
});

test("the first reason for a stop stays", async (t) => {
  const [client, jobs] = [cluster.connect(t), [] as Job[]];
  const queue = client.queue("stays");
  await queue.put("");
  const worker = queue.work((job) => new Promise(() => jobs.push(job)));
  const job = await eventually("the job", () => jobs[0]);
  const stopping = worker.stop({ timeoutMs: 0 });
  await aborted(job.signal);
  await Promise.all([client.close(), stopping]);
  assert.equal(job.stopReason, "shutdown");
});

test("an old worker leaves a new task and a new argument to a new worker, in their group's order", async (t) => {
  const [client, order] = [cluster.connect(t), [] as string[]];
  const queue = client.queue("rolling");
  const oldSend = new Task("send", { queue: "rolling", parse: ({ to }) => ({ to }) });
  const send = new Task("send", { queue: "rolling", parse: ({ to, cc }) => ({ to, cc }) });
  const print = new Task("print", { queue: "rolling", parse: () => ({}) });
  const printing = await print.enqueue(client, {}, { group: "ann" });
  await oldSend.enqueue(client, { to: "ann" }, { group: "ann" });
  const sending = await send.enqueue(client, { to: "bob", cc: "eve" });
  const old = queue.work(router(oldSend.handle(() => order.push("old"))));
  await cluster.jobs("rolling", { retrying: 2, blocked: 1, dead: 0 });
  await old.stop();
  assert.equal((await queue.job(printing).status())?.error, 'unknown task "print"; this worker has: send');
  assert.match(`${(await queue.job(sending).status())?.error}`, /^the arguments .*"send": unknown argument "cc"$/);

  const routes = [send.handle(({ to }) => order.push(`${to}`)), print.handle(() => order.push("print"))];
  assert.equal((await drain(queue, router(...routes))).completed, 3);
  assert.deepEqual(
    order.filter((it) => it !== "bob"),
    ["print", "ann"],
  );
});

test("an unknown task waits for a minute, until the default backoff is longer", async (t) => {
  const delays = new Map<number, number | undefined>();
  const endpoints = await proxy(t, cluster.endpoint, (_, body) => {
    const { nacks, number } = JSON.parse(body || "{}");
    if (nacks) delays.set(number.request, nacks[0].delay_ms);
    return undefined;
  });
  const queue = cluster.connect(t, { endpoints }).queue("delays");
  const ref = queue.job(await queue.put('{"task": "new"}', { attempts: 8 }));
  await drain(queue, router());
  assert.deepEqual([...delays.values()], [...Array(6).fill(60_000), undefined, undefined]);
  await assert.rejects(ref.result({ waitMs: TIMEOUT }), { reason: "DEAD", message: /unknown task "new"/ });
});
