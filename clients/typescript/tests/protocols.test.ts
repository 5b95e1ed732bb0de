import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import http from "node:http";
import http2 from "node:http2";
import net, { type AddressInfo, createServer } from "node:net";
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

test("calls with a short timeout leave a dead HTTP/2 connection", async (t) => {
  const relay = await Relay.start(t, open.endpoint);
  const queue = open.connect(t, { endpoints: relay.endpoint }).queue("dead");
  await eventually("responses in HTTP/2", async () => (await queue.put("")) && relay.http2.includes('"numbers"'));
  relay.forgetHttp2();
  const put = (): Promise<bigint> => queue.put("", { timeoutMs: 500 });
  await assert.rejects(put, { reason: "DEADLINE_EXCEEDED" });
  await eventually("a put on another connection", () => put().catch(() => undefined));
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

test("the host of a request leaves out a default port, in both protocols", async (t) => {
  const hosts = new Set<string>();
  let issued = 0;
  const respond = (host: string, response: { end(body: string): void }): void => {
    hosts.add(host);
    response.end(`{"header": {}, "first": "${++issued}"}`);
  };
  const servers = [
    http.createServer(({ headers }, response) => respond(`1 ${headers.host}`, response)),
    http2.createServer(({ authority }, response) => respond(`2 ${authority}`, response)),
  ];
  for (const server of servers) await once(server.listen(0, "127.0.0.1").unref(), "listening");
  // Every connection leads to these servers, whatever its endpoint.
  const dial = servers.map((it) => () => net.createConnection((it.address() as AddressInfo).port, "127.0.0.1"));
  t.mock.method(http.Agent.prototype as unknown as { createConnection(): net.Socket }, "createConnection", dial[0]);
  t.mock.method(net, "connect", dial[1]);
  for (const [endpoints, host] of Object.entries({
    "a.test:80": "a.test",
    "a.test:443": "a.test:443",
    "[::1]:80": "[::1]",
  })) {
    hosts.clear();
    await using client = open.connect(t, { endpoints });
    await eventually("both protocols", async () => (await client.timestamp()) && hosts.size === 2);
    assert.deepEqual([...hosts], [`1 ${host}`, `2 ${host}`]);
  }
});

test("a request that is rejected while it is being sent fails only its call", async (t) => {
  const [queue, body] = [open.connect(t).queue("large"), new Uint8Array(5 << 20)];
  // The write's failure races with the response.
  for (let round = 0; round < 15; round++) await assert.rejects(queue.put(body), { reason: "REQUEST_TOO_LARGE" });
  await queue.put("small");
});
