import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, type Job, type Lock, LockLost, router, Snooze, Task } from "conclave-client";
import { aborted, Cluster, eventually, LONG } from "./harness.js";

const cluster = await Cluster.start();
const invalid = { reason: "INVALID_ARGUMENT", mayHaveApplied: false };
const wrong = (value: unknown): never => value as never;
const echo = new Task("echo", { queue: "echo", parse: ({ value }) => ({ value }) });

test("calls with an absent or empty owner exclude each other", async (t) => {
  const client = cluster.connect(t);
  for (const owner of [undefined, wrong(null), ""]) {
    await using _lock = await client.lock("ownerless", { owner });
    assert.equal(await client.lock("ownerless", { owner, ifAvailable: true }), null);
  }
});

test("a call of 0.1.7 that has changed says what to write instead", async (t) => {
  const client = cluster.connect(t);
  const [queue, work] = [client.queue("changed"), () => assert.fail()];
  await client.lock("changed", { owner: "billing" });
  const calls: [() => unknown, RegExp][] = [
    [() => client.lock("changed", wrong({ ifAvailable: true }), work), /write tryLock/],
    [() => client.lock("changed", { owner: "billing" }, work), /reentrant: true/],
    [() => client.tryLock("changed", { owner: "billing" }, work), /reentrant: true/],
    [() => Reflect.get(queue, "tryCancel")(1n), /write cancel/],
    [() => queue.find(wrong({ body: "a" })).next(), /bodyContains/],
    [() => queue.cancelMatching(wrong({ dead: true, body: undefined })), /bodyContains/],
    [() => queue.redriveMatching(wrong({ error: "a" })), /errorContains/],
    [() => new Task("a", wrong({ parse: () => ({}) })), /queue: "tasks"/],
  ];
  for (const [call, message] of calls) await assert.rejects(async () => call(), { message }, `${call}`);
});

test("tryLock runs its callback only with the lock", async (t) => {
  const client = cluster.connect(t);
  const ran = await client.tryLock("try", async () => {
    assert.equal(await client.tryLock("try", () => assert.fail()), false);
    assert.equal(await client.tryLock("try", { waitMs: 1 }, () => assert.fail()), false);
  });
  assert.equal(ran, true);
  const timeout = client.tryLock("try", () => client.lock("try", { waitMs: 0 }));
  await assert.rejects(timeout, { name: "WaitTimeout" });
  await assert.rejects(
    client.tryLock("try", (lock) => cluster.force("try").then(() => aborted(lock.signal))),
    LockLost,
  );
});

test("wrong and misplaced arguments are rejected before anything is sent", async (t) => {
  const client = cluster.connect(t, { name: "careless" });
  const [queue, election, work] = [client.queue("careless"), client.election("careless"), () => assert.fail()];
  const calls = [
    () => client.lock(wrong(undefined), work),
    () => client.lock(wrong(work), wrong("a")),
    () => client.lock([wrong(null)], work),
    () => client.lock("a", wrong(work), wrong({ waitMs: 1 })),
    () => client.lock("a", wrong(Promise.resolve())),
    () => client.lock("a", wrong(5000), work),
    () => client.lock("a", wrong(AbortSignal.abort()), work),
    () => client.lock("a", {}, wrong("work")),
    () => client.lock("a", function* () {}),
    () => client.lock("a", { owner: wrong(0) }, work),
    () => client.lock("a", { ifAvailable: wrong("false") }),
    () => client.lock("a", { reentrant: true }, work),
    () => client.lock("a", { owner: "me", reentrant: wrong("false") }, work),
    () => client.despiteLoss(wrong(undefined)),
    () => client.lock("a", { signal: wrong(new AbortController()) }, work),
    () => client.tryLock("a", wrong(undefined)),
    () => client.queue(wrong(undefined)),
    () => client.election(wrong(null)),
    () => client.putJobs(wrong({ queue: "careless", body: "" })),
    () => client.putJobs([wrong(null)]),
    () => client.schedule(wrong({ queue: "careless", body: "" }), wrong("a"), { everyMs: LONG }),
    () => client.unschedule(wrong(undefined)),
    () => client.timestamp(wrong(10)),
    () => election.lead(wrong(undefined)),
    () => election.campaign(wrong("value")),
    ...[undefined, null, {}, new Uint16Array([256]), new DataView(new ArrayBuffer(1))].map(
      (it) => () => queue.put(wrong(it)),
    ),
    () => queue.put("", wrong(5000)),
    () => queue.put("", { headers: wrong(new Map([["a", "b"]])) }),
    () => queue.put("", { headers: { a: wrong(1) } }),
    () => queue.put("", { key: wrong(Number.NaN) }),
    ...["group", "key", "batch"].map((it) => () => queue.put("", { [it]: "" })),
    () => queue.put("", { allowEmpty: true }),
    () => new Snooze(Date.now()),
    () => new Snooze(Date.now(), { group: true }),
    () => queue.put("", { due: wrong(Date.now()) }),
    () => queue.put("", { guard: wrong(false) }),
    () => queue.put("", { guard: wrong(Promise.resolve()) }),
    () => queue.work(wrong({ concurrency: 2 }), wrong(work)),
    () => queue.work(work, wrong(8)),
    () => queue.work(async function* () {}),
    () => queue.result(wrong(undefined)),
    () => queue.result(1n, wrong(5000)),
    () => queue.cancel(wrong([1n, 2n])),
    () => queue.configure(wrong(null)),
    () => queue.configure({ attempts: Number.NaN }),
    () => queue.configure({ paused: wrong("no") }),
    () => queue.configure(wrong({ typo: 1 })),
    () => new Task("a", wrong({ queue: "a" })),
    () => echo.handle(wrong(undefined)),
    () => echo.enqueue(wrong({ value: 1 }), wrong(client)),
    () => router(wrong([echo.handle(work)])),
    () => connect({ endpoints: wrong(null) }),
    () => connect({ name: wrong(1) }),
  ];
  for (const call of calls) await assert.rejects(async () => call(), invalid, `${call}`);
  const { sessions } = await cluster.post<{ sessions: { name: string }[] }>("/v1/session/list", {});
  assert.ok(sessions.every((it) => it.name !== "careless"));
  assert.equal(await queue.settings(), undefined);
});

test("a CA excludes plaintext endpoints", () => {
  const message = /cacert is set, but http:\/\/b:1 would get plaintext; write https:\/\//;
  for (const endpoints of ["http://b:1", "a, HTTP://b:1 "]) {
    assert.throws(() => connect({ endpoints, cacert: "ca.pem" }), { ...invalid, message });
  }
});

test("loosely typed arguments work if their meaning is clear", async (t) => {
  const client = cluster.connect(t, { cacert: wrong(false), token: wrong(false) });
  const id = wrong({ toJSON: () => "loose" });
  const queue = client.queue(id);
  for (const none of [null, false, 0, ""]) await queue.cancel(wrong([await queue.put("", wrong(none))]));
  await queue.put(new Uint8Array([200]), { key: id, headers: { at: wrong(new Date(0)) } });
  const job = (await queue.find().next()).value;
  assert.deepEqual([job?.body[0], job?.key, job?.headers.at], [200, "loose", "1970-01-01T00:00:00.000Z"]);
  const lock = (await client.lock("loose", { owner: id }, wrong(null))) as Lock;
  assert.equal(await client.lock("loose", { ifAvailable: true }), null);
  const controller = new AbortController();
  controller.abort();
  await assert.rejects(client.lock("loose", controller), { name: "AbortError" });
  await assert.rejects(client.tryLock("loose", controller, assert.ok), { name: "AbortError" });
  const worker = queue.work((it) => aborted(it.signal));
  await cluster.jobs("loose", { claimed: 1 });
  await worker.stop({ timeoutMs: 1 });
  await Promise.all([worker.stop(wrong(new Event("abort"))), lock.release(wrong(new Event("abort")))]);
});

test("methods ignore the index that `map` passes", async (t) => {
  assert.equal([{ value: 1 }, { value: 2 }].map(wrong(echo.job), echo).length, 2);
  const queue = cluster.connect(t).queue("mapped");
  const numbers = await Promise.all(["a", "b"].map<Promise<bigint>>(wrong(queue.put), queue));
  assert.equal((await queue.stats()).ready, 2);
  await Promise.all(numbers.map(wrong(queue.cancel), queue));
  const results = numbers.map<Promise<Buffer>>(wrong(queue.result), queue);
  await Promise.all(results.map((it) => assert.rejects(it, { name: "JobFailed" })));
});

test("the console replaces a logger without `warn`, unless that is false", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  for (const logger of [false, {}]) {
    const queue = cluster.connect(t, { logger: wrong(logger) }).queue("logged");
    await using _worker = queue.work(() => assert.fail());
    await assert.rejects(queue.result(await queue.put("", { attempts: 1 })));
    assert.equal(warn.mock.callCount() > 0, logger !== false);
  }
});

test("a wrong argument neither completes a job nor stops its worker", async (t) => {
  const [queue, jobs] = [cluster.connect(t).queue("running"), [] as Job[]];
  await using worker = queue.work((job) => jobs.push(job) && aborted(job.signal));
  await assert.rejects(worker.stop(wrong({ timeout: 5000 })), invalid);
  await assert.rejects(worker.stop(wrong(5000)), { ...invalid, message: /write stop\({ timeoutMs: 5000 }\)/ });
  await queue.put("");
  const job = await eventually("the job", () => jobs[0]);
  await assert.rejects(job.complete(wrong({ enqueue: [] })), invalid);
  await assert.rejects(job.complete("", wrong([{ queue: "running", body: "" }])), invalid);
  await assert.rejects(job.extend(0), invalid);
  await assert.rejects(job.extend(wrong("5")), { ...invalid, message: /^'5' is not a number/ });
  assert.equal(await queue.cancel(job.number), true);
});
