// A task gets the arguments that were passed, and its caller the result that it has returned.

import assert from "node:assert/strict";
import { test } from "node:test";
import { router, Task } from "conclave-client";
import { drain } from "conclave-client/testing";
import { Cluster, LONG } from "./harness.js";

const cluster = await Cluster.start();
const invalid = { reason: "INVALID_ARGUMENT", message: /at args\.value.*strict: false/ };

class Money {
  readonly #cents: number;

  constructor(cents = 0) {
    this.#cents = cents;
  }

  get cents(): number {
    return this.#cents;
  }
}

class Refund {
  constructor(readonly cents: number) {}
}

const COLLECTIONS = [new Map([[1, 2]]), new Set([1]), [new Uint8Array(1)], [Buffer.from("a")], [undefined], Array(1)];
const INSTANCES = [new Date(0), new Date(Number.NaN), new URL("http://a"), /a/, new Money(1999), new Refund(5)];
const CHANGED = [...COLLECTIONS, ...INSTANCES, Number.NaN, Infinity, new Error(), () => {}, Symbol()];

function job(value: unknown, restore = (it: never): unknown => it, strict?: boolean): string {
  const task = new Task("a", { queue: "a", strict, parse: (it) => ({ value: restore(it.value as never) }) });
  return `${task.job({ value }).body}`;
}

test("an argument that JSON changes is rejected, unless the task opts out", () => {
  for (const value of [...CHANGED, 5n]) {
    for (const it of [value, { nested: [value] }, { value }]) assert.throws(() => job(it), invalid);
    job(value, undefined, false);
  }
  assert.equal(job(Infinity, undefined, false), '{"task":"a","args":{"value":null}}');
  assert.throws(() => job(1, undefined, "false" as never), /strict must be a boolean/);
});

test("plain data is accepted, and `parse` may convert it", () => {
  const bare = Object.assign(Object.create(null), { a: 1 });
  for (const value of [undefined, null, -0, "", 2n ** 60n, bare, [{ absent: undefined }]]) job(value);
  job("5", Number);
  job([1, 2], (it) => new Set(it));
});

test("an argument is accepted if `parse` restores or drops it, and only then", () => {
  job(Infinity, (it) => it ?? Infinity);
  job(5n, BigInt);
  job(new Date(0), (it) => new Date(it));
  job(new Refund(5), ({ cents }) => new Refund(cents));
  job(new Uint8Array([1]), (it) => Uint8Array.from(Object.values(it)));
  job({ id: 1, cache: new Map([[1, 2]]) }, ({ id }) => ({ id }));
  job([new Date(0)], (it: string[]) => new Set(it.map((text) => new Date(text))));
  job([["a", 5n]], (it: [string, number][]) => new Map(it.map(([key, id]) => [key, BigInt(id)])));
  const failed: [unknown, (it: never) => unknown][] = [
    [[new Date(0)], (it) => new Set(it)],
    [[null, Number.NaN], (it) => new Set(it)],
    [[["a", new Set([1])]], (it) => new Map(it)],
    [{ a: new Set([1]) }, (it) => new Map(Object.entries(it))],
    [{ amount: Number.NaN }, ({ amount }) => new Refund(amount)],
    [Number.NaN, Number],
    [Infinity, (it) => it ?? undefined],
    [{ limit: Infinity }, ({ limit }) => limit],
    [new Map([[1, 2]]), (it) => new Map(Object.entries(it))],
    [new Date(Number.NaN), (it) => new Date(it)],
    [new Money(1999), ({ cents }) => new Money(cents)],
  ];
  for (const [value, restore] of failed) assert.throws(() => job(value, restore), invalid);
});

test("a result that JSON changes is dropped, unless the task opts out", async (t) => {
  const client = cluster.connect(t);
  const run = async (value: unknown, strict?: boolean): Promise<unknown> => {
    const task = new Task("return", { queue: "results", strict, parse: () => ({}) });
    const number = await task.enqueue(client, {});
    assert.equal((await drain(client.queue("results"), router(task.handle(() => value)))).completed, 1);
    return task.result(client, number);
  };
  for (const value of CHANGED) await assert.rejects(run(value), { reason: "RESULT_DROPPED" });
  assert.match(client.log.join(), /a result in "results" was dropped/);
  assert.deepEqual(
    [await run(new Set([1]), false), await run({ id: 5n }), await run(undefined)],
    [{}, { id: 5 }, null],
  );
});

test("a stored job runs with whatever arguments it has", async (t) => {
  const client = cluster.connect(t);
  const task = new Task("stored", { queue: "stored", parse: ({ ids }) => ({ ids }) });
  const number = await client.queue("stored").put('{"args": {"ids": {}}, "task": "stored"}', { keepResultMs: LONG });
  await drain(client.queue("stored"), router(task.handle(({ ids }) => ids)));
  assert.deepEqual(await task.result(client, number), {});
});

test("a task sees only its own jobs, also by the start of a kept body", async (t) => {
  const client = cluster.connect(t);
  const define = (name: string, queue = "own"): Task<{ text: unknown }> =>
    new Task(name, { queue, parse: ({ text }) => ({ text }) });
  const tasks = ["pay", "payroll", 'é"', "é".repeat(80), `a${"é".repeat(80)}`].map((it) => define(it));
  for (const text of ["", "x".repeat(5000)]) {
    const jobs = [...tasks.map((it) => it.job({ text })), { queue: "own", body: `no task ${text}` }];
    const numbers = await client.putJobs(jobs);
    for (const reason of ["WAIT_TIMED_OUT", "CANCELLED"]) {
      for (const task of [...tasks, define("pay", "other")]) {
        for (const [index, number] of numbers.entries()) {
          const expected = { reason: task === tasks[index] ? reason : "NOT_FOUND" };
          await assert.rejects(task.result(client, number, { waitMs: 0 }), expected);
        }
      }
      for (const number of numbers) await client.queue("own").cancel(number);
    }
  }
});

test("a key of another task is rejected", async (t) => {
  const client = cluster.connect(t);
  for (const replace of [false, true]) {
    const options = { queue: `keys-${replace}`, key: "k", replace, parse: () => ({}) };
    const [mail, charge] = [new Task("mail", options), new Task("charge", options)];
    const number = await mail.enqueue(client, {});
    const message = new RegExp(`belongs to job ${number}`);
    await assert.rejects(charge.enqueue(client, {}), { reason: "INVALID_ARGUMENT", message });
    assert.deepEqual(await mail.offer(client, {}, { timeoutMs: LONG }), { number, duplicate: true });
  }
});

test("keepKeyMs needs a key, which a task may get at the enqueue", async (t) => {
  const client = cluster.connect(t);
  const task = new Task("mail", { queue: "kept", keepKeyMs: LONG, parse: () => ({}) });
  await task.enqueue(client, {}, { key: "k" });
  await assert.rejects(task.enqueue(client, {}), /keepKeyMs needs a key/);
});

test("a drain reports a dropped result and a dead waiter", async (t) => {
  const client = cluster.connect(t);
  const [task, queue] = [new Task("set", { queue: "losses", parse: () => ({}) }), client.queue("losses")];
  const options = [{ batch: "losses" }, { after: ["losses"] }, {}, { keepResultMs: 0 }];
  const [member, waiter] = await client.putJobs(options.map((it) => task.job({}, it)));
  await queue.cancel(member);
  const { completed, failed, errors } = await drain(queue, router(task.handle(() => new Set([1]))));
  assert.deepEqual([completed, failed, errors.length], [2, 0, 2]);
  assert.match(errors.join(), new RegExp(`was dropped.*job ${waiter} is dead without having run`));
});
