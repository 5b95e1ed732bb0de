// What `conclave-client/postgres` rejects before any SQL. postgres/tests has the tests with a database.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type NewJob, withTraceContext } from "conclave-client";
import { enqueue, enqueueArguments } from "conclave-client/postgres";

const CENTURY = 3_155_760_000_000;
const unusable = { query: () => assert.fail("it ran SQL") };
const plain = { queue: "q", body: "" };
const wrong = (value: unknown): never => value as never;

test("a job that the outbox cannot hold is rejected with the reason", async () => {
  const cases: [Partial<NewJob>, RegExp][] = [
    [{ batch: "b" }, /does not support batch/],
    [{ after: ["b"], evenIfFailed: true }, /does not support after and even_if_failed$/],
    [{ body: Uint8Array.of(255) }, /the body is binary/],
    [{ body: "a\0" }, /the body has a NUL/],
    [{ body: `${"é".repeat(1 << 19)}x` }, /the body must have at most 1048576 bytes/],
    [{ queue: "" }, /empty or reserved/],
    [{ queue: "conclave-relay/x" }, /empty or reserved/],
    [{ queue: "_conclave" }, /empty or reserved/],
    [{ queue: "a\0" }, /the queue's name has a NUL/],
    [{ group: "\ud800" }, /the group has a lone surrogate/],
    [{ key: "é".repeat(513) }, /the key must have at most 1024 bytes/],
    [{ headers: { "a\0": "" } }, /a header has a NUL/],
    [{ headers: { "\ud83d": "\ude00" } }, /a header has a lone surrogate/],
    [{ headers: { a: "x".repeat(16_339) } }, /the headers together must have at most 16339/],
    [{ headers: { "outbox-id": "x" } }, /the header outbox-id is the relay's/],
    [{ priority: 2 ** 31 }, /priority must be a 32-bit integer/],
    [{ attempts: 2 ** 31 }, /attempts must be a 32-bit integer/],
    [{ replace: true }, /replace needs a key/],
    [{ delayMs: 1000, due: new Date() }, /delayMs and due exclude each other/],
    [{ delayMs: Date.now() }, /at most 20 years/],
    [{ due: new Date(Date.now() / 1000) }, /made from seconds/],
    [{ due: new Date(81 * CENTURY) }, /before the year 10000/],
    [{ keepKeyMs: CENTURY + 1, key: "k" }, /keepKeyMs must be at most 100 years/],
    [{ keepResultMs: CENTURY + 1 }, /keepResultMs must be at most 100 years/],
    [{ attemptTimeoutMs: CENTURY + 1 }, /attemptTimeoutMs must be at most 100 years/],
    [wrong({ guard: {} }), /unknown options: guard/],
  ];
  for (const [fields, message] of cases) {
    await assert.rejects(enqueue(unusable, { ...plain, ...fields }), { reason: "INVALID_ARGUMENT", message });
  }
});

test("arguments of the wrong type are rejected", async () => {
  await assert.rejects(enqueue(wrong({}), plain), /must have the method query/);
  await assert.rejects(enqueue(wrong({ query: async () => [{ value: "" }] }), plain), /has run, but .* no rows/);
  await assert.rejects(enqueue(unusable, wrong(Promise.resolve(plain))), /a job must be an object/);
  await assert.rejects(enqueue(unusable, plain, wrong({ ordered: "no" })), /ordered must be a boolean/);
  await assert.rejects(enqueue(unusable, plain, wrong({ client: unusable })), /client must be a client/);
  assert.throws(() => enqueueArguments(plain, wrong({ delayMs: 1000 })), /unknown options: delayMs/);
});

test("the trace context is passed on as far as it fits", () => {
  const traceparent = "00-7d3a91c05be2486f9a10c4e8d2f6b357-52c8e1a09f3d47b6-01";
  function headers(size: number, tracestate: string): string[] {
    const job = { ...plain, headers: { a: "x".repeat(size) } };
    const [, , options] = withTraceContext({ traceparent, tracestate }, () => enqueueArguments(job));
    return Object.keys(JSON.parse(options).headers);
  }
  assert.deepEqual(headers(0, "a=b"), ["a", "traceparent", "tracestate"]);
  assert.deepEqual(headers(0, "a=\0"), ["a", "traceparent"]);
  assert.deepEqual(headers(16_272, "a=b"), ["a", "traceparent"]);
  assert.deepEqual(headers(16_273, "a=b"), ["a"]);
});
