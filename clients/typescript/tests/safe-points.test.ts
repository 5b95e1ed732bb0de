import assert from "node:assert/strict";
import { test } from "node:test";
import { aborted, Cluster, eventually, LONG } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();
const all = { keepMs: 0 };

test("only the first transaction writes, and none gets its timestamp before that", async (t) => {
  const client = cluster.connect(t);
  const transact = (): Promise<bigint> => client.safePoint("once").pin((start) => start);
  const starts = [...(await Promise.all(Array.from({ length: 50 }, transact))), await transact()];
  const safe = await client.safePoint("once").advance(all);
  assert.ok(starts.every((it) => it >= safe));
  assert.equal(await cluster.requests("SafePoint/Pin"), 1);
});

// These wait for the same ten seconds.
test("a pin moves", { concurrency: true }, async (t) => {
  const toOldest = t.test("to the oldest open transaction", async (t) => {
    const client = cluster.connect(t);
    const gc = client.safePoint("oldest");
    await gc.pin(() => {});
    await gc.pin(async (start) => {
      await client.safePoint("oldest").pin(() => eventually("the move", async () => (await gc.advance(all)) >= start));
      assert.equal(await gc.get(), start);
    });
  });

  const whenIdle = t.test("although its only caller left while it was created", async (t) => {
    const left = new AbortController();
    const leave = async (): Promise<void> => left.abort();
    const endpoints = await proxy(t, cluster.endpoint, (path) => (path.endsWith("/pin") ? leave : undefined));
    const gc = cluster.connect(t, { endpoints }).safePoint("idle");
    await assert.rejects(gc.pin(String, left), { name: "AbortError" });
    const pinned = await gc.advance(all);
    await eventually("the move", async () => (await gc.advance(all)) > pinned);
  });

  const notPast = t.test("no further than a transaction that awaits its timestamp", async (t) => {
    let isHung = false;
    // A move asks without a count.
    const endpoints = await proxy(t, cluster.endpoint, (_, body) =>
      isHung && /count/.test(body) ? "hung" : undefined,
    );
    const gc = cluster.connect(t, { endpoints }).safePoint("waiting");
    const collector = cluster.connect(t).safePoint("waiting");
    await gc.pin(() => {});
    const received = await gc.pin((start) => start);
    isHung = true;
    gc.pin(() => {}).catch(() => {});
    await eventually("the move", async () => (await collector.advance(all)) >= received);
    assert.equal(await collector.get(), received);
  });
  await Promise.all([toOldest, whenIdle, notPast]);
});

test("a lost session fails its transactions, and the next one pins anew", async (t) => {
  const gc = cluster.connect(t, { name: "reader" }).safePoint("lost");
  const lose = (_: bigint, signal: AbortSignal): Promise<void> => cluster.revoke("reader").then(() => aborted(signal));
  await assert.rejects(gc.pin(lose), { name: "SessionLost" });
  const failing = gc.pin((start, signal) => lose(start, signal).then(() => Promise.reject(new Error("its own"))));
  await assert.rejects(failing, /its own/);
  await gc.pin(async (start) => assert.ok((await gc.advance(all)) <= start));
});

test("a check asks about the session of its transaction", async (t) => {
  const endpoints = await proxy(t, cluster.endpoint, (path) => (path.endsWith("/watch") ? "hung" : undefined));
  const gc = cluster.connect(t, { endpoints, name: "checker", ttlMs: LONG }).safePoint("checked");
  const transaction = gc.pin(async (start) => {
    await gc.check(start);
    await cluster.revoke("checker");
    await assert.rejects(gc.check(start), { name: "SessionLost" });
    await gc.pin((next) => gc.check(next));
    await assert.rejects(gc.check(start), { name: "SessionLost" });
    throw new Error("all checked");
  });
  await assert.rejects(transaction, /all checked/);
});

test("a check needs an open transaction", async (t) => {
  const client = cluster.connect(t);
  const [gc, invalid] = [client.safePoint("open"), { reason: "INVALID_ARGUMENT" }];
  await gc.pin((start) => assert.rejects(client.safePoint("another").check(start), invalid));
  await assert.rejects(gc.check(await gc.pin((start) => start)), invalid);
});

test("a hold outlives its process, which a pin does not keep alive", async (t) => {
  const gc = cluster.connect(t).safePoint("held");
  assert.equal(await gc.get(), 0n);
  const source = `import { connect } from "conclave-client";
    const gc = connect({ ttlMs: ${LONG} }).safePoint("held");
    await gc.pin((at) => gc.hold("backup", { at, ttlMs: ${LONG} }).then(() => console.log(String(at))));`;
  const program = cluster.node(t, source);
  await program.succeeded();
  const at = BigInt(program.output);
  assert.ok((await gc.advance({ keepMs: LONG })) < at);
  assert.equal(await gc.advance(all), at);
  assert.deepEqual([await gc.release("backup"), await gc.release("backup")], [true, false]);
  const metadata = { safe_point: String(await gc.advance(all)) };
  await assert.rejects(gc.hold("backup", { at, ttlMs: LONG }), { reason: "TIMESTAMP_TOO_OLD", metadata });
});

test("a session pins after its first pin was rejected", async (t) => {
  let isRouted = false;
  const endpoints = await proxy(t, cluster.endpoint, (path) =>
    isRouted || !/safe_point/.test(path) ? undefined : "unrouted",
  );
  const gc = cluster.connect(t, { endpoints }).safePoint("rejected");
  await assert.rejects(gc.pin(String), { reason: "UNROUTED" });
  isRouted = true;
  await gc.pin(async (start) => assert.ok((await gc.advance(all)) <= start));
});

test("bad arguments of a safe point are rejected", async (t) => {
  const client = cluster.connect(t);
  const gc = client.safePoint("bad");
  const holds = [undefined, { at: 1n }, { at: 1n, ttlMs: 1 }, ...[1, 0n, -1n].map((at) => ({ at, ttlMs: LONG }))];
  const calls = [
    ...[undefined, 600, { keep: 600 }, { keepMs: -1 }, { keepMs: null }].map((it) => gc.advance(it as never)),
    ...holds.map((it) => gc.hold("a", it as never)),
    gc.release(undefined as never),
    gc.pin(undefined as never),
    client.safePoint("").pin(String),
  ];
  await Promise.all(calls.map((it) => assert.rejects(it, { reason: /^INVALID_/ })));
  assert.equal(await gc.get(), 0n);
});
