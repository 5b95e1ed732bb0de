import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { Client } from "conclave-client";
import { aborted, Cluster, eventually } from "./harness.js";
import { proxy } from "./http-proxy.js";

const cluster = await Cluster.start();

/** A client whose next calls gather, since earlier ones hang. `counts` has those of the later requests. */
async function congested(t: TestContext, opened: AbortSignal): Promise<{ client: Client; counts: number[] }> {
  const counts: number[] = [];
  const endpoints = await proxy(t, cluster.endpoint, (_, body) => {
    const { count } = JSON.parse(body);
    if (count === 99) return "hung";
    counts.push(count);
    return () => aborted(opened);
  });
  const client = cluster.connect(t, { endpoints });
  for (const _ of [1, 2, 3, 4]) client.timestamp({ count: 99 }).catch(() => {});
  return { client, counts };
}

test("concurrent calls share requests, and exceed all that any client had received", async (t) => {
  const [clients, seen] = [[cluster.connect(t), cluster.connect(t)], new Set<bigint>()];
  const before = await cluster.requests("Oracle/Get");
  let highest = 0n;
  const caller = async (client: Client): Promise<void> => {
    for (let call = 0; call < 20; call++) {
      const [floor, first] = [highest, await client.timestamp({ count: 2 })];
      assert.ok(first > floor);
      seen.add(first).add(first + 1n);
      if (first > highest) highest = first + 1n;
    }
  };
  await Promise.all(clients.flatMap((it) => Array.from({ length: 256 }, () => caller(it))));
  const [calls, requests] = [2 * 256 * 20, (await cluster.requests("Oracle/Get")) - before];
  assert.equal(seen.size, 2 * calls);
  assert.ok(requests > 0 && requests <= calls / 10, `${requests} requests`);
});

test("a call outlasts hung requests, and callers that leave its own", async (t) => {
  const [opened, early, late] = [new AbortController(), new AbortController(), new AbortController()];
  const { client, counts } = await congested(t, opened.signal);
  const left = [assert.rejects(client.timestamp(early), { name: "AbortError" })];
  early.abort();
  await left[0];
  left.push(assert.rejects(client.timestamp(late), { name: "AbortError" }));
  const staying = client.timestamp();
  assert.equal(await eventually("the shared request", () => counts[0]), 2);
  late.abort();
  await left[1];
  opened.abort();
  assert.ok((await staying) > 0n);
});

test("large counts fit, and one that is too large fails alone", async (t) => {
  const { client } = await congested(t, AbortSignal.abort());
  const valid = Array.from({ length: 13 }, () => client.timestamp({ count: 90_000 }));
  await assert.rejects(client.timestamp({ count: 1_000_001 }), { reason: /^INVALID_/ });
  assert.equal(new Set(await Promise.all(valid)).size, 13);
});

test("a close ends the calls that gather", async (t) => {
  const { client } = await congested(t, AbortSignal.abort());
  await Promise.all([assert.rejects(client.timestamp(), { reason: "CLIENT_CLOSED" }), client.close()]);
});

test("a request whose callers have all left lets the process exit", async (t) => {
  const endpoints = await proxy(t, cluster.endpoint, () => "hung");
  const source = `import { connect } from "conclave-client";
    const client = connect({ endpoints: "${endpoints}", timeoutMs: 600_000 });
    const call = () => client.timestamp({ signal: AbortSignal.timeout(300) }).catch((it) => it.reason);
    console.log(...new Set(await Promise.all(Array.from({ length: 10 }, call))));`;
  const program = cluster.node(t, source);
  await program.succeeded();
  assert.equal(program.output, "DEADLINE_EXCEEDED\n");
});

test("a timestamp that went back fails until the command in its message has run", async (t) => {
  const ahead = BigInt(Date.now() + 3_600_000) << 18n;
  const responses = [[{ header: {}, first: String(ahead) }]];
  const client = cluster.connect(t, { endpoints: await proxy(t, cluster.endpoint, () => responses.shift()) });
  await client.timestamp({ count: 3 });
  const wentBack = { reason: "TIMESTAMP_WENT_BACK", message: new RegExp(`restored.*conclave tso raise ${ahead + 2n}`) };
  await Promise.all(Array.from({ length: 10 }, () => assert.rejects(client.timestamp(), wentBack)));
  await cluster.post("/v1/oracle/raise", { above: String(ahead + 2n) });
  assert.ok((await client.timestamp()) > ahead + 2n);
});
