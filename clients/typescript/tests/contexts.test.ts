import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { type Queue, withTraceContext } from "conclave-client";
import { Cluster, eventually, LONG } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();
const storage = new AsyncLocalStorage<string>();
const traceparent = "00-7d3a91c05be2486f9a10c4e8d2f6b357-52c8e1a09f3d47b6-01";
const trace = { traceparent, tracestate: "a=1" };

/** The headers of a queue's jobs, by their bodies. */
async function headersIn(queue: Queue): Promise<Record<string, object>> {
  const headers: Record<string, object> = {};
  for await (const job of queue.find()) headers[`${job.body}`] = job.headers;
  return headers;
}

test("a handler has the context of its worker's creator, and not of another job", async (t) => {
  const [client, seen] = [cluster.connect(t), [] as unknown[]];
  await storage.run("producer", () => client.putJobs(["a", "b", "c"].map((body) => ({ queue: "entered", body }))));
  const handler = (): void => {
    seen.push(storage.getStore());
    storage.enterWith("job");
  };
  await using _worker = storage.run("creator", () => client.queue("entered").work(handler, { concurrency: 2 }));
  await eventually("the jobs", () => seen.length === 3);
  assert.deepEqual(seen, ["creator", "creator", "creator"]);
});

test("a loss is heard in the holder's context, and logged in none", async (t) => {
  const seen: unknown[] = [];
  const client = cluster.connect(t, { name: "heard", logger: { warn: () => seen.push(storage.getStore()) } });
  await storage.run("first", () => client.lock("first", () => {}));
  const lock = await storage.run("holder", () => client.lock("heard"));
  lock.signal.addEventListener("abort", () => seen.push(storage.getStore()));
  await cluster.revoke("heard");
  await eventually("the loss and its log", () => seen.length === 2);
  assert.deepEqual(seen.sort(), ["holder", undefined]);
});

test("puts and follow-up jobs inherit the trace context of their own job only", async (t) => {
  const client = cluster.connect(t);
  const [queue, next] = [client.queue("traced"), client.queue("inherited")];
  await Promise.all([
    withTraceContext(trace, () => queue.put("traced")),
    queue.put("plain"),
    queue.put("invalid", { headers: { ...trace, traceparent: `${traceparent}-more` } }),
  ]);
  await using _worker = withTraceContext(trace, () =>
    queue.work(
      async (job) => {
        await next.put(`${job.body} put`);
        await job.complete("", { enqueue: [{ queue: next.name, body: `${job.body} next` }] });
      },
      { concurrency: 3 },
    ),
  );
  await cluster.jobs(next.name, { ready: 6 });
  assert.deepEqual(await headersIn(next), {
    "traced put": trace,
    "traced next": trace,
    "plain put": {},
    "plain next": {},
    "invalid put": {},
    "invalid next": {},
  });
});

test("the trace context yields to a job's own headers and to the limits", async (t) => {
  const tooLarge = { code: 3, reason: "REQUEST_TOO_LARGE", message: "too large" };
  const endpoints = await proxy(t, cluster.endpoint, (_, body) =>
    /traceparent.*"key"/.test(body) ? tooLarge : undefined,
  );
  const client = cluster.connect(t, { endpoints });
  const room = 16 * 1024 - "a".length - `traceparent${traceparent}`.length;
  const own = {
    detached: { traceparent: "" },
    state: { tracestate: "own=1" },
    tight: { a: "x".repeat(room) },
    full: { a: "x".repeat(room + 1) },
  };
  await withTraceContext(trace, async () => {
    await client.putJobs(Object.entries(own).map(([body, headers]) => ({ queue: "yield", body, headers })));
    await client.putJobs([{ queue: "yield", body: "rejected", headers: {}, key: "k" }]);
    await client.putJobs([1, 2].map(() => ({ queue: "large", body: "x".repeat(630_000) })));
    await client.schedule("untraced", { queue: "yield", body: "scheduled" }, { everyMs: LONG });
  });
  await cluster.post("/v1/queue/run_schedule", { name: "untraced" });
  assert.deepEqual(await headersIn(client.queue("yield")), {
    ...own,
    state: { traceparent, ...own.state },
    tight: { traceparent, ...own.tight },
    rejected: {},
    scheduled: {},
  });
  assert.deepEqual(Object.values(await headersIn(client.queue("large"))), [{}]);
});
