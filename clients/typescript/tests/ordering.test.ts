import assert from "node:assert/strict";
import { test } from "node:test";
import { type FoundJob, type Job, type JobFilter, type NewJob, Permanent, type Queue, Task } from "conclave-client";
import { Cluster, eventually, LONG } from "./harness.js";
import { type FaultFor, proxy } from "./http-proxy.js";

const cluster = await Cluster.start();
const invalid = { reason: "INVALID_ARGUMENT" };

async function found(queue: Queue, filter?: JobFilter): Promise<FoundJob[]> {
  const jobs: FoundJob[] = [];
  for await (const job of queue.find(filter)) jobs.push(job);
  return jobs;
}

/** Runs a failing worker until the queue has so many dead jobs. */
async function bury(queue: Queue, dead: number): Promise<void> {
  const fail = (job: Job): never => {
    throw new Permanent(`${job.body} is broken`);
  };
  await using _worker = queue.work(fail, { concurrency: 100 });
  await cluster.jobs(queue.name, { dead });
}

function many(job: NewJob): NewJob[] {
  return Array.from({ length: 1000 }, () => job);
}

test("a search finds jobs by each condition, across steps", async (t) => {
  const client = cluster.connect(t);
  const queue = client.queue("find");
  const first = await queue.put('{"to": "J\\u00fcrgen"}', { group: "g", key: "k", headers: { run: "7" } });
  await bury(queue, 1);
  for (const _ of [1, 2]) await client.putJobs(many({ queue: "find", body: "other" }));
  const last = await queue.put("Last", { batch: "b", headers: { run: "7", empty: "" }, delayMs: LONG });
  const cases: [JobFilter, bigint[]][] = [
    [{ bodyContains: "jürgen" }, [first]],
    [{ bodyContains: Buffer.from("last") }, [last]],
    [{ errorContains: "BROKEN" }, [first]],
    [{ headers: { run: "7" }, dead: false }, [first, last]],
    [{ headers: { empty: "" } }, [last]],
    [{ dead: true }, [first]],
    [{ group: "g" }, [first]],
    [{ batch: "b" }, [last]],
    [{ key: "k" }, [first]],
    [{ group: "g", batch: "b" }, []],
  ];
  for (const [filter, expected] of cases) {
    const numbers = (await found(queue, filter)).map((it) => it.number);
    assert.deepEqual(numbers, expected, JSON.stringify(filter));
  }
  const all = await found(queue);
  assert.deepEqual([all.length, all[0].status, all[0].attempts], [2002, "DEAD", 1]);
  const unset = { attempts: 0, error: "", group: "", key: "" };
  const fields = { body: Buffer.from("Last"), bodyBytes: 4, headers: { run: "7", empty: "" }, batch: "b" };
  const status = await queue.job(last).status();
  assert.deepEqual(all.at(-1), { ...status, number: last, status: "DELAYED", ...unset, ...fields });
});

test("a filter that would select every job by mistake is rejected", async (t) => {
  const queue = cluster.connect(t).queue("mistakes");
  await queue.put("");
  await bury(queue, 1);
  const blanks = ["bodyContains", "errorContains", "headers", "group", "batch", "key"].flatMap((name) =>
    ["", undefined, null, 0, [], {}, new Uint8Array()].map((value) => ({ dead: true, [name]: value })),
  );
  const headers = [{ a: undefined }, new Map([["a", "b"]])].map((it) => ({ dead: true, headers: it }));
  const others = [undefined, null, "", "g", {}, { dead: false }, { dead: "no" }, { dead: true, gruop: "g" }];
  for (const filter of [...blanks, ...headers, ...others] as JobFilter[]) {
    await assert.rejects(queue.cancelMatching(filter), invalid);
    await assert.rejects(queue.redriveMatching(filter), invalid);
  }
  await assert.rejects(found(queue, { group: "" }), invalid);
  await queue.put("");
  assert.equal(await queue.cancelMatching({ dead: true }), 1);
  await cluster.jobs("mistakes", { dead: 0, ready: 1 });
});

test("a cancel in several steps starts none of its matches", async (t) => {
  const client = cluster.connect(t);
  const [queue, headers] = [client.queue("steps"), { run: "7" }];
  await queue.setOrdering({ haltOnDead: true });
  await queue.put("credit", { group: "ann", headers });
  await bury(queue, 1);
  await queue.put("page", { batch: "steps", headers, delayMs: LONG });
  await client.putJobs(many({ queue: "steps", body: "debit", group: "ann", headers }));
  await client.putJobs(many({ queue: "steps", body: "later", delayMs: LONG, headers }));
  await queue.put("debit", { group: "ann", headers });
  await queue.put("publish", { after: ["steps"], headers });
  const started: string[] = [];
  await using _worker = queue.work((job) => started.push(`${job.body}`));
  await cluster.jobs("steps", { waiting: 1 });
  assert.equal(await queue.cancelMatching({ headers }), 2004);
  await queue.result(await queue.put("other", { keepResultMs: LONG }));
  assert.deepEqual(started, ["other"]);
});

test("a cancel spares a job that is done, with its key and its result", async (t) => {
  const queue = cluster.connect(t).queue("spared");
  const options = { key: "k", keepKeyMs: LONG, keepResultMs: LONG };
  const done = await queue.put("", options);
  await using _worker = queue.work(() => "sent");
  await queue.result(done);
  assert.equal(await queue.cancel(done), false);
  assert.equal(await queue.cancelMatching({ key: "k" }), 0);
  assert.equal(await queue.put("", options), done);
  assert.equal(`${await queue.result(done)}`, "sent");
  const waiting = await queue.put("", { delayMs: LONG, keepResultMs: LONG });
  assert.equal(await queue.cancel(waiting), true);
  const statuses = (await found(queue)).map((it) => it.status);
  assert.deepEqual(statuses, ["DONE"]);
});

test("a redrive requeues only dead matches, and names those that it skips", async (t) => {
  const client = cluster.connect(t);
  const queue = client.queue("redrive");
  const keyed = await queue.put("mail", { key: "k" });
  await client.putJobs(many({ queue: "redrive", body: "mail" }));
  await Promise.all([queue.put("mail"), queue.put("other")]);
  await bury(queue, 1003);
  await queue.put("mail", { key: "k", delayMs: LONG });
  assert.deepEqual(await queue.redriveMatching({ bodyContains: "mail" }), { count: 1001, skipped: [keyed] });
  await cluster.jobs("redrive", { ready: 1001, dead: 2, delayed: 1 });
});

test("a change fails over until it may have begun, and is not repeated after that", async (t) => {
  const result = { numbers: ["1"], skipped: [], done: false };
  const busy = { code: 14, reason: "OVERLOADED", message: "busy", may_have_applied: false };
  const faults: ReturnType<FaultFor>[] = [];
  const live = await proxy(t, cluster.endpoint, (path) => (path.endsWith("_matching") ? faults.shift() : undefined));
  const hung = await proxy(t, cluster.endpoint, () => "hung");
  const [direct, filter] = [cluster.connect(t).queue("once"), { bodyContains: "x" }];
  await direct.put("x");
  faults.push(busy, [{ error: busy }]);
  const failingOver = cluster.connect(t, { endpoints: [hung, live] });
  assert.equal(await failingOver.queue("once").cancelMatching(filter), 1);
  const queue = cluster.connect(t, { endpoints: live }).queue("once");
  faults.push("cut", [{ result }], [{ result }, { error: busy }], [{ result }, "hung"]);
  for (const left of [3, 2, 1, 0]) {
    await assert.rejects(queue.cancelMatching(filter), { name: "Unavailable", mayHaveApplied: true });
    assert.equal(faults.length, left);
  }
});

test("a change adds up its responses", async (t) => {
  const faults: ReturnType<FaultFor>[] = [
    [{ result: { numbers: ["11"], skipped: ["10"] } }, { result: { numbers: ["8"], skipped: ["9"], done: true } }],
  ];
  const endpoints = await proxy(t, cluster.endpoint, (path) =>
    path.endsWith("_matching") ? faults.shift() : undefined,
  );
  const queue = cluster.connect(t, { endpoints }).queue("sums");
  assert.deepEqual(await queue.redriveMatching({ dead: true }), { count: 2, skipped: [9n, 10n] });
});

test("an ordering changes only what it names, and an unordered group passes a delayed job", async (t) => {
  const queue = cluster.connect(t).queue("ordering");
  const ordering = async (): Promise<object> => {
    type Listed = { queues: { ordering: object; unordered: boolean }[] };
    const [info] = (await cluster.post<Listed>("/v1/queue/list", { queue: "ordering" })).queues;
    return { ...info.ordering, unordered: info.unordered };
  };
  await queue.setOrdering({ fair: true, unordered: true });
  await queue.setOrdering({ groupConcurrency: 4 });
  assert.deepEqual(await ordering(), { halt_on_dead: false, group_concurrency: 4, fair: true, unordered: true });
  await queue.put("", { group: "g", delayMs: LONG });
  await queue.put("", { group: "g" });
  await cluster.jobs("ordering", { ready: 1, delayed: 1 });
  for (const bad of [
    { haltOnDead: true, groupConcurrency: 1 },
    { groupConcurrency: 0 },
    { groupConcurrency: Number.NaN },
  ]) {
    await assert.rejects(queue.setOrdering(bad), invalid);
  }
  await queue.setOrdering({ haltOnDead: true, groupConcurrency: 1, fair: false, unordered: false });
  assert.deepEqual(await ordering(), { halt_on_dead: true, group_concurrency: 1, fair: false, unordered: false });
});

test("a job that awaits an unknown batch is rejected on every path, unless it allows that", async (t) => {
  const client = cluster.connect(t);
  const [queue, after, unknown] = [client.queue("waiters"), ["misspelled"], { reason: "UNKNOWN_BATCH" }];
  const task = new Task("report", { queue: "waiters", after, parse: () => ({}) });
  await assert.rejects(queue.put("", { after }), { ...unknown, metadata: { batch: "misspelled" } });
  await assert.rejects(client.putJobs([task.job({})]), unknown);
  await assert.rejects(task.enqueue(client, {}), unknown);
  const number = await task.enqueue(client, {}, { allowEmpty: true, attempts: 1 });
  await using _worker = queue.work((job) => job.complete("", { enqueue: [task.job({})] }));
  await assert.rejects(queue.result(number), { reason: "DEAD", message: /misspelled/ });
});

test("a job can await a batch that fails, and learns its counts", async (t) => {
  const client = cluster.connect(t);
  const [parts, whole, jobs] = [client.queue("parts"), client.queue("whole"), [] as Job[]];
  const part = (body: string): NewJob => ({ queue: "parts", body, batch: "book" });
  const numbers = await client.putJobs(["ok", "ok", "ok", "bad", "bad", "cancelled"].map(part));
  await whole.put("strict", { after: ["book"], evenIfFailed: false });
  await whole.put("lenient", { after: ["book", "unknown"], allowEmpty: true, evenIfFailed: true });
  await parts.cancel(numbers[5]);
  await using _parts = parts.work((job) => `${job.body}` === "ok" || Promise.reject(new Permanent("bad")));
  await using _whole = whole.work((job) => jobs.push(job));
  await eventually("the lenient job", () => jobs.length === 1);
  assert.deepEqual([...jobs[0].awaited], [["book", { done: 3, dead: 2, cancelled: 1 }]]);
  await whole.put("plain");
  await eventually("the plain job", () => jobs.length === 2);
  assert.deepEqual([`${jobs[1].body}`, jobs[1].awaited.size], ["plain", 0]);
  await assert.rejects(whole.put("", { evenIfFailed: true }), invalid);
});
