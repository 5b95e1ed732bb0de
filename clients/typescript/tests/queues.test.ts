import assert from "node:assert/strict";
import { hostname } from "node:os";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, type Handler, type Job, Permanent, router, Snooze, Task } from "conclave-client";
import { aborted, Cluster, eventually, LONG, TIMEOUT } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();
const keepResultMs = LONG;
const circular: Record<string, unknown> = {};
circular.self = circular;

test("concurrent puts get their own numbers and results, and a bad one fails alone", async (t) => {
  const queue = cluster.connect(t).queue("many");
  const bodies = Array.from({ length: 1200 }, (_, index) => `job ${index}`);
  const bad = assert.rejects(queue.put("", { delayMs: 1, due: new Date() }), { reason: "INVALID_ARGUMENT" });
  const few = await Promise.all(bodies.slice(0, 5).map((it) => queue.put(it, { keepResultMs })));
  const numbers = [...few, ...(await Promise.all(bodies.slice(5).map((it) => queue.put(it, { keepResultMs }))))];
  await bad;
  await using _worker = queue.work((job) => job.body, { concurrency: 100 });
  for (const index of [0, 4, 5, 1004, 1005, 1199]) assert.equal(`${await queue.result(numbers[index])}`, bodies[index]);
  await cluster.jobs("many", { ready: 0, claimed: 0, retrying: 0 });
});

test("only small puts that are independent of others share a request", async (t) => {
  let requests = 0;
  const endpoints = await proxy(t, cluster.endpoint, (path) => {
    if (path.endsWith("/put")) requests++;
    return undefined;
  });
  const queue = cluster.connect(t, { endpoints }).queue("merged");
  const count = async (body: string, options: object): Promise<number> => {
    requests = 0;
    await Promise.all([1, 2, 3].map(() => queue.put(body, options)));
    return requests;
  };
  assert.equal(await count("x".repeat(5000), { priority: 1, headers: { a: "b" }, after: [] }), 1);
  assert.equal(await count("x".repeat(8001), {}), 3);
  const others = [{ key: "k" }, { key: "k", replace: true }, { group: "g" }, { batch: "b" }, { after: ["b"] }];
  for (const options of [...others, { headers: { a: "é".repeat(4001) } }]) assert.equal(await count("", options), 3);
});

test("results that together exceed the limit of a request are all kept", async (t) => {
  const [client, result] = [cluster.connect(t), "x".repeat(60_000)];
  const queue = client.queue("together");
  const numbers = await client.putJobs(
    Array.from({ length: 40 }, () => ({ queue: "together", body: "", keepResultMs })),
  );
  let [started, open] = [0, () => {}];
  const gate = new Promise<string>((resolve) => {
    open = () => resolve(result);
  });
  await using _worker = queue.work(() => ++started && gate, { concurrency: 40 });
  await eventually("all jobs", () => started === 40).finally(open);
  for (const number of numbers) assert.equal((await queue.result(number)).length, result.length);
});

test("however a handler ends, its job is reported", async (t) => {
  const throwing = (error: unknown) => (): never => {
    throw error;
  };
  const cases: [Handler, string | object][] = [
    [() => {}, ""],
    [() => ({ a: [1] }), '{"a":[1]}'],
    [() => "é", "é"],
    [() => new Uint8Array([65]).buffer, "A"],
    [() => circular, { reason: "RESULT_DROPPED" }],
    [() => 1n, "1"],
    [() => ({ ids: new Set([1]) }), { reason: "RESULT_DROPPED" }],
    [() => Number.NaN, { reason: "RESULT_DROPPED" }],
    [() => "x".repeat(70_000), { reason: "RESULT_DROPPED" }],
    [throwing(undefined), { reason: "DEAD" }],
    [throwing(Object.assign(new Error("loop"), circular)), { message: /Error: loop/ }],
    [throwing({ message: "plain", password: "secret" }), { message: /dead: plain$/ }],
    [throwing(new Error("said once", { cause: "once" })), { message: /said once\n/ }],
    [throwing(new Error("said once", { cause: new Error("once") })), { message: /said once\n/ }],
    [throwing(new Error("outer", { cause: new AggregateError([new Error("inner")]) })), { message: /outer.*inner/ }],
    [throwing(Object.create(null)), { reason: "DEAD" }],
    [throwing(new Error("half a \ud83d and a \0")), { message: /half a/ }],
    [throwing(new Snooze(Number.NaN)), { reason: "DEAD" }],
  ];
  const queue = cluster.connect(t, { logger: { warn: throwing(new Error("a broken logger")) } }).queue("ends");
  await using _worker = queue.work((job) => cases[Number(job.body)][0](job));
  for (const [index, [, expected]] of cases.entries()) {
    const result = queue.result(await queue.put(`${index}`, { keepResultMs, attempts: 1 }));
    if (typeof expected === "string") assert.equal(`${await result}`, expected);
    else await assert.rejects(result, expected);
  }
});

test("a snooze uses no attempt, and a permanent failure all", async (t) => {
  const [queue, attempts] = [cluster.connect(t).queue("snooze"), [] as number[]];
  await using _worker = queue.work((job) => {
    throw attempts.push(job.attempt) < 3 ? new Snooze(1) : new Permanent("no such user");
  });
  await assert.rejects(queue.result(await queue.put("")), { reason: "DEAD", message: /no such user/ });
  assert.deepEqual(attempts, [1, 1, 1]);
});

test("a completion enqueues follow-up jobs, and a batch holds a job", async (t) => {
  const client = cluster.connect(t);
  await client.putJobs([
    { queue: "parts", body: "1", batch: "book" },
    { queue: "whole", body: "", after: ["book"] },
  ]);
  await cluster.jobs("whole", { held: 1 });
  await using _worker = client
    .queue("parts")
    .work((job) => job.complete("", { enqueue: [{ queue: "whole", body: "" }] }));
  await cluster.jobs("whole", { ready: 2 });
});

test("cancelling aborts the signal, and a handler that ignores it frees its slot", async (t) => {
  const [client, jobs] = [cluster.connect(t), [] as Job[]];
  const queue = client.queue("cancel");
  const [first] = [await queue.put("", { keepResultMs }), await queue.put("")];
  await using _worker = queue.work((job) => jobs.push(job) === 1 && new Promise(() => {}));
  await eventually("a job", () => jobs.length > 0);
  await assert.rejects(queue.result(first, { waitMs: 10 }), { reason: "WAIT_TIMED_OUT" });
  await queue.cancel(first);
  await aborted(jobs[0].signal);
  await assert.rejects(queue.result(first), { reason: "CANCELLED" });
  await eventually("the next job", () => jobs.length === 2);
  assert.match(client.log.join(), /still runs/);
});

test("a handler that hangs after its completion frees its slot", async (t) => {
  const queue = cluster.connect(t).queue("completed");
  const [, second] = [await queue.put("hang"), await queue.put("", { keepResultMs })];
  const worker = queue.work((job) => job.body.length > 0 && job.complete().then(() => new Promise(() => {})));
  await queue.result(second, { waitMs: TIMEOUT });
  await worker.stop();
});

test("a stop waits for running jobs, and after its timeout gives them back with their attempt", async (t) => {
  const queue = cluster.connect(t).queue("stop");
  const [quick, slow] = [await queue.put("quick", { keepResultMs }), await queue.put("slow", { keepResultMs })];
  let [started, mayEnd] = [0, false];
  const handler = (job: Job): Promise<unknown> => {
    started++;
    return job.number === quick ? eventually("the gate", () => mayEnd) : aborted(job.signal);
  };
  const worker = queue.work(handler, { concurrency: 3 });
  await eventually("two jobs", () => started === 2);
  const stopping = worker.stop();
  await cluster.jobs("stop", { waiting: 0, claimed: 2 });
  mayEnd = true;
  assert.equal(`${await queue.result(quick)}`, "true");
  await Promise.all([worker.stop({ timeoutMs: 0 }), stopping]);
  await using _next = queue.work((job) => job.attempt);
  assert.equal(`${await queue.result(slow)}`, "1");
});

test("a stop that races with a take leaves no job claimed", async (t) => {
  const queue = cluster.connect(t).queue("race");
  let done = 0;
  await queue.work(() => {}).stop();
  for (let round = 0; round < 20; round++) {
    const worker = queue.work(() => done++);
    if (round % 2 === 0) await new Promise(setImmediate);
    await Promise.all([queue.put(""), worker.stop()]);
  }
  await cluster.jobs("race", { claimed: 0, waiting: 0, retrying: 0, ready: 20 - done });
});

test("settings change one by one, and statistics count the jobs", async (t) => {
  const queue = cluster.connect(t).queue("settings");
  const noGroups = { haltedGroups: 0, pausedGroups: 0, rateLimitedGroups: 0 };
  const none = {
    ready: 0,
    delayed: 0,
    blocked: 0,
    claimed: 0,
    retrying: 0,
    dead: 0,
    held: 0,
    stopping: 0,
    ...noGroups,
  };
  assert.deepEqual([await queue.settings(), await queue.stats()], [undefined, none]);
  const retries = { attempts: 3, backoffMs: 200, maxBackoffMs: 9000, jitterPercent: 10, attemptTimeoutMs: 7000 };
  const space = { maxJobs: 50, maxBytes: 2 ** 33, maxWaitingMs: LONG, keepDeadMs: LONG + 1, keepResultMs: 8000 };
  const groupRate = { groupRate: 7, groupRatePeriodMs: 8000, groupBurst: 3 };
  const pace = { paused: true, concurrency: 4, rate: 5, ratePeriodMs: 6000, burst: 2, ...groupRate };
  const ordering = { haltOnDead: false, groupConcurrency: 1, fair: true, unordered: false };
  for (const settings of [retries, space, pace, ordering]) await queue.configure(settings);
  assert.deepEqual(await queue.settings(), { ...retries, ...space, ...pace, ...ordering });
  await queue.configure({ attempts: 0, paused: false });
  assert.deepEqual(await queue.settings(), { ...retries, ...space, ...pace, ...ordering, attempts: 25, paused: false });
  for (const options of [{ group: "g", batch: "s" }, { group: "g" }, { delayMs: 60_000 }, { after: ["s"] }])
    await queue.put("", options);
  assert.deepEqual(await queue.stats(), { ...none, ready: 1, delayed: 1, blocked: 2, held: 1 });
});

test("a claim ends unless it is extended in time", async (t) => {
  const [queue, jobs] = [cluster.connect(t).queue("extend"), [] as Job[]];
  const left = async (): Promise<number> => {
    const shown = await cluster.post<{ jobs: { left_ms: string }[] }>("/v1/queue/show", {
      number: `${jobs[0].number}`,
    });
    return Number(shown.jobs[0].left_ms);
  };
  await using _worker = queue.work((job) => jobs.push(job) && aborted(job.signal), { heartbeatTimeoutMs: LONG });
  await queue.put("", { attempts: 1 });
  const job = await eventually("the job", () => jobs[0]);
  assert.ok((await left()) <= LONG);
  await job.extend(3 * LONG);
  assert.ok((await left()) > LONG);
  await job.extend(1);
  await aborted(job.signal);
  await assert.rejects(job.extend(LONG), { name: "ClaimLost" });
  await cluster.jobs("extend", { dead: 1 });
});

test("a heartbeat lets the completions of other jobs out before its handler can block again", async (t) => {
  const events: string[] = [];
  const endpoints = await proxy(t, cluster.endpoint, async (_path, body) => {
    if (body.includes('"results"')) await sleep(300).then(() => events.push("completed"));
    return undefined;
  });
  const client = cluster.connect(t, { endpoints });
  await client.putJobs(["long", "short"].map((body) => ({ queue: "gap", body })));
  // A slow worker gives the second job back, and starts it later.
  let endShort = (): void => {};
  const shortEnded = new Promise<void>((resolve) => {
    endShort = resolve;
  });
  const handler: Handler = async (job) => {
    if (`${job.body}` === "short") endShort();
    else await shortEnded.then(() => job.extend(LONG)).then(() => events.push("extended"));
  };
  await using _worker = client.queue("gap").work(handler, { concurrency: 2 });
  await eventually("the heartbeat", () => events.includes("extended"));
  assert.deepEqual(events.slice(0, 2), ["completed", "extended"]);
});

test("a session is named after its host and process", async (t) => {
  await cluster.connect(t).lock("named");
  const { sessions } = await cluster.post<{ sessions: { name: string }[] }>("/v1/session/list", {});
  assert.ok(sessions.some((it) => it.name === `${hostname()}/${process.pid}`));
});

const send = new Task<{ to: string }, string>("send", {
  queue: "tasks",
  parse({ to }) {
    if (typeof to !== "string") throw new TypeError("to must be a string");
    return { to };
  },
});

test("tasks use the common format, and jobs that do not fit are dead at once", async (t) => {
  const client = cluster.connect(t);
  const [queue, idle] = [client.queue("tasks"), new Task("idle", { queue: "tasks", parse: () => ({}) })];
  await using _worker = queue.work(
    router(
      send.handle(({ to }) => `sent to ${to}`),
      idle.handle(() => {}),
    ),
  );
  const run = async (body: string): Promise<string> => `${await queue.result(await queue.put(body, { keepResultMs }))}`;
  assert.equal(await send.result(client, await send.enqueue(client, { to: "ann" })), "sent to ann");
  assert.equal(await run('{"task": "send", "args": {"to": "bob"}, "other": 1}'), '"sent to bob"');
  assert.equal(await run('{"task": "idle", "args": null}'), "null");
  for (const [body, message] of Object.entries({
    null: /not a task/,
    '{"task": "idle", "args": []}': /not a task/,
    '{"task": "send"}': /"send".*must be a string/,
    '{"task": "send", "args": {"to": 1}}': /"send".*must be a string/,
  })) {
    await assert.rejects(run(body), { reason: "DEAD", message });
  }
  const inherited = await queue.put('{"task": "toString"}', { attempts: 1 });
  await assert.rejects(queue.result(inherited), { message: /unknown task "toString"; this worker has: idle, send/ });
  // @ts-expect-error: the type checker rejects it too.
  await assert.rejects(send.enqueue(client, { to: 1 }), { reason: "INVALID_ARGUMENT" });
});

test("large integers in arguments and results are exact", async (t) => {
  const client = cluster.connect(t);
  const echo = new Task("echo", { queue: "exact", parse: ({ value }) => ({ value }) });
  const queue = client.queue(echo.queue);
  await using _worker = queue.work(router(echo.handle(({ value }) => value)));
  const integers = [2n ** 53n, -(2n ** 63n), 10n ** 400n, Number.MAX_SAFE_INTEGER];
  const floats = [1e20, -1e21, 2 ** 53, 0.12345678901234568];
  const texts = ["471440533715681281", 'a" 471440533715681281 \\', { "471440533715681281": 2n ** 60n + 1n }];
  for (const value of [await client.timestamp(), [integers, floats, texts]]) {
    assert.deepEqual(await echo.result(client, await echo.enqueue(client, { value })), value);
  }
  const body = '{"task": "echo", "args": {"value": [471440533715681281, 10000000000000000.0, 10000000000000000E-16]}}';
  assert.equal(`${await queue.result(await queue.put(body, { keepResultMs }))}`, "[471440533715681281,1e+16,1]");
});

test("a result that is too large is logged", async (t) => {
  const client = cluster.connect(t);
  const [queue, large] = [client.queue("large"), "x".repeat(70_000)];
  await using _worker = queue.work((job) => (job.body.length > 0 ? job.complete(large) : large));
  for (const body of ["", "complete"]) {
    await assert.rejects(queue.result(await queue.put(body, { keepResultMs })), { reason: "RESULT_DROPPED" });
    assert.match(client.log.splice(0).join(), /dropped: it has 70000 bytes/);
  }
});

test("a schedule enqueues jobs until it is deleted", async (t) => {
  const [client, jobs] = [cluster.connect(t), [] as Job[]];
  // A retry of the call comes before the first run, and so returns the same times.
  const [next] = await client.schedule("tick", { queue: "ticks", body: "" }, { everyMs: 4000 });
  await using _worker = client.queue("ticks").work((job) => jobs.push(job));
  assert.equal(Number(await eventually("a run", () => jobs[0]?.scheduledFor)), Number(next));
  await client.unschedule("tick");
  assert.deepEqual((await cluster.post<{ schedules: [] }>("/v1/queue/list_schedules", {})).schedules, []);
});

test("a queue neither replaces nor deletes the schedule of another", async (t) => {
  const client = cluster.connect(t);
  const schedule = (queue: string): Promise<Date[]> => client.schedule("own", { queue, body: "" }, { everyMs: LONG });
  await schedule("first");
  await client.queue("second").unschedule("own");
  await assert.rejects(client.queue("").unschedule("own"), { reason: "INVALID_NAME" });
  await assert.rejects(schedule("second"), { reason: "NAME_IN_USE" });
  await client.queue("first").unschedule("own");
  await schedule("second");
  await client.unschedule("own");
});

test("an offer tells whether its job was a duplicate", async (t) => {
  const client = cluster.connect(t);
  const queue = client.queue("offered");
  const first = await queue.offer("", { key: "a" });
  assert.deepEqual([first.duplicate, (await queue.offer("")).duplicate], [false, false]);
  for (const replace of [false, true]) {
    assert.deepEqual(await queue.offer("", { key: "a", replace }), { ...first, duplicate: true });
  }
  const offered = await client.offerJobs([..."babb"].map((key) => ({ queue: "offered", body: "", key })));
  assert.deepEqual(
    offered.map((it) => it.duplicate),
    [false, true, true, true],
  );
  const task = new Task("once", { queue: "offered", key: "c", parse: () => ({}) });
  for (const duplicate of [false, true]) assert.equal((await task.offer(client, {})).duplicate, duplicate);
});

test("mistakes that a type checker would find are rejected, and not ignored", async (t) => {
  const client = cluster.connect(t);
  const mistakes: object[] = [{ gaurd: {} }, { guard: null }, { delayMs: Number.NaN }, { priority: Number.NaN }];
  const invalid = { reason: "INVALID_ARGUMENT" };
  for (const options of mistakes) await assert.rejects(client.queue("bad").put("", options), invalid);
  await assert.rejects(client.queue("bad").put("", { attempts: 0 }), invalid);
  assert.throws(() => connect(cluster.endpoint as never), { ...invalid, message: /endpoints: "HOST:PORT"/ });
  await assert.rejects(client.queue("bad").put([1] as never), invalid);
  await assert.rejects(client.lock("bad", { shared: true } as object), invalid);
  await assert.rejects(client.election("bad").campaign({ wait: 1 } as object), invalid);
  assert.throws(() => client.queue("bad").work(() => {}, { concurrency: 0 }), invalid);
  assert.throws(() => cluster.connect(t, { endpoints: "host/path" }), invalid);
  await assert.rejects(client.queue("").work(() => {}).done, { reason: "INVALID_NAME" });
});

test("every call rejects an unknown option", async (t) => {
  const client = cluster.connect(t);
  const [queue, election] = [client.queue("typo"), client.election("typo-election")];
  await using worker = queue.work(() => {});
  await using lock = await client.lock("typo-lock");
  await using leadership = await election.campaign();
  const typo: object = { typo: 1 };
  const calls = [
    () => worker.stop(typo),
    () => queue.result(1n, typo),
    () => queue.cancel(1n, typo),
    () => queue.find({}, typo).next(),
    () => queue.cancelMatching({ dead: true }, typo),
    () => queue.redriveMatching({ dead: true }, typo),
    () => queue.setOrdering(typo),
    () => queue.setOrdering({}, typo),
    () => queue.put("", { queue: "other" } as object),
    () => client.timestamp(typo),
    () => client.unschedule("typo", typo),
    () => client.lock([{ name: "typo" }], typo),
    () => lock.downgrade(typo),
    () => lock.release(typo),
    () => leadership.proclaim("", typo),
    () => election.leader(typo),
    () => election.observe(typo).next(),
    () => client.election("typo-lead").lead(() => {}, typo),
    async () => new Task("typo", { queue: "typo", parse: () => ({}), ...typo }),
    async () => send.job({ to: "" }, typo),
    () => send.enqueue(client, { to: "" }, { queue: "other" } as object),
  ];
  for (const call of calls) await assert.rejects(call, { message: /^unknown options: (typo|queue)$/ }, `${call}`);
});

test("a call on a closed client has no effect, unlike one that the close interrupts", async (t) => {
  const client = cluster.connect(t);
  const interrupted = assert.rejects(client.timestamp(), { reason: "CLIENT_CLOSED", mayHaveApplied: true });
  await Promise.all([client.close(), interrupted]);
  const closed = { reason: "CLIENT_CLOSED", mayHaveApplied: false };
  await assert.rejects(client.queue("closed").put(""), closed);
  await assert.rejects(client.lock("closed"), closed);
  assert.throws(() => client.queue("closed").work(() => {}), closed);
});
