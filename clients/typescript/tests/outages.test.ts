import assert from "node:assert/strict";
import { Socket } from "node:net";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Job, LockLost, Task, Unavailable } from "conclave-client";
import { aborted, Cluster, eventually, LONG } from "./harness.js";
import { proxy } from "./http-proxy.js";
import { Relay } from "./relay.js";

const cluster = await Cluster.start();

test("a call fails over to the next endpoint", async (t) => {
  const dead = await Relay.start(t, cluster.endpoint);
  dead.down();
  assert.ok(await cluster.connect(t, { endpoints: [dead.endpoint, cluster.endpoint] }).lock("failover"));
});

test("a lost session and the next are logged", async (t) => {
  const client = cluster.connect(t, { name: "logged" });
  const lock = await client.lock("logged");
  await cluster.revoke("logged");
  await aborted(lock.signal);
  await eventually("the loss", () => client.log.length > 0);
  await client.lock("logged");
  await client.close();
  assert.deepEqual(client.log, [
    "conclave: the session was lost: revoked",
    "conclave: the cluster is available; a new session is open",
  ]);
});

test("deadlines, stops and closing hold without a server", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const client = cluster.connect(t, { endpoints: relay.endpoint });
  const [queue, lock] = [client.queue("deadline"), await client.lock("deadline")];
  let isRunning = false;
  await queue.put("");
  const worker = queue.work((job) => {
    isRunning = true;
    return aborted(job.signal);
  });
  await eventually("the job", () => isRunning);
  relay.down();
  const signal = AbortSignal.timeout(200);
  const calls = [
    client.lock("other", { signal }),
    client.timestamp({ signal }),
    queue.put("", { signal }),
    queue.result(1n, { signal }),
    lock.release({ signal }),
  ];
  const isNamed = (error: unknown): boolean => error instanceof Unavailable && error.message.includes(relay.endpoint);
  await Promise.all(calls.map((call) => assert.rejects(call, isNamed)));
  await worker.stop({ timeoutMs: 0 });
  await client.close();
});

test("a put's timeout says that nothing was enqueued if no server was reached", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const [used, unused] = [1, 2].map(() => cluster.connect(t, { endpoints: relay.endpoint }));
  await used.queue("refused").put("", { timeoutMs: LONG });
  relay.close();
  const options = { timeoutMs: 100 };
  const puts = [
    () => unused.queue("refused").put("", options),
    () => used.queue("refused").put("", options),
    () => used.putJobs([{ queue: "refused", body: "" }], options),
    () => new Task("refused", { queue: "refused", parse: () => ({}) }).enqueue(used, {}, options),
  ];
  for (const put of puts) {
    // The outcome is unknown if a put uses the old connection, or if its time ends during an attempt.
    const certain = (): Promise<Unavailable | false> =>
      put().then(
        () => assert.fail("the put succeeded"),
        (error) => !error.mayHaveApplied && error,
      );
    assert.match(String(await eventually("a certain failure", certain)), /^Unavailable: .*nothing was enqueued/);
  }
  for (const timeoutMs of [0, -1, Number.NaN, "5" as never]) {
    await assert.rejects(used.queue("refused").put("", { timeoutMs }), /timeoutMs must be a positive number/);
  }
});

test("a put's timeout says that the job may exist if a response is lost, and spares other puts", async (t) => {
  // After the lost response, each attempt is certainly rejected.
  const rejection = { code: 14, reason: "NO_LEADER", message: "no leader" };
  let [isDown, hasCut] = [false, false];
  const endpoints = await proxy(t, cluster.endpoint, (path, body) => {
    if (!isDown || !path.endsWith("/put")) return undefined;
    if (body.includes(btoa("hung"))) return "hung";
    if (hasCut || !body.includes(btoa("cut"))) return rejection;
    hasCut = true;
    return "cut";
  });
  const queue = cluster.connect(t, { endpoints }).queue("unknown");
  await queue.put("");
  isDown = true;
  const [patient, ...bounded] = [queue.put(""), ...["hung", "cut"].map((it) => queue.put(it, { timeoutMs: 1500 }))];
  const unknown = { reason: "DEADLINE_EXCEEDED", mayHaveApplied: true, message: /may have been enqueued/ };
  await Promise.all(bounded.map((it) => assert.rejects(it, unknown)));
  isDown = false;
  await patient;
  await cluster.jobs("unknown", { ready: 3 });
});

test("a put is repeated after a proxy's own status for a failed server, and applies once", async (t) => {
  // Cloudflare's statuses for a broken response and for a late one.
  const statuses = [520, 524];
  const endpoints = await proxy(t, cluster.endpoint, (path) => (path.endsWith("/put") ? statuses.pop() : undefined));
  await cluster.connect(t, { endpoints }).queue("forwarded").put("", { timeoutMs: LONG });
  await cluster.jobs("forwarded", { ready: 1 });
});

test("a worker continues in a new session, and the old one's lock stays lost", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const client = cluster.connect(t, { endpoints: relay.endpoint, ttlMs: 6000 });
  await using _worker = client.queue("outage").work(() => "done");
  const lock = await client.lock("outage");
  relay.down();
  await aborted(lock.signal);
  relay.up();
  const queue = cluster.connect(t).queue("outage");
  assert.equal(`${await queue.result(await queue.put("", { keepResultMs: LONG }))}`, "done");
  assert.equal(lock.lost?.reason, "session_expired");
  await assert.rejects(lock.release(), LockLost);
});

test("an observer resumes without a gap", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const changes = cluster.connect(t, { endpoints: relay.endpoint }).election("gap").observe();
  await changes.next();
  relay.down();
  const leadership = await cluster.connect(t).election("gap").campaign();
  await leadership.release();
  relay.up();
  assert.deepEqual((await changes.next()).value, { term: leadership.token, value: Buffer.alloc(0) });
  await changes.return();
});

test("an observer continues with the current leader after a compaction", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const changes = cluster.connect(t, { endpoints: relay.endpoint }).election("compacted").observe();
  await changes.next();
  relay.down();
  const leadership = await cluster.connect(t).election("compacted").campaign({ value: "a" });
  await leadership.proclaim("b");
  const { header } = await cluster.post<{ header: { revision: string } }>("/v3/kv/put", { key: btoa("later") });
  await cluster.post("/v3/kv/compaction", { revision: header.revision, physical: true });
  relay.up();
  assert.deepEqual((await changes.next()).value, { term: leadership.token, value: Buffer.from("b") });
  await leadership.release();
  assert.deepEqual(await changes.next(), { done: false, value: undefined });
  await changes.return();
});

test("a release reports a loss of which no event has told", async (t) => {
  const endpoints = await proxy(t, cluster.endpoint, (path) => (path.endsWith("/watch") ? "unrouted" : undefined));
  const [client, stop] = [cluster.connect(t, { endpoints, name: "deaf" }), new AbortController()];
  const forced = client.lock("deaf", { signal: stop.signal }, () => cluster.force("deaf").then(() => stop.abort()));
  await assert.rejects(forced, { name: "LockLost", message: /forced/ });
  await assert.rejects(
    client.lock("deaf", () => cluster.revoke("deaf")),
    LockLost,
  );
});

test("a release reports a revocation that overtakes it", async (t) => {
  const endpoints = await proxy(t, cluster.endpoint, (path) => (path.endsWith("/release") ? "unrouted" : undefined));
  const lock = await cluster.connect(t, { endpoints, name: "overtaken" }).lock("overtaken");
  await Promise.all([
    assert.rejects(lock.release(), { name: "LockLost", message: /revoked/ }),
    cluster.revoke("overtaken"),
  ]);
});

test("closing the client during a release is no loss", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const client = cluster.connect(t, { endpoints: relay.endpoint });
  await client.lock("closing", () => {
    relay.down();
    setImmediate(() => client.close());
  });
});

test("releases, reports and cancellations outlast a lost response and a missing route", async (t) => {
  const faults = new Map<string, ("cut" | "unrouted")[]>(
    ["/v1/lock/release", "/v1/lock/cancel", "/v1/queue/finish"].map((it) => [it, ["cut", "unrouted", "unrouted"]]),
  );
  const endpoints = await proxy(t, cluster.endpoint, (path) => faults.get(path)?.shift());
  const [client, stop] = [cluster.connect(t, { endpoints }), new AbortController()];
  const bystander = await client.lock("bystander");
  await client.lock("unrouted", () => {});
  const waiting = assert.rejects(client.lock("bystander", { signal: stop.signal }));
  await cluster.contenders("bystander", 2);
  stop.abort();
  await waiting;
  await client.queue("unrouted").put("");
  await using _worker = client.queue("unrouted").work(() => {});
  await eventually("all faults", () => bystander.lost ?? [...faults.values()].flat().length === 0);
  await bystander.release();
});

test("a call does not inherit the deadline of an earlier one that opens the session", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const client = cluster.connect(t, { endpoints: relay.endpoint, timeoutMs: 8000 });
  relay.down();
  const [first, second] = [client.lock("first"), client.lock("second")];
  await assert.rejects(first, Unavailable);
  relay.up();
  await second;
});

test("a stop without a timeout outlasts an outage, and the job is completed", async (t) => {
  const relay = await Relay.start(t, cluster.endpoint);
  const queue = cluster.connect(t, { endpoints: relay.endpoint }).queue("stopping");
  const number = await queue.put("", { keepResultMs: LONG });
  let stopping: Promise<void> | undefined;
  const worker = queue.work(async () => {
    stopping = worker.stop();
    relay.down();
    setTimeout(() => relay.up(), 500);
    return "done";
  });
  await worker.done;
  await stopping;
  assert.equal(`${await queue.result(number, { waitMs: 0 })}`, "done");
});

for (const isAwaited of [true, false]) {
  test(`a completion that is rejected after a stop timed out gives the job back (awaited: ${isAwaited})`, async (t) => {
    let reports = 0;
    const endpoints = await proxy(t, cluster.endpoint, (path) =>
      path.endsWith("/finish") && ++reports === 1 ? "hung" : undefined,
    );
    const queue = cluster.connect(t, { endpoints }).queue(`rejected-${isAwaited}`);
    await cluster.cli("queue", "create", queue.name, "--jobs-max=1");
    await queue.put("");
    const enqueue = [1, 2].map(() => ({ queue: queue.name, body: "" }));
    let rejected: Promise<void> | undefined;
    const worker = queue.work((job) => {
      rejected = assert.rejects(job.complete("", { enqueue }), { reason: "QUEUE_FULL" });
      return isAwaited && rejected;
    });
    await eventually("the completion", () => reports > 0);
    await worker.stop({ timeoutMs: 0 });
    await rejected;
    await cluster.jobs(queue.name, { claimed: 0, ready: 1 });
  });
}

test("a worker takes a bounded number of jobs while completions are unconfirmed, and a stop waits for them", async (t) => {
  let [rejected, isRouted] = [0, false];
  const endpoints = await proxy(t, cluster.endpoint, (path) => {
    if (isRouted || !path.endsWith("/finish")) return undefined;
    rejected++;
    return "unrouted";
  });
  const retries = (): Promise<unknown> => {
    rejected = 0;
    return eventually("retries", () => rejected >= 10);
  };
  const client = cluster.connect(t, { endpoints });
  const worker = client.queue("ahead").work(() => {}, { concurrency: 2 });
  // One per take, since a stalled worker gives the rest back over the missing route.
  for (const claimed of [1, 2, 3]) {
    await client.queue("ahead").put("");
    await cluster.jobs("ahead", { claimed });
  }
  await client.putJobs(Array.from({ length: 3 }, () => ({ queue: "ahead", body: "" })));
  await cluster.jobs("ahead", { claimed: 4, ready: 2 });
  await retries();
  const stopping = worker.stop();
  assert.equal(await Promise.race([stopping, retries()]), true);
  isRouted = true;
  await stopping;
  await cluster.jobs("ahead", { claimed: 0, ready: 2 });
});

test("hung reports of jobs delay no release", async (t) => {
  let [started, hung, isHung] = [0, 0, false];
  const endpoints = await proxy(t, cluster.endpoint, (path) => {
    if (!isHung || !path.endsWith("/finish")) return undefined;
    hung++;
    return "hung";
  });
  const client = cluster.connect(t, { endpoints });
  const lock = await client.lock("reporting");
  // More than the reports that can be in flight.
  await client.putJobs(Array.from({ length: 40 }, () => ({ queue: "reporting", body: "" })));
  const handler = async (job: Job): Promise<void> => {
    isHung = ++started === 40;
    await eventually("all handlers", () => started === 40);
    await job.complete();
  };
  await using _worker = client.queue("reporting").work(handler, { concurrency: 40 });
  try {
    await eventually("as many reports as can be in flight", () => hung >= 32);
    await Promise.all([lock.release(), cluster.contenders("reporting", 0)]);
  } finally {
    isHung = false;
  }
});

test("a wait whose login hangs continues with a later login", async (t) => {
  const faults: "hung"[] = ["hung"];
  const hanging = await proxy(t, cluster.endpoint, (path) => (/authenticate/.test(path) ? faults.shift() : undefined));
  const client = cluster.connect(t, { endpoints: [hanging, cluster.endpoint], user: "ann:secret", ttlMs: 6000 });
  // Shorter than the timeout of the first login.
  const signal = AbortSignal.timeout(18_000);
  await assert.rejects(client.queue("login").result(10n ** 9n, { signal }), { reason: "NOT_FOUND" });
  assert.deepEqual(faults, []);
});

/** A close has a fixed timeout, which a loaded machine could reach. The client's timers are those of sockets. */
function slowDownTimers(t: TestContext): void {
  const { setTimeout } = Socket.prototype;
  t.mock.method(Socket.prototype, "setTimeout", function (this: Socket, ms: number, callback?: () => void) {
    return setTimeout.call(this, 15 * ms, callback);
  });
}

for (const end of ["stop", "close"]) {
  test(`each ${end} returns only after the jobs of a take in flight are given back with their attempt`, async (t) => {
    if (end === "close") slowDownTimers(t);
    let ending: Promise<unknown> | undefined;
    const endpoints = await proxy(t, cluster.endpoint, async (path, body) => {
      // Longer than the grace after a stop's timeout.
      if (path.endsWith("/withdraw") && end === "stop") await sleep(1500);
      if (!path.endsWith("/take") || ending) return undefined;
      await cluster.post(path, JSON.parse(body));
      ending = Promise.race([1, 2].map(() => (end === "stop" ? worker.stop({ timeoutMs: LONG }) : client.close())));
      return "hung";
    });
    const [client, queue] = [cluster.connect(t, { endpoints }), cluster.connect(t).queue(`in-flight-${end}`)];
    await queue.put("", { attempts: 1 });
    const worker = client.queue(queue.name).work(() => assert.fail());
    await eventually("the end", () => ending?.then(() => true));
    const job = (await queue.find().next()).value;
    assert.deepEqual([job?.status, job?.attempts], ["READY", 0]);
  });
}

test("waits that queue in the client keep their deadline", async (t) => {
  const client = cluster.connect(t, { timeoutMs: 20_000 });
  const [queue, waitMs] = [client.queue("queued"), 10_000];
  const number = await queue.put("");
  await client.lock("queued");
  // If each had to wait for its turn to poll, the last would be overdue.
  const results = Array.from({ length: 600 }, () => queue.result(number, { waitMs }));
  const locks = Array.from({ length: 50 }, () => client.lock("queued", { waitMs }));
  const timeout = { name: "WaitTimeout", reason: "WAIT_TIMED_OUT" };
  await Promise.all([...results, ...locks].map((it) => assert.rejects(it, timeout)));
});

test("waits that queue in the client get their result", async (t) => {
  const queue = cluster.connect(t).queue("awaited");
  const number = await queue.put("", { keepResultMs: LONG, delayMs: 500 });
  await using _worker = queue.work(() => "done");
  const results = await Promise.all(Array.from({ length: 200 }, () => queue.result(number)));
  assert.deepEqual(new Set(results.map(String)), new Set(["done"]));
});
