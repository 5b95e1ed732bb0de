import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, type Millis, Snooze } from "conclave-client";
import { Cluster, eventually } from "./harness.js";

const cluster = await Cluster.start();

test("plausible durations are not logged", async (t) => {
  const client = cluster.connect(t);
  await client.lock("quiet", { waitMs: 0, atLeastMs: 1000 }, () => {});
  await client.queue("quiet").put("", { delayMs: 100, priority: 5 });
  await client.queue("quiet").configure({ backoffMs: 10, attempts: 3 });
  assert.deepEqual(client.log, []);
});

test("a duration that looks like seconds is logged once per process, and used as given", async (t) => {
  const clients = [cluster.connect(t), cluster.connect(t)];
  for (const it of clients) await it.queue("once").configure({ keepDeadMs: 86_400 });
  const line = "conclave: keepDeadMs of configure is read as 86400 milliseconds; for 86400 seconds, pass 86400000";
  assert.deepEqual([clients[0].log, clients[1].log], [[line], []]);
  assert.equal((await clients[0].queue("once").settings())?.keepDeadMs, 86_400);
});

test("each call examines its durations", async (t) => {
  const client = cluster.connect(t);
  const [queue, election, gc] = [client.queue("all"), client.election("all"), client.safePoint("all")];
  await (await election.campaign({ preemptAfterMs: 60 })).waitSteppingDown({ waitMs: 1 });
  const number = await queue.put("", { delayMs: 5 });
  await Promise.allSettled([
    client.lock("cron", { waitMs: 30 }),
    client.putJobs([{ queue: "other", body: "", keepResultMs: 600 }]),
    client.schedule("often", { queue: "other", body: "", attemptTimeoutMs: 30 }, { everyMs: 30 }),
    election.transfer({ withinMs: 10 }),
    gc.advance({ keepMs: 600 }),
    queue.result(number, { waitMs: 5 }),
  ]);
  await client
    .queue("idle")
    .work(() => {}, { heartbeatTimeoutMs: 10 })
    .stop({ timeoutMs: 20 });
  queue.work(async (job) => {
    await job.extend(86_400);
    throw new Snooze(3600);
  });
  await eventually("the snooze", () => client.log.join().includes("Snooze"));
  const log = [...client.log, ...cluster.connect(t, { timeoutMs: 15 }).log];
  assert.equal(
    log
      .map((it) => / of (.+) is read/.exec(it)?.[1])
      .sort()
      .join(),
    "Snooze,a job,a job,a job,advance,campaign,connect,extend,lock,result,schedule,stop,transfer,waitSteppingDown,work",
  );
});

test("a TTL, a lock-delay or a minimum hold that looks like seconds is rejected, unless it names its unit", async (t) => {
  const client = cluster.connect(t);
  const calls = [
    (ttlMs: Millis) => cluster.connect(t, { ttlMs }),
    (atLeastMs: Millis) => client.lock(`held-${JSON.stringify(atLeastMs)}`, { atLeastMs }),
    (lockDelayMs: Millis) => client.lock("delayed", { lockDelayMs }, () => {}),
    async (ttlMs: Millis) => client.safePoint("held").hold("backup", { at: await client.timestamp(), ttlMs }),
  ];
  for (const call of calls) {
    for (const ms of [600, 3600]) await assert.rejects(async () => call(ms), new RegExp(`pass ${ms}000, or else`));
    await assert.rejects(async () => call({ minutes: 5, milliseconds: 0 } as Millis), { reason: "INVALID_ARGUMENT" });
    await call({ milliseconds: 3600 });
  }
});

test("a rejected TTL is named with its unit", () => {
  assert.throws(() => connect({ ttlMs: 30 }), /is 30 ms/);
});

test("a duration without its unit gets a suggestion", () => {
  assert.throws(() => connect({ ttl: 30 } as never), { message: "unknown options: ttl (did you mean ttlMs?)" });
});
