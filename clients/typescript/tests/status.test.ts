// What an application can see of a job: by its number, and in the search of finished jobs.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type FoundJob, type JobFilter, type JobRef, Permanent, type Queue, Snooze } from "conclave-client";
import { drain } from "conclave-client/testing";
import { aborted, Cluster, eventually, LONG, TIMEOUT } from "./harness.js";
import { proxy } from "./http-proxy.js";

const [cluster, guarded] = await Promise.all([Cluster.start(), Cluster.start({ env: { CONCLAVE_BCRYPT_COST: "4" } })]);
const keepResultMs = LONG;
const invalid = { reason: "INVALID_ARGUMENT" };

async function finished(queue: Queue, filter: JobFilter = {}): Promise<FoundJob[]> {
  const jobs: FoundJob[] = [];
  for await (const job of queue.find({ finished: true, ...filter })) jobs.push(job);
  return jobs;
}

async function assertGone(ref: JobRef): Promise<void> {
  assert.equal(await ref.status(), undefined);
  await assert.rejects(ref.result({ waitMs: TIMEOUT }), { name: "JobFailed", reason: "NOT_FOUND" });
  await assert.rejects(ref.wait({ waitMs: TIMEOUT }), { name: "JobFailed", reason: "NOT_FOUND" });
  assert.equal(await ref.cancel(), false);
}

test("a status follows a job from its put to its result", async (t) => {
  const [queue, gate] = [cluster.connect(t).queue("life"), new AbortController()];
  const ref = queue.job(await queue.put("", { group: "ann", key: "k", keepResultMs }));
  const ready = await ref.status();
  const group = { group: "ann", groupInfo: undefined };
  const own = { number: ref.number, ...group, key: "k", error: "", enqueuedAt: ready?.enqueuedAt };
  const unset = { progress: undefined, startedAt: undefined, finishedAt: undefined };
  assert.deepEqual(ready, { ...own, status: "READY", attempts: 0, snoozes: 0, ...unset });
  assert.ok(Math.abs(Number(own.enqueuedAt) - Date.now()) < LONG);
  await assert.rejects(ref.result({ waitMs: 0 }), { name: "WaitTimeout" });
  await assert.rejects(ref.result({ waitMs: 100 }), { name: "WaitTimeout" });

  await using _worker = queue.work((job) => {
    if (job.snoozes === 0) throw new Snooze(1);
    return aborted(gate.signal).then(() => "file");
  });
  const running = await eventually("the second run", async () => {
    const status = await ref.status();
    return status?.snoozes === 1 && status.status === "CLAIMED" ? status : undefined;
  });
  assert.equal(running.finishedAt, undefined);
  gate.abort();
  assert.equal(`${await ref.result()}`, "file");
  const done = await ref.status();
  const times = { startedAt: running.startedAt, finishedAt: done?.finishedAt };
  assert.deepEqual(done, { ...own, status: "DONE", attempts: 1, snoozes: 1, progress: undefined, ...times });
  assert.ok(Number(own.enqueuedAt) <= Number(times.startedAt) && Number(times.startedAt) <= Number(times.finishedAt));
  assert.equal(await ref.cancel(), false);
});

test("a dead job shows its error, and a cancelled one is gone unless it is kept", async (t) => {
  const queue = cluster.connect(t).queue("ends");
  const [kept, plain] = [queue.job(await queue.put("", { keepResultMs })), queue.job(await queue.put(""))];
  assert.deepEqual([await kept.cancel(), await kept.cancel(), await plain.cancel()], [true, false, true]);
  assert.equal((await kept.status())?.status, "CANCELLED");
  await assert.rejects(kept.result(), { reason: "CANCELLED" });
  await assertGone(plain);
  const dead = queue.job(await queue.put(""));
  await drain(queue, () => Promise.reject(new Permanent("no such user")));
  const status = await dead.status();
  assert.deepEqual([status?.status, status?.error], ["DEAD", "no such user"]);
  assert.ok(status?.finishedAt);
  await assert.rejects(dead.result(), { reason: "DEAD" });
});

test("a job of another queue looks gone", async (t) => {
  const client = cluster.connect(t);
  const [docs, billing] = [client.queue("docs"), client.queue("billing")];
  const done = await billing.put("", { keepResultMs });
  await drain(billing, () => "invoice");
  const waiting = await billing.put("");
  for (const number of [done, waiting, 0n, 2n ** 64n - 1n, 2n ** 64n]) await assertGone(docs.job(number));
  await assert.rejects(docs.result(done), { reason: "NOT_FOUND" });
  assert.deepEqual([await docs.cancel(waiting), await billing.cancel(waiting)], [false, true]);
});

test("a result that was not kept is a failure, except to a wait for the end", async (t) => {
  const queue = cluster.connect(t).queue("unkept");
  const ref = queue.job(await queue.put(""));
  await assert.rejects(ref.wait({ waitMs: 1 }), { name: "WaitTimeout" });
  await ref.cancel();
  // The job must end while the server has both waits, which nothing shows.
  await eventually("waits that see the end", async () => {
    const job = queue.job(await queue.put(""));
    const ends = Promise.allSettled([job.result(), job.wait()]);
    await drain(queue, () => sleep(200, 42));
    const [result, wait] = await ends;
    assert.ok(result.status === "rejected");
    assert.match(result.reason.message, /keepResultMs/);
    return result.reason.reason === "RESULT_DROPPED" && wait.status === "fulfilled";
  });
});

test("a job that the user may not read looks gone, but a failed login is an error", async (t) => {
  const number = await guarded.connect(t).queue("billing").put("");
  for (const name of ["root", "ann"]) await guarded.post("/v3/auth/user/add", { name, password: "secret" });
  await guarded.cli("user", "grant", "root", "root");
  await guarded.cli("auth", "enable");
  const ref = (user: string): JobRef => guarded.connect(t, { user }).queue("billing").job(number);
  await assertGone(ref("ann:secret"));
  await assert.rejects(ref("ann:wrong").status(), { reason: "LOGIN_FAILED" });
  assert.equal((await ref("root:secret").status())?.status, "READY");
});

test("a number may be text from a URL, and other mistakes are rejected", async (t) => {
  const queue = cluster.connect(t).queue("numbers");
  const number = await queue.put("");
  const ref = queue.job(`${number}` as never);
  for (const wrong of ["", "7a", -1n, 1.5, undefined]) assert.throws(() => queue.job(wrong as never), invalid);
  const typo: object = { typo: 1 };
  for (const call of ["status", "result", "cancel"] as const) await assert.rejects(ref[call](typo), invalid);
  assert.deepEqual([ref.number, (await ref.status())?.number], [number, number]);
});

test("the wait for a result outlasts an outage at its start", async (t) => {
  const direct = cluster.connect(t).queue("outage");
  const number = await direct.put("", { keepResultMs });
  await drain(direct, () => "late");
  const down = { code: 14, reason: "NO_LEADER", message: "no leader" };
  let isDown = true;
  const endpoints = await proxy(t, cluster.endpoint, () => (isDown ? down : undefined));
  const ref = cluster.connect(t, { endpoints, timeoutMs: 200 }).queue("outage").job(number);
  const result = ref.result();
  await assert.rejects(ref.status(), { name: "Unavailable" });
  isDown = false;
  assert.equal(`${await result}`, "late");
});

test("a search of finished jobs lists each kept job once, the last to finish first", async (t) => {
  const client = cluster.connect(t);
  const [queue, body] = [client.queue("kept"), `Report ${"x".repeat(200)} tail`];
  const first = await queue.put(body, { group: "ann", key: "k", keepResultMs });
  await queue.put("not kept");
  await drain(queue, () => {});
  const many = Array.from({ length: 600 }, () => ({ queue: "kept", body: "", keepResultMs }));
  for (const _ of [1, 2]) await client.putJobs(many);
  const worker = queue.work(() => {}, { concurrency: 600 });
  await cluster.jobs("kept", { ready: 0, claimed: 0 });
  await worker.stop();
  const [last, waiting] = [await queue.put("", { keepResultMs }), await queue.put("", { group: "ann", keepResultMs })];
  await queue.cancel(last);

  const all = await finished(queue);
  assert.deepEqual([all.length, new Set(all.map((it) => it.number)).size], [1202, 1202]);
  assert.deepEqual([all[0].number, all[0].status], [last, "CANCELLED"]);
  const start = { body: Buffer.from(body.slice(0, 100)), bodyBytes: body.length, headers: {}, batch: "" };
  assert.deepEqual(all.at(-1), { ...(await queue.job(first).status()), ...start });
  for (const filter of [{ group: "ann" }, { key: "k" }, { bodyContains: "report" }]) {
    assert.deepEqual(await finished(queue, filter), all.slice(-1));
  }
  assert.deepEqual(await finished(queue, { bodyContains: "tail" }), []);
  assert.equal((await queue.find({ finished: false }).next()).value?.number, waiting);
});

test("`finished` is only for a search, and allows few conditions", async (t) => {
  const queue = cluster.connect(t).queue("conditions");
  await queue.put("", { group: "ann" });
  for (const filter of [{ errorContains: "x" }, { dead: true }, { batch: "b" }, { finished: "yes" as never }]) {
    await assert.rejects(finished(queue, filter), invalid);
  }
  await assert.rejects(queue.cancelMatching({ finished: true, group: "ann" }), invalid);
  await assert.rejects(queue.redriveMatching({ finished: true, group: "ann" }), invalid);
  await assert.rejects(queue.cancelMatching({ finished: false }), invalid);
  assert.equal((await queue.stats()).ready, 1);
});
