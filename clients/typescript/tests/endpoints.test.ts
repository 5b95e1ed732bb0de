import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import net from "node:net";
import { type TestContext, test } from "node:test";
import type { Client, ConclaveError, ConnectOptions } from "conclave-client";
import { Cluster, eventually } from "./harness.js";
import { proxy } from "./http-proxy.js";

const PAGE = "<!DOCTYPE html><html><body>Welcome</body></html>";
const FOREIGN = "does not serve Conclave's client API";

async function listen(server: net.Server): Promise<string> {
  server.on("connection", (it) => it.unref().on("error", () => {}));
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return `127.0.0.1:${(server.address() as net.AddressInfo).port}`;
}

function web(status: number, body = PAGE): Promise<string> {
  return listen(http.createServer((_, response) => response.writeHead(status).end(body)));
}

function raw(bytes: string): Promise<string> {
  return listen(net.createServer((socket) => socket.once("data", () => socket.end(bytes))));
}

async function unused(): Promise<string> {
  const server = net.createServer();
  return listen(server).finally(() => server.close());
}

const metrics = await unused();
const [plain, secure] = await Promise.all([
  Cluster.start({ env: { CONCLAVE_LISTEN_METRICS_URLS: `http://${metrics}` } }),
  Cluster.start({ tls: true }),
]);
const peerOf = ({ endpoint }: Cluster): string => endpoint.replace(/\d+$/, (port) => `${Number(port) + 1}`);
const mistakes: [name: string, endpoint: string, cause: string, reason: string][] = [
  ["the peer port", peerOf(plain), FOREIGN, "DEADLINE_EXCEEDED"],
  ["the peer port with TLS", peerOf(secure), "peer port", "DEADLINE_EXCEEDED"],
  ["the metrics port", metrics, FOREIGN, "UNROUTED"],
  ["a missing page", await web(404), FOREIGN, "UNROUTED"],
  ["a redirect", await web(302), FOREIGN, ""],
  ["a page", await web(200), FOREIGN, "DEADLINE_EXCEEDED"],
  ["another JSON API", await web(200, '{"ok": true}'), FOREIGN, "DEADLINE_EXCEEDED"],
  ["another protocol", await raw("\0\x01\x02"), FOREIGN, "DEADLINE_EXCEEDED"],
  ["a server that hangs up", await raw(""), "client port", "DEADLINE_EXCEEDED"],
  ["a server with TLS", secure.endpoint.replace("https", "http"), "seems to expect TLS; use https://", ""],
  ["a server without TLS", `https://${plain.endpoint}`, "does not seem to use TLS; use http://", "DEADLINE_EXCEEDED"],
  ["a proxy without a server", await web(502), ": HTTP 502", "DEADLINE_EXCEEDED"],
  ["a closed port", await unused(), "ECONNREFUSED", "DEADLINE_EXCEEDED"],
];

/** Repeats the calls until all name the cause, since a short deadline may pass before the first response. */
function failures(cause: string, calls: () => Promise<unknown>[]): Promise<ConclaveError[]> {
  return eventually(cause, async () => {
    const errors = await Promise.all(
      calls().map((call) =>
        call.then(
          () => assert.fail(),
          (it) => it,
        ),
      ),
    );
    return errors.every((it) => it.message.includes(cause)) ? errors : undefined;
  });
}

function impatient(t: TestContext, options: ConnectOptions): Client & { log: string[] } {
  return plain.connect(t, { timeoutMs: 200, ...options });
}

for (const [name, endpoints, cause, reason] of mistakes) {
  test(`errors explain ${name}`, async (t) => {
    const [client, user] = [impatient(t, { endpoints }), impatient(t, { endpoints, user: "ann:secret" })];
    const calls = (): Promise<unknown>[] => [
      client.lock("a"),
      client.timestamp(),
      user.timestamp(),
      client.election("a").leader(),
      client.queue("a").configure({ attempts: 1 }),
      client.queue("a").cancelMatching({ group: "a" }),
    ];
    for (const error of await failures(cause, calls)) {
      assert.ok(error.message.includes(endpoints.replace(/.*\//, "")), error.message);
      assert.doesNotMatch(error.message, /[^ -~]|</);
      assert.deepEqual(
        [error.name, error.reason],
        [reason === "DEADLINE_EXCEEDED" ? "Unavailable" : "ConclaveError", reason],
      );
    }
  });

  test(`calls and streams fail over from ${name}`, async (t) => {
    const connect = (user = ""): Client => plain.connect(t, { endpoints: [endpoints, plain.endpoint], user });
    await Promise.all([connect().queue("a").put(""), connect("ann:secret").timestamp()]);
    for await (const leader of connect().election("a").observe()) return assert.equal(leader, undefined);
  });
}

test("a call fails for good if every endpoint rejects it", async (t) => {
  await assert.rejects(plain.connect(t, { endpoints: [metrics, await web(404)] }).timestamp(), { reason: "UNROUTED" });
});

test("a proxy that has worked is not taken for a wrong endpoint", async (t) => {
  let faults = 2;
  const proxied = await proxy(t, plain.endpoint, (it) =>
    it.endsWith("/take") && faults-- > 0 ? "unrouted" : undefined,
  );
  const client = plain.connect(t, { endpoints: [proxied, await web(405)] });
  const queue = client.queue("deployment");
  const number = await queue.put("", { keepResultMs: 600_000 });
  await Promise.race([queue.work(() => {}).done, queue.result(number)]);
  assert.match(client.log.join(), /HTTP 404/);
  assert.doesNotMatch(client.log.join(), /peer port/);
});

test("a write that a proxy may have forwarded is not repeated", async (t) => {
  const denial = { code: 7, reason: "PERMISSION_DENIED", message: "no" };
  const proxied = await proxy(t, plain.endpoint, (it) => (it.endsWith("/check") ? denial : "unrouted"));
  const queue = plain.connect(t, { endpoints: [proxied, plain.endpoint] }).queue("once");
  await assert.rejects(queue.cancelMatching({ group: "a" }), { message: /HTTP 404/, mayHaveApplied: true });
});

test("workers and leader loops name a wrong endpoint", async (t) => {
  const loops = (it: Client): Promise<void>[] => [it.queue("a").work(() => {}).done, it.election("a").lead(() => {})];
  await failures(FOREIGN, () => loops(plain.connect(t, { endpoints: metrics })));
  const client = impatient(t, { endpoints: peerOf(plain) });
  loops(client);
  for (const loop of ["claim jobs", "campaigning"]) {
    await eventually(loop, () => client.log.some((it) => it.includes(loop) && it.includes(FOREIGN)));
  }
});
