import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { LockLost, WaitTimeout } from "conclave-client";
import { aborted, Cluster, eventually, LONG } from "./harness.js";

const cluster = await Cluster.start();

test("callers of one client exclude each other, with increasing tokens", async (t) => {
  const [client, tokens] = [cluster.connect(t), [] as bigint[]];
  let holders = 0;
  const enter = (): Promise<number> =>
    client.lock("exclusive", async (lock) => {
      tokens.push(lock.token);
      holders++;
      await sleep(1);
      return holders--;
    });
  assert.deepEqual(await Promise.all(Array.from({ length: 50 }, enter)), Array(50).fill(1));
  assert.ok(tokens.every((token, index) => index === 0 || token > tokens[index - 1]));
});

test("a scope releases, also when it throws", async (t) => {
  const client = cluster.connect(t);
  {
    await using _lock = await client.lock("scope");
    assert.equal(await client.lock("scope", { ifAvailable: true }), null);
    await assert.rejects(client.lock("scope", { waitMs: 20 }), WaitTimeout);
  }
  await assert.rejects(
    client.lock("scope", { waitMs: 0 }, () => Promise.reject(new RangeError())),
    RangeError,
  );
  assert.ok(await client.lock("scope", { ifAvailable: true }));
});

test("a limited wait ends although it still queues in the client", async (t) => {
  const [client, stop] = [cluster.connect(t), new AbortController()];
  await client.lock("line");
  const waiters = Promise.allSettled(Array.from({ length: 40 }, () => client.lock("line", { signal: stop.signal })));
  await cluster.contenders("line", 33);
  await assert.rejects(client.lock("line", { waitMs: 20 }), WaitTimeout);
  stop.abort("enough");
  assert.deepEqual(await waiters, Array(40).fill({ status: "rejected", reason: "enough" }));
  await cluster.contenders("line", 1);
});

test("idle workers keep no lock from its turn", async (t) => {
  const client = cluster.connect(t);
  const held = await client.lock("ledger");
  const workers = Array.from({ length: 130 }, (_, index) => client.queue(`tenant-${index}`).work(() => {}));
  await client.timestamp();
  const waiting = client.lock("ledger");
  await cluster.contenders("ledger", 2);
  await held.release();
  await waiting;
  await Promise.all(workers.map((it) => it.stop()));
});

test("a deadline on a healthy server is not reported as an outage", async (t) => {
  await cluster.connect(t).lock("healthy");
  const waiting = cluster.connect(t).lock("healthy", { signal: AbortSignal.timeout(200) });
  await assert.rejects(waiting, /the deadline passed while waiting on /);
});

test("shared locks, semaphores, sets, reentry and downgrades", async (t) => {
  const [client, ifAvailable] = [cluster.connect(t), true];
  const writer = await client.lock("rw");
  assert.equal(await client.lock("rw", { mode: "shared", ifAvailable }), null);
  await writer.downgrade();
  assert.ok(await client.lock("rw", { mode: "shared", ifAvailable }));

  await client.lock("gpus", { limit: 3, permits: 2 });
  assert.equal(await client.lock("gpus", { limit: 3, permits: 2, ifAvailable }), null);
  assert.ok(await client.lock("gpus", { limit: 3, ifAvailable }));

  await client.lock(["x", { name: "rw", mode: "shared" }], async () => {
    assert.equal(await client.lock("x", { ifAvailable }), null);
  });
  await client.lock("x", { owner: "me", reentrant: true }, async (outer) => {
    assert.equal(await client.lock("x", { owner: "me", reentrant: true }, (inner) => inner.token), outer.token);
    assert.equal(await client.lock("x", { ifAvailable }), null);
  });
  await cluster.contenders("x", 0);
});

test("a forced release aborts the signal, fails the guard and fails the scope", async (t) => {
  const client = cluster.connect(t);
  let wasChecked = false;
  const holding = client.lock("forced", async (lock) => {
    await client.queue("guarded").put("early", { guard: lock });
    await cluster.force("forced");
    await aborted(lock.signal);
    assert.deepEqual(lock.lost, { reason: "forced", detail: "stuck" });
    await assert.rejects(
      client.despiteLoss(() => client.queue("guarded").put("late", { guard: lock })),
      LockLost,
    );
    wasChecked = true;
  });
  await assert.rejects(holding, LockLost);
  assert.ok(wasChecked);
  await cluster.jobs("guarded", { ready: 1 });
});

test("closing ends waits, and gives up locks", async (t) => {
  const client = cluster.connect(t);
  const lock = await client.lock("closed");
  const waiting = assert.rejects(client.lock("closed"), { reason: "CLIENT_CLOSED" });
  await cluster.contenders("closed", 2);
  await client.close();
  await waiting;
  assert.equal(lock.lost?.reason, "session_closed");
  await assert.rejects(lock.release(), LockLost);
  await assert.rejects(client.timestamp(), { reason: "CLIENT_CLOSED" });
  await cluster.contenders("closed", 0);
});

test("a wait may be longer than a timer of Node.js", async (t) => {
  const client = cluster.connect(t);
  const held = await client.lock("month");
  const waiting = client.lock("month", { waitMs: 2 ** 31 + LONG });
  await cluster.contenders("month", 2);
  await held.release();
  assert.ok((await waiting).token > held.token);
});

test("a leader loop campaigns again after a loss, and resigns only after its function", async (t) => {
  const [election, stop, terms] = [cluster.connect(t).election("primary"), new AbortController(), [] as bigint[]];
  const leading = election.lead(
    async (leadership) => {
      terms.push(leadership.token);
      await aborted(leadership.signal);
      if (stop.signal.aborted) assert.equal((await election.leader())?.term, leadership.token);
    },
    { signal: stop.signal },
  );
  await eventually("a term", () => terms.length === 1);
  await cluster.force("primary");
  await eventually("another term", () => terms.length === 2);
  stop.abort();
  await leading;
  assert.equal(await election.leader(), undefined);
  await assert.rejects(
    election.lead(() => Promise.reject(new RangeError())),
    RangeError,
  );
});

test("an observer sees every change", async (t) => {
  const [election, stop] = [cluster.connect(t).election("observed"), new AbortController()];
  const changes = election.observe({ signal: stop.signal });
  const next = async (): Promise<string | undefined> => ((await changes.next()).value || undefined)?.value.toString();
  assert.equal(await next(), undefined);
  const leadership = await election.campaign({ value: "a" });
  await leadership.proclaim("b");
  await leadership.release();
  assert.deepEqual([await next(), await next(), await next()], ["a", "b", undefined]);
  stop.abort(new RangeError());
  await assert.rejects(next(), RangeError);
});

test("timestamps keep all their digits", async (t) => {
  const client = cluster.connect(t);
  const first = await client.timestamp({ count: 1000 });
  const later = await Promise.all(Array.from({ length: 200 }, () => client.timestamp()));
  assert.equal(new Set(later).size, 200);
  assert.ok(first > 2n ** 53n && later.every((it) => it >= first + 1000n));
});

test("a leader loop ends quietly if it calls its closed client", async (t) => {
  const client = cluster.connect(t);
  await client.election("closing").lead(() => {
    void client.close();
    return client.timestamp();
  });
});
