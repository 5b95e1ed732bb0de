// Users copy examples unchanged. So those of the README and the reference run here, and each leader, slot and
// worker among them and in the guides goes through what ends its work: a transfer, a lost session and SIGTERM.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { hostname } from "node:os";
import { type TestContext, test } from "node:test";
import { AS_TEST, Cluster, eventually, LONG, type Program, TIMEOUT } from "./harness.js";

const GUIDES = new URL("guides/", import.meta.url);
const GIVEN = `globalThis.client = (await import("conclave-client")).connect(); globalThis.send = console.log;`;

const cluster = await Cluster.start();
const packaged = ["README.md", "REFERENCE.md"].map((it) => new URL(`../${it}`, import.meta.resolve("conclave-client")));
const guides = readdirSync(GUIDES)
  .filter((it) => it.endsWith(".md"))
  .map((it) => new URL(it, GUIDES));
const own = packaged.flatMap((it) => blocksOf(it, "js"));

function blocksOf(page: URL, language: string): { page: string; code: string }[] {
  const blocks = readFileSync(page, "utf8").matchAll(new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms"));
  return [...blocks].map(([, code]) => ({ page: page.pathname.replace(/.*\//, ""), code }));
}

function revoke(program: Program): Promise<void> {
  return cluster.revoke(`${hostname()}/${program.child.pid}`);
}

/** Waits until the program works in a term of this election that is later than `former`. */
function leading(t: TestContext, program: Program, name: string, former = 0n): Promise<bigint> {
  const election = cluster.connect(t).election(name);
  return eventually(`work on ${name}`, async () => {
    const term = (await election.leader())?.term ?? 0n;
    return term > former && program.output.includes(` ${term}n`) ? term : 0n;
  });
}

async function disturbLeader(t: TestContext, program: Program): Promise<void> {
  const term = await leading(t, program, "primary");
  await revoke(program);
  await leading(t, program, "primary", term);
  const election = cluster.connect(t).election("primary");
  const successor = election.campaign();
  await cluster.contenders("primary", 2);
  await election.transfer({ withinMs: LONG, signal: AbortSignal.timeout(TIMEOUT) });
  await (await successor).release();
  await leading(t, program, "primary", (await successor).token);
}

async function disturbSlots(t: TestContext, program: Program): Promise<void> {
  const term = await leading(t, program, "shards/0");
  await revoke(program);
  await leading(t, program, "shards/0", term);
  const [slots, stop] = [cluster.connect(t).slots("shards", 16), new AbortController()];
  const serving = slots.serve((slot) => slot.waitSteppingDown(), { value: "other", signal: stop.signal });
  // A slot moves only once its work has returned.
  await eventually("moved slots", async () => {
    const members = await slots.members();
    return members.length === 2 && members[1].slots.length >= 8;
  });
  stop.abort();
  await serving;
}

async function disturbWorker(t: TestContext, program: Program): Promise<void> {
  await program.printed("ann");
  await cluster.jobs("mail", { claimed: 0 });
  await revoke(program);
  await cluster.connect(t).queue("mail").put("bob");
  await program.printed("bob");
}

test("the examples of the README and the reference are short", () => {
  assert.deepEqual(
    own.map((it) => it.code.trim().split("\n").length <= 15),
    Array(10).fill(true),
  );
});

test("the examples without a loop run, and exit by themselves", async (t) => {
  const programs = own.filter((it) => !it.code.includes("SIGTERM")).map((it) => cluster.node(t, it.code, AS_TEST));
  for (const program of programs) await program.succeeded();
  const [lock, progress, _webhooks, timestamps, testing, tasks] = programs.map((it) => it.output);
  assert.match(lock, /^deploying with token \d+n\n$/);
  assert.match(progress, /^CLAIMED \{ done: \d+, total: 30 \}$/m);
  assert.match(progress, /\nrows.csv\n$/);
  assert.match(timestamps, /^\d+n is before \d+n\n$/);
  assert.match(testing, /pass 1/);
  assert.match(tasks, /^sent to ann at \d+n\n$/);
});

for (const { page, code } of [...own, ...guides.flatMap((it) => blocksOf(it, "ts"))]) {
  for (const [call, disturb] of Object.entries({ lead: disturbLeader, serve: disturbSlots, work: disturbWorker })) {
    if (!code.includes("SIGTERM") || !code.includes(`.${call}(`)) continue;
    test(`the example of ${call} in ${page} recovers, and closes its session at SIGTERM`, async (t) => {
      const program = cluster.node(t, GIVEN + execFileSync("esbuild", ["--loader=ts"], { input: code }));
      await disturb(t, program);
      program.child.kill("SIGTERM");
      await program.succeeded();
      const { sessions } = await cluster.post<{ sessions: { name: string }[] }>("/v1/session/list", {});
      assert.ok(!sessions.some((it) => it.name.endsWith(`/${program.child.pid}`)));
    });
  }
}
