// A rate and a pause for each group, and the README's recipe for Retry-After.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { type Handler, type Queue, Snooze } from "conclave-client";
import { drain } from "conclave-client/testing";
import { Cluster, eventually, LONG } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();
const DAY = 86_400_000;
const NONE = { completed: 0, failed: 0, snoozed: 0, errors: [], remaining: 0 };

/** The handler of the README, as a user would copy it. */
async function recipe(): Promise<Handler> {
  const readme = readFileSync(new URL("../README.md", import.meta.resolve("conclave-client")), "utf8");
  const file = new URL("deliver.mjs", import.meta.url);
  writeFileSync(file, readme.split(/^```(?:js)?$/m).find((it) => it.includes("retry-after")) ?? "");
  return (await import(file.href)).deliver;
}

/**
 * Enqueues events such as `acme 1` for a server that answers the first call of each one in `limited` with that
 * Retry-After, if it is not empty. The status is 503 for the tenant `dated`, and otherwise 429. Returns the events with
 * which the server is called.
 */
async function putEvents(t: TestContext, queue: Queue, events: string[], limited: Map<string, string>) {
  const calls: string[] = [];
  const server = createServer(async (request, response) => {
    const event = String(await json(request));
    const after = calls.includes(event) ? undefined : limited.get(event);
    calls.push(event);
    const refusal = event.startsWith("dated") ? 503 : 429;
    response.writeHead(after === undefined ? 200 : refusal, after ? { "Retry-After": after } : {}).end();
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/`;
  for (const event of events) await queue.put(JSON.stringify({ url, event }), { group: event.split(" ")[0] });
  return calls;
}

test("the recipe pauses a tenant for its Retry-After, and the others go on", async (t) => {
  const hooks = cluster.connect(t).queue("hooks");
  await hooks.configure({ fair: true, groupRate: 5, attemptTimeoutMs: 30_000 });
  const date = new Date(Date.now() + 120 * 60_000).toUTCString();
  const limited = new Map(Object.entries({ "acme 1": "3600", "dated 1": date, "silent 1": "" }));
  const calls = await putEvents(t, hooks, ["acme 1", "acme 2", "dated 1", "silent 1", "bolt 1", "bolt 2"], limited);
  await using _worker = hooks.work(await recipe(), { concurrency: 32 });
  await cluster.jobs("hooks", { ready: 0, claimed: 0, blocked: 4, paused_groups: 3 });
  assert.deepEqual([...calls].sort(), ["acme 1", "bolt 1", "bolt 2", "dated 1", "silent 1"]);
  const hours = (await hooks.groups()).map((it) => `${it.name} ${Math.ceil(Number(it.leftMs) / 3_600_000)}`);
  assert.deepEqual(hours.sort(), ["acme 1", "dated 2", "silent 1"]);
  await hooks.resumeGroup("acme");
  await eventually("the calls after the resume", () => calls.length === 7);
  assert.deepEqual(calls.slice(5), ["acme 1", "acme 2"]);
});

test("a drain skips the recipe's pauses in the order of their ends, and leaves a pause without an end", async (t) => {
  const hooks = cluster.connect(t).queue("drained");
  const limited = new Map(Object.entries({ "acme 1": "1800", "acme 2": "1800", "bolt 1": "2700" }));
  const calls = await putEvents(t, hooks, ["acme 1", "acme 2", "bolt 1", "off 1"], limited);
  await hooks.pauseGroup("off");
  await hooks.put("", { group: "off", delayMs: LONG });
  await hooks.pauseGroup("empty", { durationMs: LONG });
  assert.deepEqual(await drain(hooks, await recipe()), { ...NONE, completed: 3, snoozed: 3, remaining: 2 });
  assert.deepEqual(calls, ["acme 1", "bolt 1", "acme 1", "acme 2", "bolt 1", "acme 2"]);
  const { delayed, pausedGroups } = await hooks.stats();
  assert.deepEqual([delayed, pausedGroups], [1, 2]);
});

test("a drain passes over a group with a slow rate, and keeps the delays in one that is paused", async (t) => {
  const queue = cluster.connect(t).queue("passed");
  await queue.configure({ groupRate: 1, groupRatePeriodMs: DAY });
  for (const group of ["slow", "slow"]) await queue.put("", { group });
  for (const group of ["other", "off"]) await queue.put("", { group, delayMs: LONG });
  await queue.pauseGroup("off");
  assert.deepEqual(await drain(queue, () => {}), { ...NONE, completed: 2, remaining: 2 });
  assert.equal((await queue.stats()).delayed, 1);
});

test("groups show their backlog, their limits and why they wait", async (t) => {
  const client = cluster.connect(t);
  const queue = client.queue("tenants");
  await queue.configure({ groupRate: 1, groupRatePeriodMs: DAY });
  const groups = ["acme", "bolt", "bolt", "bolt", "bolt", "cask", "cask"];
  const [acme, , bolt] = await client.putJobs(groups.map((group) => ({ queue: "tenants", body: "", group })));
  await queue.pauseGroup("acme");
  await queue.pauseGroup("cask", { durationMs: LONG });
  const own = { rate: 2, ratePeriodMs: 2 * DAY, burst: 1 };
  await queue.limitGroup("bolt", own);
  await queue.limitGroup("bolt", { concurrency: 16 });
  const worker = queue.work(() => {});
  await cluster.jobs("tenants", { claimed: 0, rate_limited_groups: 1 });
  await worker.stop();

  const listed = await queue.groups();
  assert.deepEqual(
    listed.map((it) => `${it.name} ${it.waiting} ${it.paused} ${it.leftMs !== undefined}`),
    ["bolt 3 false true", "cask 2 true true", "acme 1 true false"],
  );
  const { nextAgeMs, leftMs, ...rest } = listed[0];
  const state = { name: "bolt", waiting: 3, claimed: 0, dead: 0, haltedBy: undefined, paused: false };
  assert.deepEqual(rest, { ...state, atRateLimit: true, ...own, concurrency: 16, effectiveRate: own });
  assert.ok(Number(nextAgeMs) < Number(leftMs));
  const producer = cluster.connect(t);
  const many = producer.queue("many-groups");
  const names = Array.from({ length: 1001 }, (_, index) => `g${1000 + index}`);
  await many.pauseGroup(names[0]);
  await producer.putJobs(names.slice(1).map((group) => ({ queue: many.name, body: "", group })));
  const all = [];
  for await (const group of many.allGroups()) all.push(group.name);
  assert.deepEqual(all, names);
  assert.equal((await queue.groups({ pausedOnly: true, limit: 1 })).map((it) => it.name).join(), "cask");
  const { ready, blocked, pausedGroups, rateLimitedGroups } = await queue.stats();
  assert.deepEqual([ready, blocked, pausedGroups, rateLimitedGroups], [1, 5, 2, 1]);
  assert.equal((await queue.job(bolt).status())?.groupInfo?.atRateLimit, true);
  assert.equal((await queue.job(acme).status())?.groupInfo?.paused, true);

  await queue.limitGroup("bolt", { rate: 0 });
  const changed = await queue.group("bolt");
  assert.deepEqual([changed?.rate, changed?.concurrency, changed?.effectiveRate?.ratePeriodMs], [0, 16, DAY]);
  assert.equal(await queue.group("nobody"), undefined);
});

test("wrong arguments for groups change nothing", async (t) => {
  const queue = cluster.connect(t).queue("untouched");
  const calls = [
    queue.pauseGroup(""),
    queue.pauseGroup(undefined as never),
    queue.pauseGroup("acme", 60_000 as never),
    queue.pauseGroup("acme", { durationMs: -1 }),
    queue.pauseGroup("acme", { durationMs: Number.NaN }),
    queue.pauseGroup("acme", { duration: 60 } as never),
    queue.resumeGroup(""),
    queue.limitGroup("acme", { rate: Number.NaN }),
    queue.limitGroup("acme", { groupRate: 5 } as never),
    queue.group(""),
    queue.groups({ limit: 0 }),
    queue.groups({ limit: 1001 }),
  ];
  await Promise.all(calls.map((call, index) => assert.rejects(call, { reason: "INVALID_ARGUMENT" }, `call ${index}`)));
  assert.equal(await queue.settings(), undefined);
});

test("a group's snooze lasts from a second to a day", async (t) => {
  const delays = new Map<number, number>();
  const endpoints = await proxy(t, cluster.endpoint, (_, body) => {
    const { snoozes, number } = JSON.parse(body || "{}");
    if (snoozes) delays.set(number.request, snoozes[0].delay_ms);
    return undefined;
  });
  const client = cluster.connect(t, { endpoints });
  const queue = client.queue("range");
  await queue.put("", { group: "acme", attempts: 1 });
  const snoozes = [-5000, LONG, 2 * DAY].map((ms) => new Snooze(ms, { group: true }));
  const drained = await drain(queue, () => snoozes.length > 0 && Promise.reject(snoozes.shift()));
  assert.deepEqual(drained, { ...NONE, completed: 1, snoozed: 3 });
  assert.deepEqual([...delays.values()], [1000, LONG, DAY]);
  await client.close();
});

// It comes last, since it turns authentication on.
test("a worker that has lost its permission snoozes only its job", async (t) => {
  for (const name of ["root", "ann"]) await cluster.post("/v3/auth/user/add", { name, password: "secret" });
  const setup = ["user grant root root", "role add work", "role grant work readwrite --queue guarded"];
  for (const command of [...setup, "user grant ann work", "auth enable"]) await cluster.cli(...command.split(" "));
  const client = cluster.connect(t, { user: "ann:secret" });
  const number = await client.queue("guarded").put("", { group: "acme" });
  const worker = client.queue("guarded").work(async () => {
    void worker.stop();
    await cluster.cli("user", "revoke", "ann", "work", "--user=root:secret");
    throw new Snooze(LONG, { group: true });
  });
  await worker.done;
  const status = await cluster.connect(t, { user: "root:secret" }).queue("guarded").job(number).status();
  assert.deepEqual([status?.status, status?.attempts, status?.groupInfo], ["DELAYED", 0, undefined]);
  assert.match(client.log.join(), /only its own job, since this user may not write/);
});
