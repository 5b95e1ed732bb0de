import assert from "node:assert/strict";
import { test } from "node:test";
import { LockLost, Unavailable } from "conclave-client";
import { aborted, Cluster, eventually, LONG } from "./harness.js";
import { Relay } from "./relay.js";

const cluster = await Cluster.start();

test("a call fails over to the next endpoint", async (t) => {
  const dead = await Relay.start(t, cluster.endpoint);
  dead.down();
  assert.ok(await cluster.connect(t, { endpoints: [dead.endpoint, cluster.endpoint] }).lock("failover"));
});

test("deadlines, stops and closing hold without a server", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const client = cluster.connect(t, { endpoints: relay.endpoint });
  const [queue, lock] = [client.queue("deadline"), await client.lock("deadline")];
  let isRunning = false;
  await queue.put("");
  const worker = queue.work((job) => {
    isRunning = true;
    return aborted(job.signal);
  });
  await eventually("the job", () => isRunning);
  relay.down();
  const signal = AbortSignal.timeout(200);
  const calls = [
    client.lock("other", { signal }),
    client.timestamp({ signal }),
    queue.put("", { signal }),
    queue.result(1n, { signal }),
    lock.release({ signal }),
  ];
  const isNamed = (error: unknown): boolean => error instanceof Unavailable && error.message.includes(relay.endpoint);
  await Promise.all(calls.map((call) => assert.rejects(call, isNamed)));
  await worker.stop({ timeoutMs: 0 });
  await client.close();
});

test("a worker continues in a new session, and the old one's lock stays lost", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const client = cluster.connect(t, { endpoints: relay.endpoint, ttlMs: 6000 });
  await using _worker = client.queue("outage").work(() => "done");
  const lock = await client.lock("outage");
  relay.down();
  await aborted(lock.signal);
  relay.up();
  const queue = cluster.connect(t).queue("outage");
  assert.equal(`${await queue.result(await queue.put("", { keepResultMs: LONG }))}`, "done");
  assert.equal(lock.lost?.reason, "session_expired");
  await assert.rejects(lock.release(), LockLost);
});

test("an observer resumes without a gap", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const changes = cluster.connect(t, { endpoints: relay.endpoint }).election("gap").observe();
  await changes.next();
  relay.down();
  const leadership = await cluster.connect(t).election("gap").campaign();
  await leadership.release();
  relay.up();
  assert.deepEqual((await changes.next()).value, { term: leadership.token, value: Buffer.alloc(0) });
  await changes.return();
});

test("a call does not inherit the deadline of an earlier one that opens the session", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const client = cluster.connect(t, { endpoints: relay.endpoint, timeoutMs: 8000 });
  relay.down();
  const [first, second] = [client.lock("first"), client.lock("second")];
  await assert.rejects(first, Unavailable);
  relay.up();
  await second;
});

test("a stop without a timeout outlasts an outage, and the job is completed", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const queue = cluster.connect(t, { endpoints: relay.endpoint }).queue("stopping");
  const number = await queue.put("", { keepResultMs: LONG });
  let stopping: Promise<void> | undefined;
  const worker = queue.work(async () => {
    stopping = worker.stop();
    relay.down();
    setTimeout(() => relay.up(), 500);
    return "done";
  });
  await worker.done;
  await stopping;
  assert.equal(`${await queue.result(number, { waitMs: 0 })}`, "done");
});
