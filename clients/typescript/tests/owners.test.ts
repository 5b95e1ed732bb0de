// Holders that hear nothing or hang, and the minimum hold.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { type TestContext, test } from "node:test";
import { type Client, type Slot, WaitTimeout } from "conclave-client";
import { aborted, BINARY, Cluster, eventually, LONG, TIMEOUT } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();
const ttlMs = 9000;

async function deafClient(t: TestContext): Promise<Client> {
  const endpoints = await proxy(t, cluster.endpoint, (path) => (path.endsWith("/watch") ? "hung" : undefined));
  return cluster.connect(t, { endpoints, ttlMs });
}

test("a holder that blocks the event loop learns of a forced release", async (t) => {
  const lock = await cluster.connect(t, { ttlMs }).lock("blocking");
  const env = { ...process.env, ...cluster.env };
  execFileSync(BINARY, ["unlock", "blocking", "--force", "--reason", "stuck"], { env, stdio: "ignore" });
  const [end, nothing] = [performance.now() + TIMEOUT, new Int32Array(new SharedArrayBuffer(4))];
  while (!lock.lost && performance.now() < end) Atomics.wait(nothing, 0, 0, 20);
  assert.deepEqual(lock.lost, { reason: "forced", detail: "stuck" });
});

test("renewals replace a stream that never starts", async (t) => {
  const [client, stop] = [await deafClient(t), new AbortController()];
  const [kept, set] = [await client.lock("kept"), await client.lock(["first", "second"])];
  const { signal } = set;
  await cluster.force("second");
  await client.slots("deaf", 1).serve(() => stop.abort(), { signal: stop.signal });
  await aborted(signal);
  assert.deepEqual([set.lost?.reason, kept.lost], ["forced", undefined]);
});

test("a hung call costs only its own slot after a lost session", async (t) => {
  const [client, finish, calls] = [cluster.connect(t, { name: "hung" }), new AbortController(), [0, 0]];
  const work = (slot: Slot): Promise<unknown> => {
    calls[slot.index]++;
    return slot.index === 0 ? aborted(finish.signal) : slot.waitSteppingDown();
  };
  const served = client.slots("hung", 2).serve(work, { signal: finish.signal });
  await eventually("both calls", () => calls.join() === "1,1");
  await cluster.revoke("hung");
  await eventually("the warning", () => client.log.some((it) => it.includes('"hung/0" still runs')));
  await eventually("a new call", () => calls.join() === "1,2");
  finish.abort();
  await served;
});

test("a slot loop closes its lost session once no grant is in use", async (t) => {
  let [lost, closed] = ["", ""];
  const endpoints = await proxy(t, cluster.endpoint, (path, body) => {
    if (path.endsWith("/close")) closed = JSON.parse(body).session_id;
    const isLost = lost && path.endsWith("/renew") && body.includes(lost);
    return isLost ? { code: 5, reason: "SESSION_EXPIRED", message: "expired" } : undefined;
  });
  const client = cluster.connect(t, { endpoints, ttlMs });
  const [lock, slots] = [await client.lock("in use"), client.slots("closing", 1)];
  void slots.serve((slot) => slot.waitSteppingDown());
  lost = String((await eventually("the join", async () => (await slots.members())[0])).sessionId);
  await eventually("the next join", async () => (await slots.members()).some((it) => String(it.sessionId) !== lost));
  assert.equal(closed, "");
  await assert.rejects(lock.release());
  await eventually("the close", () => closed === lost);
});

test("a slot loop keeps its lost session until that could expire", async (t) => {
  const [paths, expired] = [[] as string[], { code: 5, reason: "SESSION_EXPIRED", message: "expired" }];
  const endpoints = await proxy(t, cluster.endpoint, (path) => {
    paths.push(path);
    return path.endsWith("/put") ? expired : undefined;
  });
  const client = cluster.connect(t, { endpoints });
  const slots = client.slots("keeping", 2);
  void slots.serve((slot) => slot.waitSteppingDown());
  await eventually("the join", async () => (await slots.members()).length === 1);
  await assert.rejects(client.queue("keeping").put(""), { name: "SessionLost" });
  // The cluster gathers joins before it grants slots, so a close would come first.
  await eventually("the next join and a grant", async () => {
    const members = await slots.members();
    assert.ok(!paths.includes("/v1/session/close"));
    return members.length === 2 && members[0].slots.length > 0;
  });
});

test("a leader with a priority resigns as failed, unless it was stopping", async (t) => {
  const flags: boolean[] = [];
  const endpoints = await proxy(t, cluster.endpoint, (path, body) => {
    if (path.endsWith("/resign")) flags.push(JSON.parse(body).failed);
    return undefined;
  });
  const client = cluster.connect(t, { endpoints });
  const resignations = async (name: string, priority: number, stop?: AbortController): Promise<boolean[]> => {
    const serve = (): never => {
      stop?.abort();
      throw new Error("sick");
    };
    await assert.rejects(client.election(name).lead(serve, { value: "a", priority, signal: stop?.signal }), /sick/);
    assert.equal(await client.election(name).leader(), undefined);
    return flags.splice(0);
  };
  assert.deepEqual(await resignations("sick", 1), [true]);
  assert.deepEqual(await resignations("unranked", 0), [false]);
  assert.deepEqual(await resignations("stopping", 1, new AbortController()), [false]);
});

test("members show benches and drains", async (t) => {
  const [slots, other] = [cluster.connect(t).slots("shown", 1), cluster.connect(t).slots("shown", 1)];
  void slots.serve((slot) => slot.waitSteppingDown(), { value: "a" });
  await eventually("an owner", () => slots.owner(0));
  void other.serve((slot) => slot.waitSteppingDown(), { value: "b" });
  await eventually("the join", async () => (await slots.members()).length === 2);
  await cluster.force("shown/0");
  await slots.drain("a");
  const flags = async (): Promise<unknown> =>
    (await slots.members()).map((it) => [it.benchedMs > 0, it.benchReason !== "", it.drained])[0];
  assert.deepEqual(await flags(), [true, true, true]);
  await slots.resume("a");
  assert.deepEqual(await flags(), [false, false, false]);
});

test("a minimum hold is a try for one exclusive lock", async (t) => {
  const [client, atLeastMs] = [cluster.connect(t), LONG];
  const bad = [{ mode: "shared" }, { limit: 2 }, { waitMs: 1 }, { atLeastMs: -1 }, { atLeastMs: 86_400_001 }] as const;
  for (const it of bad) await assert.rejects(client.lock("cron", { atLeastMs, ...it }), { reason: "INVALID_ARGUMENT" });
  await assert.rejects(client.lock(["cron", "b"], { atLeastMs }), { reason: "INVALID_ARGUMENT" });
  for (const ran of [true, false]) assert.equal(await client.tryLock("cron", { atLeastMs }, () => {}), ran);
  await assert.rejects(client.lock("cron", { atLeastMs }), WaitTimeout);
});
