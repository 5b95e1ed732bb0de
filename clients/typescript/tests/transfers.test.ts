import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Leadership, LockLost } from "conclave-client";
import { aborted, Cluster, eventually, LONG } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();

test("priorities order the waiters", async (t) => {
  const election = cluster.connect(t).election("ranked");
  const first = await election.campaign();
  const low = election.campaign();
  await cluster.contenders("ranked", 2);
  const high = election.campaign({ priority: 5 });
  await cluster.contenders("ranked", 3);
  assert.equal(await first.waitSteppingDown({ waitMs: 1 }), false);
  await first.release();
  await (await high).release();
  assert.ok((await low).token > (await high).token);
  await (await low).proclaim("last");
});

test("a priority preempts a leader that has not yet heard of its election", async (t) => {
  const [held, direct] = [new AbortController(), cluster.connect(t).election("preempted")];
  let campaigns = 0;
  const endpoints = await proxy(t, cluster.endpoint, async (path) => {
    if (!path.endsWith("/campaign")) return undefined;
    if (++campaigns === 1) return "cut";
    await aborted(held.signal);
    return undefined;
  });
  const first = cluster.connect(t, { endpoints }).election("preempted").campaign();
  await cluster.contenders("preempted", 1);
  const preferred = direct.campaign({ priority: 1, preemptAfterMs: 0 });
  await eventually("the request to step down", async () => {
    type Listed = { elections: { step_down?: object }[] };
    return (await cluster.post<Listed>("/v1/election/list", { name: "preempted" })).elections[0].step_down;
  });
  held.abort();
  assert.equal(await (await first).waitSteppingDown(), true);
  await (await first).release();
  assert.equal((await preferred).steppingDown, false);
});

test("a transfer lets the leader finish and campaign again", async (t) => {
  const [client, stop, flushed] = [cluster.connect(t), new AbortController(), [] as string[]];
  const election = client.election("planned");
  let terms = 0;
  const lead = (value: string): Promise<void> => {
    const serve = async (leadership: Leadership): Promise<void> => {
      terms++;
      await leadership.waitSteppingDown();
      await client.queue("flushed").put(value, { guard: leadership, signal: leadership.signal });
      flushed.push(value);
      // Passing on the abort is no failure.
      if (value === "b") await sleep(LONG, undefined, { signal: leadership.stepDownSignal });
    };
    return election.lead(serve, { value, signal: stop.signal });
  };
  const loops = [lead("a")];
  await cluster.contenders("planned", 1);
  loops.push(lead("b"));
  for (const [index, to] of ["b", "a", "b"].entries()) {
    await eventually("a term", () => terms === index + 1);
    await cluster.contenders("planned", 2);
    assert.equal(String((await election.transfer({ to, withinMs: LONG })).value), to);
  }
  assert.deepEqual([flushed, client.log], [["a", "b", "a"], []]);
  stop.abort();
  await Promise.all(loops);
});

test("a transfer forces out a leader, whose resignation ends the delay", async (t) => {
  const election = cluster.connect(t).election("forced");
  const stuck = await election.campaign();
  const next = election.campaign();
  await cluster.contenders("forced", 2);
  const transferred = election.transfer({ withinMs: 0 });
  await aborted(stuck.signal);
  assert.deepEqual([stuck.lost?.reason, stuck.steppingDown], ["forced", true]);
  await assert.rejects(stuck.release(), LockLost);
  assert.equal((await transferred).term, (await next).token);
});

test("a transfer without a term is not repeated", async (t) => {
  let transfers = 0;
  const endpoints = await proxy(t, cluster.endpoint, (path) =>
    path.endsWith("/transfer") && ++transfers === 1 ? "cut" : undefined,
  );
  const election = cluster.connect(t, { endpoints }).election("leaderless");
  await assert.rejects(election.transfer(), { name: "Unavailable", mayHaveApplied: true });
});

test("a bad transfer or priority changes nothing", async (t) => {
  const election = cluster.connect(t).election("unmoved");
  await assert.rejects(election.transfer(), { reason: "NOT_TRANSFERABLE" });
  for (const options of [{ priority: -1 }, { priority: 0.5 }, { priority: 2 ** 32 }, { preemptAfterMs: -1 }]) {
    await assert.rejects(election.campaign(options), { reason: "INVALID_ARGUMENT" });
    await assert.rejects(election.lead(assert.fail as () => void, options), { reason: "INVALID_ARGUMENT" });
  }
  const leadership = await election.campaign({ value: "a" });
  election.campaign({ value: "b" }).catch(() => {});
  await cluster.contenders("unmoved", 2);
  await assert.rejects(election.transfer({ to: "" }), { reason: "NO_SUCCESSOR" });
  await assert.rejects(election.transfer({ withinMs: -1 }), { reason: "INVALID_ARGUMENT" });
  assert.equal((await election.transfer({ to: "a" })).term, leadership.token);
  assert.equal(leadership.steppingDown, false);
});
