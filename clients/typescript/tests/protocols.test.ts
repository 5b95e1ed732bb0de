import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { Cluster, eventually } from "./harness.js";
import { Relay } from "./relay.js";

const [open, strict] = await Promise.all([
  Cluster.start(),
  Cluster.start({ env: { ETCD_HOST_WHITELIST: "127.0.0.1" } }),
]);

test("calls move to HTTP/2", async (t) => {
  const relay = await Relay.start(t, open.endpoint);
  const client = open.connect(t, { endpoints: relay.endpoint });
  await eventually("responses in HTTP/2", async () => (await client.timestamp()) && relay.http2.includes('"first"'));
});

test("calls return to HTTP/1.1 if the server rejects HTTP/2", async (t) => {
  const relay = await Relay.start(t, strict.endpoint);
  const client = strict.connect(t, { endpoints: relay.endpoint });
  await eventually("a rejection", async () => (await client.timestamp()) && /host/i.test(relay.http2));
  await client.lock("a", () => client.timestamp());
  assert.ok(!relay.http2.includes('"first"'));
});

test("an endpoint may be a name", async (t) => {
  const endpoints = `localhost:${open.endpoint.split(":").at(-1)}`;
  await open.connect(t, { endpoints }).lock("a", () => {});
});

test("a name may have an underscore, and is resolved again after a failure", async (t) => {
  const port = Number(open.endpoint.split(":").at(-1));
  let address = "127.0.0.2";
  const former = createServer((socket) => {
    address = "127.0.0.1";
    socket.destroy();
  });
  await once(former.listen(port, address), "listening");
  t.after(() => former.close());
  t.mock.method(dns, "lookup", (_: string, __: object, done: (error: null, all: object[]) => void) =>
    done(null, [{ address, family: 4 }]),
  );
  assert.ok(await open.connect(t, { endpoints: `shop_conclave_1:${port}` }).timestamp());
});

test("a request that is rejected while it is being sent fails only its call", async (t) => {
  const [queue, body] = [open.connect(t).queue("large"), new Uint8Array(5 << 20)];
  // The write's failure races with the response.
  for (let round = 0; round < 15; round++) await assert.rejects(queue.put(body), { reason: "REQUEST_TOO_LARGE" });
  await queue.put("small");
});
