// One worker for several queues.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Client, router, type SeveralQueuesOptions, Task } from "conclave-client";
import { aborted, Cluster, eventually, TIMEOUT } from "./harness.js";

const cluster = await Cluster.start();

/** Puts a job into the queue of each letter, and returns the queues in the order in which one worker serves them. */
async function served(client: Client, queues: string, jobs: string, options?: SeveralQueuesOptions): Promise<string> {
  await client.putJobs([...jobs].map((queue) => ({ queue, body: "" })));
  const order: string[] = [];
  await using _worker = client.work([...queues], (job) => order.push(job.queue), options);
  await eventually("all jobs", () => order.length === jobs.length);
  return order.join("");
}

test("busy queues take turns, however many empty ones lie between them", async (t) => {
  assert.equal(await served(cluster.connect(t), "abcdefga", "aaaabbbbffff"), "abf".repeat(4));
});

test("in order, a later queue waits until the earlier ones are empty", async (t) => {
  assert.equal(await served(cluster.connect(t), "xyz", "zzyyxx", { inOrder: true }), "xxyyzz");
});

test("a worker waits in all its queues, and leaves their jobs to others while it is busy", async (t) => {
  const [client, gate] = [cluster.connect(t), new AbortController()];
  for (const name of ["idle", "long"]) await client.queue(name).configure({ attempts: 1 });
  await using worker = client.work(["idle", "long"], () => aborted(gate.signal));
  await cluster.jobs("idle", { waiting: 1 });
  await client.queue("long").put("");
  await cluster.jobs("long", { claimed: 1 });
  await cluster.jobs("idle", { waiting: 0 });
  const ref = client.queue("idle").job(await client.queue("idle").put(""));
  assert.equal((await ref.status())?.status, "READY");
  gate.abort();
  await cluster.jobs("idle", { ready: 0, claimed: 0, waiting: 1 });
  await worker.stop();
  for (const name of ["idle", "long"]) await cluster.jobs(name, { waiting: 0, dead: 0 });
});

test("one router runs the tasks of several queues", async (t) => {
  const client = cluster.connect(t);
  const tasks = ["mail", "reports"].map((queue) => new Task(queue, { queue, parse: () => ({}) }));
  const routes = tasks.map((task) => task.handle((_, job) => job.queue));
  await using _worker = client.work(["mail", "reports"], router(...routes), { concurrency: 4 });
  for (const task of tasks) {
    assert.equal(await task.result(client, await task.enqueue(client, {}), { waitMs: TIMEOUT }), task.queue);
  }
});

test("a wrong list of queues is rejected at once", (t) => {
  const client = cluster.connect(t);
  const many = Array.from({ length: 101 }, (_, index) => `many-${index}`);
  for (const queues of [[], many, ["a", ""], "mail", [client.queue("a")]]) {
    assert.throws(() => client.work(queues as never, () => {}), { reason: "INVALID_ARGUMENT" });
  }
});
