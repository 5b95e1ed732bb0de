import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { Cluster, LONG } from "./harness.js";

const cluster = await Cluster.start();
const connecting = (ttlMs: number, endpoints = cluster.endpoint): string =>
  `import { connect } from "conclave-client"; const client = connect(${JSON.stringify({ ttlMs, endpoints })});
  const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);`;

test("a step of the wall clock costs no session, but a suspend does", async (t) => {
  const source = `${connecting(LONG)}
    import assert from "node:assert/strict";
    import { syncBuiltinESMExports } from "node:module";
    import os from "node:os";
    const [lock, wall, uptime] = [await client.lock("stepped"), Date.now(), os.uptime()];
    for (const step of [${2 * LONG}, -${2 * LONG}]) {
      Date.now = () => wall + step;
      lock.check();
    }
    Date.now = () => wall + ${LONG};
    os.uptime = () => uptime + ${LONG / 1000};
    syncBuiltinESMExports();
    if (process.platform === "linux") assert.equal(lock.lost?.reason, "session_expired");`;
  await cluster.node(t, source).succeeded();
});

test("the renewal thread runs none of the application's preloaded modules", async (t) => {
  const preload = `if (!require("node:worker_threads").isMainThread) throw new Error("preloaded");`;
  writeFileSync(new URL("preload.cjs", import.meta.url), preload);
  const source = `${connecting(LONG)} await client.lock("preloaded", () => {});`;
  await cluster.node(t, source, { NODE_OPTIONS: "--require ./preload.cjs" }).succeeded();
});

test("the death of the renewal thread ends its session at once, and the next has a new thread", async (t) => {
  const source = `${connecting(LONG)}
    import { once } from "node:events";
    const [[thread], lock] = await Promise.all([once(process, "worker"), client.lock("orphaned")]);
    await thread.terminate();
    console.log(lock.lost?.detail);
    await Promise.all([once(process, "worker"), client.lock("adopted", () => {})]);`;
  const program = cluster.node(t, source);
  await program.succeeded();
  assert.match(program.output, /^the renewal thread exited/m);
});

test("a program that ends gives up its locks", async (t) => {
  await cluster.node(t, `${connecting(LONG)} await client.lock("forgotten");`).succeeded();
  await cluster.contenders("forgotten", 0);
});

test("a blocked event loop and thread pool lose neither a lock nor a job", async (t) => {
  execFileSync("mkfifo", ["pipe"], { cwd: import.meta.dirname });
  const source = `${connecting(8000, `localhost:${cluster.endpoint.split(":").at(-1)}`)}
    import { open, openSync } from "node:fs";
    const queue = client.queue("blocked");
    const number = await queue.put("", { attempts: 1, keepResultMs: ${LONG} });
    const worker = queue.work(() => client.lock("blocked", () => {
      // Each occupies a thread until the pipe has a writer.
      for (let index = 0; index < 4; index++) open("pipe", () => {});
      const result = block(10_000);
      openSync("pipe", "w");
      return result;
    }));
    console.log(String(await queue.result(number)));
    await worker.stop();`;
  const program = cluster.node(t, source);
  await program.succeeded();
  assert.equal(program.output, "timed-out\n");
});

test("a crash repeats no job that has blocked the event loop, and uses no attempt of those behind it", async (t) => {
  const client = cluster.connect(t);
  const bodies = ["slow", "slow", "crash", "behind"];
  await client.putJobs(bodies.map((body) => ({ queue: "crash", body })));
  const source = `${connecting(LONG)}
    const handle = (job) => (String(job.body) === "crash" ? process.exit() : block(100));
    client.queue("crash").work(handle, { concurrency: 4 });`;
  await cluster.node(t, source).succeeded();
  await cluster.jobs("crash", { claimed: 1, ready: 1 });
});

test("many waits, workers and clients cause no warning about listeners", async (t) => {
  const source = `${connecting(LONG)}
    const stop = new AbortController(), { signal } = stop;
    for (let index = 0; index < 20; index++) await connect().timestamp({ signal });
    const workers = Array.from({ length: 20 }, (_, index) => client.queue("q" + index).work(() => {}, { signal }));
    await Promise.all(Array.from({ length: 100 }, () => client.lock("listeners", { signal }, () => {})));
    stop.abort();
    await Promise.all(workers.map((it) => it.done));`;
  const program = cluster.node(t, source);
  await program.succeeded();
  assert.equal(program.output, "");
});

test("a stop that times out is logged, and neither a hung handler nor the logger ends or keeps the process", async (t) => {
  const source = `import { connect } from "conclave-client";
    async function warn(message) {
      console.log(message);
      throw new Error("a broken logger");
    }
    const queue = connect({ ttlMs: ${LONG}, logger: { warn } }).queue("overdue");
    await Promise.all([queue.put("hang"), queue.put("obey")]);
    let started = 0;
    const worker = queue.work((job) => new Promise((resolve) => {
      if (String(job.body) === "obey") job.signal.onabort = resolve;
      if (++started === 2) setImmediate(() => worker.stop({ timeoutMs: 0 }));
    }), { concurrency: 2 });
    await worker.done;`;
  const program = cluster.node(t, source);
  await program.succeeded();
  assert.match(program.output, /still runs/);
  assert.match(program.output, /its worker is stopping/);
});
