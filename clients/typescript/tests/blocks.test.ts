// Work that has lost its right to run: the block of a lost grant, and a handler that was told to stop.

import assert from "node:assert/strict";
import { test } from "node:test";
import { ClaimLost, type Client, type Grant, type Job, LockLost, Task } from "conclave-client";
import { aborted, Cluster, eventually, LONG } from "./harness.js";

const cluster = await Cluster.start();

async function lose(grant: Grant): Promise<void> {
  await cluster.force(grant.name);
  await aborted(grant.signal);
}

type Body = (grant: Grant) => Promise<void>;

/** Each runs `body` once under a grant. */
const blocks: Record<string, (client: Client, name: string, body: Body) => Promise<unknown>> = {
  callback: (client, name, body) => client.lock(name, body),
  try: (client, name, body) => client.tryLock(name, body),
  outer: (client, name, body) => client.lock(name, (lock) => client.lock(`${name}-inner`, () => body(lock))),
  async using(client, name, body) {
    await using lock = await client.lock(name);
    await body(lock);
  },
  async campaign(client, name, body) {
    await using leadership = await client.election(name).campaign();
    await body(leadership);
  },
  leader(client, name, body) {
    const stop = new AbortController();
    return client.election(name).lead((it) => body(it).finally(() => stop.abort()), stop);
  },
  slot(client, name, body) {
    const stop = new AbortController();
    return client.slots(name, 1).serve((it) => body(it).finally(() => stop.abort()), stop);
  },
};

for (const [name, block] of Object.entries(blocks)) {
  test(`a block (${name}) writes nothing once its grant is lost, unlike the code around it`, async (t) => {
    const client = cluster.connect(t);
    const [queue, other] = [client.queue(`after-${name}`), cluster.connect(t).queue(`after-${name}`)];
    const [lost, written, left] = [1, 2, 3].map(() => new AbortController());
    let [refusal, outliving]: unknown[] = [];
    const running = block(client, name, async (grant) => {
      await queue.put("held");
      await lose(grant);
      lost.abort();
      refusal = await queue.put("stale").catch((error) => error);
      await client.despiteLoss(() => queue.put("recorded"));
      await other.put("other client");
      await aborted(written.signal);
      outliving = aborted(left.signal).then(() => queue.put("outliving"));
    }).catch((error) => assert.ok(error instanceof LockLost, error));
    await aborted(lost.signal);
    await queue.put("beside");
    written.abort();
    await running;
    left.abort();
    await outliving;
    assert.ok(refusal instanceof LockLost);
    await cluster.jobs(queue.name, { ready: 5 });
  });
}

test("a worker in a lost block ends, and leaves the jobs to others", async (t) => {
  const [client, queue] = [cluster.connect(t), cluster.connect(t).queue("singleton")];
  let [runs, refusal]: [number, unknown] = [0, undefined];
  const holding = client.lock("singleton", async (lock) => {
    const worker = client.queue(queue.name).work(() => runs++);
    await queue.put("");
    await eventually("the first job", () => runs === 1);
    await lose(lock);
    await queue.put("", { attempts: 1 });
    refusal = await worker.done.catch((error) => error);
    // Nobody awaits this one, which must not end the process.
    client.queue(queue.name).work(() => runs++);
  });
  await assert.rejects(holding, LockLost);
  assert.ok(refusal instanceof LockLost);
  await cluster.jobs(queue.name, { ready: 1 });
  assert.equal(runs, 1);
});

test("a helper that tests for the disposer before it calls it leaves no block behind", async (t) => {
  const client = cluster.connect(t);
  const lock = await client.lock("probed");
  await lose(lock);
  assert.equal(typeof lock[Symbol.asyncDispose], "function");
  await assert.rejects(lock[Symbol.asyncDispose](), LockLost);
  await client.queue("probed").put("");
});

test("after a lost session, every kind of write fails in a block, and reads go on", async (t) => {
  const client = cluster.connect(t, { name: "paused" });
  const [queue, gc, slots] = [client.queue("writes"), client.safePoint("writes"), client.slots("writes", 1)];
  const [number, job] = [await queue.put(""), { queue: "writes", body: "" }];
  const writes = [
    () => queue.put("", { key: "k" }),
    () => client.putJobs([job]),
    () => new Task("a", { queue: "writes", parse: () => ({}) }).enqueue(client, {}),
    () => queue.cancel(number),
    () => queue.cancelMatching({ dead: true }),
    () => queue.redriveMatching({ dead: true }),
    () => queue.configure({ paused: true }),
    () => queue.pauseGroup("ann"),
    () => client.schedule("writes", job, { everyMs: LONG }),
    () => client.unschedule("writes"),
    () => queue.unschedule("writes"),
    () => client.lock("further"),
    () => client.tryLock("further", () => {}),
    () => client.election("further").campaign(),
    () => client.election("further").lead(() => {}),
    () => client.election("further").transfer(),
    () => slots.serve(() => {}),
    () => slots.drain("a"),
    () => slots.resume("a"),
    () => gc.hold("a", { at: 1n, ttlMs: LONG }),
    () => gc.release("a"),
    () => gc.advance({ keepMs: 0 }),
  ];
  const holding = client.lock("paused", async (lock) => {
    await cluster.revoke("paused");
    await aborted(lock.signal);
    for (const write of writes) await assert.rejects(write, LockLost, `${write}`);
    assert.equal((await queue.stats()).ready, 1);
    await client.despiteLoss(() => client.lock("anew", () => queue.put("")));
  });
  await assert.rejects(holding, LockLost);
  await cluster.jobs("writes", { ready: 2 });
});

test("neither a release nor a stop of the loop is a loss", async (t) => {
  const [client, stop] = [cluster.connect(t), new AbortController()];
  const put = (): Promise<bigint> => client.queue("kept").put("");
  await client.lock("released", (lock) => lock.release().then(put));
  await client.election("stopped").lead(() => Promise.resolve(stop.abort()).then(put), stop);
  await cluster.jobs("kept", { ready: 2 });
});

test("after a forced release, the successor waits for the outermost block", async (t) => {
  const [client, other] = [cluster.connect(t), cluster.connect(t)];
  const options = { owner: "me", reentrant: true };
  let isBlocked = false;
  const holding = client.lock("forced", options, async () => {
    await assert.rejects(client.lock("forced", options, lose), LockLost);
    isBlocked = !(await other.tryLock("forced", () => {}));
  });
  await assert.rejects(holding, LockLost);
  assert.deepEqual([isBlocked, await other.tryLock("forced", () => {})], [true, true]);
});

test("a handler's waits end when it is told to stop, unless it insists", async (t) => {
  const client = cluster.connect(t);
  const [queue, idle] = [client.queue("waiting"), client.queue("idle")];
  const [held, pending] = [await client.lock("busy"), await idle.put("")];
  const leadership = await client.election("led").campaign();
  const waits = (): Promise<unknown>[] => [
    client.lock("busy", () => assert.fail()),
    client.election("led").campaign(),
    leadership.waitSteppingDown(),
    idle.result(pending),
    idle.job(pending).wait(),
  ];
  let [ends, hasInsisted] = [[] as PromiseSettledResult<unknown>[], false];
  await using _worker = queue.work(async () => {
    ends = [...(await Promise.allSettled(waits())), ...(await Promise.allSettled(waits()))];
    await client.tryLock("free", () => held.release());
    hasInsisted = await client.despiteLoss(() => client.lock("busy", () => true));
  });
  const number = await queue.put("");
  await cluster.contenders("busy", 2);
  await queue.cancel(number);
  await eventually("the handler's end", () => hasInsisted);
  assert.deepEqual(
    ends.map((it) => it.status === "rejected" && it.reason instanceof ClaimLost),
    Array(10).fill(true),
  );
  await cluster.contenders("led", 1);
});

test("work that has outlived a stopped handler may wait", async (t) => {
  const [client, gate] = [cluster.connect(t), new AbortController()];
  const queue = client.queue("outlived");
  let later: Promise<boolean> | undefined;
  const worker = queue.work(async (job: Job) => {
    later = aborted(gate.signal).then(() => client.lock("later", () => true));
    await queue.cancel(job.number);
    await aborted(job.signal);
  });
  await queue.put("");
  await eventually("the job", () => later !== undefined);
  await worker.stop();
  gate.abort();
  assert.equal(await later, true);
});
