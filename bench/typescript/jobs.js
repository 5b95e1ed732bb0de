// Prints the jobs per second, end to end, of Conclave or BullMQ, for `bench/run clients`.
// Usage: node jobs.js conclave|bullmq HOST:PORT SECONDS
// This process is the worker, and a child process has the producers.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { Queue, Worker } from "bullmq";
import { connect } from "../../clients/typescript/dist/index.js";

const QUEUE = "bench";
const PRODUCERS = 64;
const CONCURRENCY = 64;
const BODY_BYTES = 100;
const POLL_MS = 10;

function conclave(address) {
  const queue = connect({ endpoints: [address] }).queue(QUEUE);
  return {
    put: (body) => queue.put(body),
    work: (handle) => queue.work(async (job) => handle(job.body.toString()), { concurrency: CONCURRENCY }),
    async stored() {
      const body = JSON.stringify({ queue: QUEUE, with_idle: true });
      const response = await fetch(`http://${address}/v1/queue/list`, { method: "POST", body });
      const { ready, delayed, claimed, retrying, blocked, dead, done } = (await response.json()).queues[0];
      return sum([ready, delayed, claimed, retrying, blocked, dead, done]);
    },
  };
}

function bullmq(address) {
  const [host, port] = address.split(":");
  const connection = { host, port: Number(port) };
  const queue = new Queue(QUEUE, { connection, defaultJobOptions: { removeOnComplete: true } });
  return {
    put: (body) => queue.add("job", body),
    work: (handle) => new Worker(QUEUE, async (job) => handle(job.data), { connection, concurrency: CONCURRENCY }),
    stored: async () => sum(Object.values(await queue.getJobCounts())),
  };
}

function sum(counts) {
  return counts.reduce((total, count) => total + Number(count), 0);
}

/** Enqueues jobs whose bodies count from 0, one per call, and returns their number. */
async function produce(system, seconds) {
  const end = performance.now() + seconds * 1000;
  let count = 0;
  const producer = async () => {
    while (performance.now() < end) await system.put(String(count++).padEnd(BODY_BYTES));
  };
  await Promise.all(Array.from({ length: PRODUCERS }, producer));
  return count;
}

/** The rate from the first enqueue until the server has no job left. Fails unless each was handled once. */
async function measure(system, producers, handled, seconds) {
  handled.length = 0;
  const start = performance.now();
  producers.send(seconds);
  const [count] = await once(producers, "message");
  // Asking the server any earlier would slow it down.
  while (handled.length < count || (await system.stored()) > 0) await sleep(POLL_MS);
  const rate = (count * 1000) / (performance.now() - start);
  handled.sort((a, b) => a - b);
  assert(handled.length === count && handled.every((it, index) => it === index), "a job was lost or repeated");
  return rate;
}

const [name, address, seconds] = process.argv.slice(2);
const system = { conclave, bullmq }[name](address);
if (process.send) {
  process.on("message", async (duration) => process.send(await produce(system, duration)));
  process.on("disconnect", () => process.exit());
} else {
  const producers = fork(fileURLToPath(import.meta.url), [name, address]).on("exit", () => process.exit(1));
  const handled = [];
  system.work((body) => {
    handled.push(Number(body));
  });
  // The first pass opens the connections and warms up both processes.
  await measure(system, producers, handled, Number(seconds));
  console.log(Math.round(await measure(system, producers, handled, Number(seconds))));
  process.exit();
}
