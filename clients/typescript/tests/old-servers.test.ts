// A proxy makes the server seem to lack a method or a field.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { Client } from "conclave-client";
import { Cluster, TIMEOUT } from "./harness.js";
import { type FaultFor, proxy } from "./http-proxy.js";

const cluster = await Cluster.start();
const TOO_OLD = {
  reason: "UPGRADE_UNFINISHED",
  message: /upgrade them to Conclave 0\.2\.0 or later/,
  mayHaveApplied: false,
};
const UNKNOWN_METHOD = { code: 12, reason: "UNKNOWN_METHOD", message: "no method at this path" };
const UNKNOWN_FIELD = { code: 3, reason: "INVALID_ARGUMENT", message: "invalid request: unrecognized field name 'x'" };

async function connect(t: TestContext, faultFor: FaultFor): Promise<Client> {
  return cluster.connect(t, { endpoints: await proxy(t, cluster.endpoint, faultFor) });
}

/** Removes a field from the responses of the matching paths. */
function without(field: string, paths: RegExp): FaultFor {
  return async (path, body) => {
    if (!paths.test(path)) return undefined;
    const text = JSON.stringify(await cluster.post(path, JSON.parse(body)));
    return [JSON.parse(text, (name, value) => (name === field ? undefined : value))];
  };
}

test("an unknown method asks for an upgrade, unlike a proxy's 404", async (t) => {
  let fault: ReturnType<FaultFor> = UNKNOWN_METHOD;
  const client = await connect(t, (path) => (path.includes("/queue/") ? fault : undefined));
  const queue = client.queue("methods");
  await assert.rejects(queue.put(""), TOO_OLD);
  await assert.rejects(queue.pauseGroup("acme"), TOO_OLD);
  await assert.rejects(queue.cancelMatching({ dead: true }), TOO_OLD);
  fault = "unrouted";
  await assert.rejects(queue.pauseGroup("acme"), { reason: "UNROUTED" });
  await client.close();
});

test("a call is not repeated without an unknown field", async (t) => {
  const client = await connect(t, (_, body) => (body.includes("unordered") ? UNKNOWN_FIELD : undefined));
  await assert.rejects(client.queue("fields").setOrdering({ fair: true, unordered: false }), TOO_OLD);
  assert.equal(await client.queue("fields").settings(), undefined);
});

test("only the calls that need a field of 0.2.0 send it", async (t) => {
  const isNew = (path: string, body: string): boolean =>
    body.includes("reject_unknown_batches") || (path.endsWith("/unschedule") && body.includes('"queue"'));
  const client = await connect(t, (path, body) => (isNew(path, body) ? UNKNOWN_FIELD : undefined));
  const queue = client.queue("new");
  await assert.rejects(queue.put("", { after: ["b"] }), TOO_OLD);
  await assert.rejects(queue.unschedule("nightly"), TOO_OLD);
  for (const options of [{}, { after: [], allowEmpty: true }, { after: [] }, { after: ["b"], allowEmpty: true }])
    await queue.put("", options);
  await client.unschedule("nightly");
  await client.close();
});

test("workers and loops end", async (t) => {
  const client = await connect(t, (_, body) => (/"(queues|priority|count)"/.test(body) ? UNKNOWN_FIELD : undefined));
  const options = { signal: AbortSignal.timeout(TIMEOUT) };
  await assert.rejects(client.queue("loops").work(() => {}, options).done, TOO_OLD);
  await assert.rejects(
    client.election("leader").lead(() => {}, options),
    TOO_OLD,
  );
  await assert.rejects(
    client.slots("shards", 1).serve(() => {}, options),
    TOO_OLD,
  );
  await client.close();
});

test("an incomplete status is not returned", async (t) => {
  const number = await cluster.connect(t).queue("status").put("");
  const queue = (await connect(t, without("enqueued_ms", /\/(show|find)$/))).queue("status");
  await assert.rejects(queue.job(number).status(), TOO_OLD);
  await assert.rejects(queue.find().next(), TOO_OLD);
});

test("an incomplete list of members is not returned", async (t) => {
  const client = await connect(t, () => [{ header: {}, slots: [{ members: [{ session_id: "1", value: "" }] }] }]);
  await assert.rejects(client.slots("members", 1).members(), TOO_OLD);
});

test("a worker gives its jobs back if the upgrade is held", async (t) => {
  const client = await connect(t, without("progress", /\/take$/));
  const queue = client.queue("held");
  const job = queue.job(await queue.put(""));
  await assert.rejects(queue.work(() => {}, { signal: AbortSignal.timeout(TIMEOUT) }).done, TOO_OLD);
  const status = await job.status();
  assert.deepEqual([status?.status, status?.attempts], ["READY", 0]);
  await client.close();
});
