import assert from "node:assert/strict";
import { test } from "node:test";
import { Cluster, eventually } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();
for (const name of ["settings", "second", "primary"]) {
  await cluster.post("/v3/kv/put", { key: btoa(`${name}/color`), value: btoa("red") });
}
const keysIn = (log: string[]): unknown[] => log.map((it) => /\w+\/color/.exec(it)?.[0]).sort();

test("a try that gives no error logs the blocking key once", async (t) => {
  const client = cluster.connect(t);
  await client.lock("held");
  for (let round = 0; round < 3; round++) {
    assert.equal(await client.tryLock("held", () => {}), false);
    assert.equal(await client.tryLock("settings", () => {}), false);
    assert.equal(await client.lock("second", { ifAvailable: true }), null);
  }
  assert.deepEqual(keysIn(client.log), ["second/color", "settings/color"]);
});

test("a timeout names the blocking key, also for a wait in the client", async (t) => {
  const client = cluster.connect(t);
  const named = { name: "WaitTimeout", reason: "WAIT_TIMED_OUT", message: /settings\/color/ };
  await assert.rejects(client.lock("settings", { waitMs: 100 }), named);
  for (let count = 0; count < 32; count++) client.lock("settings").catch(() => {});
  await assert.rejects(client.lock("settings", { waitMs: 100 }), named);
});

test("long waits cost one call and one line for each name", async (t) => {
  const checked: string[] = [];
  const endpoints = await proxy(t, cluster.endpoint, (path, body) => {
    const { name, token } = JSON.parse(body);
    if (path !== "/v1/lock/check" || token !== 0) return undefined;
    checked.push(name);
    return name === "first" ? { code: 7, reason: "PERMISSION_DENIED", message: "denied" } : undefined;
  });
  const client = cluster.connect(t, { endpoints });
  await assert.rejects(client.lock("brief", { signal: AbortSignal.abort() }));
  const waits = Array.from({ length: 1000 }, () => client.lock("settings"));
  void Promise.allSettled([...waits, client.lock(["first", "second"]), client.election("primary").campaign()]);
  await eventually("the warnings", () => client.log.length >= 3 && checked.length >= 4);
  assert.deepEqual(keysIn(client.log), ["primary/color", "second/color", "settings/color"]);
  assert.deepEqual(checked.sort(), ["first", "primary", "second", "settings"]);
});
