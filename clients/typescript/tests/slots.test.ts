import assert from "node:assert/strict";
import { test } from "node:test";
import type { Slot, Slots } from "conclave-client";
import { aborted, Cluster, eventually } from "./harness.js";
import { proxy } from "./http-proxy.js";
import { Relay } from "./relay.js";

const cluster = await Cluster.start();

/** Records the calls of the members that it starts. */
class Shards {
  readonly running = new Map<number, Slot>();
  #calls = 0;
  #overlaps = 0;

  /** Its work awaits `finish` once its slot is stepping down. Returns a function that stops it. */
  serve(slots: Slots, value = "", finish?: (slot: Slot) => unknown): () => Promise<void> {
    const stop = new AbortController();
    const work = async (slot: Slot): Promise<void> => {
      this.#calls++;
      if (this.running.has(slot.index)) this.#overlaps++;
      this.running.set(slot.index, slot);
      await slot.waitSteppingDown();
      await finish?.(slot);
      this.running.delete(slot.index);
    };
    const served = slots.serve(work, { value, signal: stop.signal });
    return () => {
      stop.abort();
      return served;
    };
  }

  async reach(running: number, calls: number): Promise<void> {
    await eventually(`${running} of ${calls} calls`, () => this.running.size === running && this.#calls === calls);
    assert.equal(this.#overlaps, 0);
  }
}

async function shares(slots: Slots, ...expected: number[]): Promise<void> {
  const read = async (): Promise<string> => (await slots.members()).map((it) => it.slots.length).join();
  await eventually(`the shares ${expected}`, async () => (await read()) === expected.join());
}

test("slots spread, and return when a member stops", async (t) => {
  const [shards, a, slots] = [new Shards(), cluster.connect(t), cluster.connect(t).slots("spread", 1024)];
  const stopA = shards.serve(a.slots("spread", 1024), "a");
  await shards.reach(1024, 1024);
  const stopB = shards.serve(slots, "b");
  await shards.reach(1024, 1536);
  await shares(slots, 512, 512);
  await stopA();
  await shards.reach(1024, 2048);
  assert.deepEqual(await slots.owner(7), { term: shards.running.get(7)?.token, value: Buffer.from("b") });
  await stopB();
  await shares(slots);
  assert.deepEqual(a.log, []);
});

test("slots move one by one at a stop", async (t) => {
  const [shards, client, finish] = [new Shards(), cluster.connect(t), new AbortController()];
  const slots = client.slots("stopping", 2);
  const stop = shards.serve(slots, "", async (slot) => {
    if (slot.index === 0) await aborted(finish.signal).then(() => client.queue("flushed").put("", { guard: slot }));
  });
  await shards.reach(2, 2);
  const stopped = stop();
  await shares(slots, 1);
  shards.serve(slots);
  await shares(slots, 1, 1);
  assert.equal((await slots.members())[0].draining, true);
  finish.abort();
  await stopped;
  await cluster.jobs("flushed", { ready: 1 });
  await shares(slots, 2);
});

test("slots outlast losses without overlapping calls", async (t) => {
  const [shards, finish] = [new Shards(), new AbortController()];
  const slots = cluster.connect(t, { name: "loser" }).slots("lost", 2);
  shards.serve(slots, "", () => aborted(finish.signal));
  await shards.reach(2, 2);
  await cluster.force("lost/0");
  await eventually("the loss", () => shards.running.get(0)?.lost?.reason === "forced");
  await shares(slots, 2);
  finish.abort();
  await shards.reach(2, 3);
  await cluster.revoke("loser");
  await shards.reach(2, 5);
});

test("slots catch up after a reconnect", async (t) => {
  const [shards, relay] = [new Shards(), await Relay.start(t, cluster.endpoint)];
  const slots = cluster.connect(t).slots("missed", 4);
  const stopRemote = shards.serve(cluster.connect(t, { endpoints: relay.endpoint }).slots("missed", 4));
  await shards.reach(4, 4);

  relay.down();
  const stop = shards.serve(slots);
  await eventually("requests to step down", async () => (await slots.members())[0].steppingDown.length === 2);
  relay.up();
  await shards.reach(4, 6);

  relay.down();
  await stop();
  await shares(slots, 4);
  relay.up();
  await shards.reach(4, 8);
  await stopRemote();
});

test("slots that a stopping member hears of late do not wait for its other work", async (t) => {
  const [shards, finish, slots] = [new Shards(), new AbortController(), cluster.connect(t).slots("late", 3)];
  let isDeaf = false;
  const target = await proxy(t, cluster.endpoint, (path) => (isDeaf && path.endsWith("/watch") ? "cut" : undefined));
  const relay = await Relay.start(t, target);
  const remote = cluster.connect(t, { endpoints: relay.endpoint }).slots("late", 3);
  const stop = shards.serve(remote, "", (slot) => slot.index > 0 || aborted(finish.signal));
  await shards.reach(3, 3);
  isDeaf = true;
  relay.down();
  for (const index of [1, 2]) await cluster.force(`late/${index}`);
  await shares(slots, 3);
  relay.up();
  const stopped = stop();
  await eventually("the drain", async () => (await remote.members())[0].steppingDown.length === 3);
  isDeaf = false;
  await shares(slots, 1);
  finish.abort();
  await stopped;
});

test("slots restart work that ends early", async (t) => {
  const [client, stop, tokens] = [cluster.connect(t), new AbortController(), new Set<bigint>()];
  const work = (slot: Slot): void => {
    if (tokens.add(slot.token).size === 1) throw new RangeError();
    if (tokens.size === 3) stop.abort();
  };
  await client.slots("failing", 1).serve(work, { signal: stop.signal });
  assert.deepEqual(client.log, Array(2).fill('conclave: the work on slot "failing/0" ended early; giving it up'));
});

test("slots are left after an interrupted join", async (t) => {
  const endpoints = await proxy(t, cluster.endpoint, (path) => (path.endsWith("/join") ? "cut" : undefined));
  const stop = new Shards().serve(cluster.connect(t, { endpoints }).slots("interrupted", 1));
  const slots = cluster.connect(t).slots("interrupted", 1);
  await eventually("the join", async () => (await slots.members()).length === 1);
  await stop();
  await shares(slots);
});

test("slots that cannot be left cost the session", async (t) => {
  const refusal = { code: 3, reason: "INVALID_ARGUMENT", message: "refused" };
  const endpoints = await proxy(t, cluster.endpoint, (path) => (path.endsWith("/leave") ? refusal : undefined));
  const [shards, client] = [new Shards(), cluster.connect(t, { endpoints })];
  const [lock, stop] = [await client.lock("beside"), shards.serve(client.slots("refused", 1))];
  await shards.reach(1, 1);
  await stop();
  await eventually("the end of the session", () => lock.lost?.reason === "abandoned");
});

test("slots reject bad input", async (t) => {
  const client = cluster.connect(t);
  const slots = client.slots("checked", 2);
  new Shards().serve(slots);
  await shares(slots, 2);
  for (const count of [0, 1.5, 3, 4097]) {
    await assert.rejects(async () => client.slots("checked", count).serve(() => {}), { reason: "INVALID_COUNT" });
  }
  for (const index of [-1, 0.5, 2]) await assert.rejects(slots.owner(index), { reason: "INVALID_ARGUMENT" });
  await shares(slots, 2);
});
