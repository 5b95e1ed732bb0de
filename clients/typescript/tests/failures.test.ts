import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { type TestContext, test } from "node:test";
import { Permanent, Snooze } from "conclave-client";
import { Cluster } from "./harness.js";

const cluster = await Cluster.start();

/** The text that the cluster has recorded for a job whose handler has thrown this. */
async function recorded(t: TestContext, create: () => unknown): Promise<string> {
  const client = cluster.connect(t);
  const queue = client.queue("failures");
  await using _worker = queue.work(() => {
    throw create();
  });
  const failure = await queue.result(await queue.put("", { attempts: 1 })).catch((error) => error);
  assert.equal(failure.reason, "DEAD");
  assert.doesNotMatch(client.log.join(), /session was lost/);
  return failure.message.replace(/^job \d+ is dead: /, "");
}

function root(): Error {
  return new RangeError("the root");
}

test("a failure names its causes, and where each was thrown", async (t) => {
  const lines = (await recorded(t, () => new Error("outer", { cause: root() }))).split("\n");
  assert.equal(lines[0], "Error: outer, caused by RangeError: the root");
  assert.match(lines[1], /^ {2}at .*failures\.test\.js:\d+/);
  assert.equal(lines.at(-2), "caused by: RangeError: the root");
  assert.match(lines.at(-1) ?? "", /^ {2}at root .*failures\.test\.js:\d+/);
});

test("a `Permanent` without a cause is recorded as its message alone", async (t) => {
  for (const text of ["no such user", "x".repeat(1024)])
    assert.equal(await recorded(t, () => new Permanent(text)), text);
  assert.match(await recorded(t, () => new Permanent("no", { cause: root() })), /\ncaused by: RangeError: the root\n/);
});

test("a failure has the codes that its messages lack, and the field names of a plain object", async (t) => {
  const cause = { code: 404, password: "secret" };
  const text = await recorded(t, () => Object.assign(new Error("outer", { cause }), { code: "E_OUTER" }));
  assert.match(text, /^Error: outer.*\n {2}code: E_OUTER\n/);
  assert.match(text, /\ncaused by: an object with the fields code, password\n {2}code: 404$/);
  assert.doesNotMatch(await recorded(t, () => readFileSync("absent")), /code:/);
  assert.equal(await recorded(t, () => ({})), "an error without a description");
});

test("the first of several errors is the cause, whatever their error is named", async (t) => {
  const several = (): Error => Object.assign(new AggregateError([root()], "outer"), { name: "Several" });
  assert.match(await recorded(t, several), /^Several: outer, caused by RangeError: the root\n/);
});

test("long messages and many causes push out neither the root cause nor the place", async (t) => {
  const wrap = (cause: Error): Error => new Error("😀".repeat(5000), { cause });
  const text = await recorded(t, () => Array.from({ length: 20 }).reduce(wrap, root()));
  assert.match(text, /^Error: (😀)+\n {2}at .*failures\.test\.js:\d+/u);
  assert.match(text, /\ncaused by: RangeError: the root\n {2}at .*failures\.test\.js:\d+:\d+\)$/);
});

test("the place is the application's, not that of Node.js or of a quoted stack", async (t) => {
  for (const create of [() => readFileSync("absent"), () => new Error("child\n    at quoted (/child.js:1:1)")]) {
    assert.match(/^ {2}at .*/m.exec(await recorded(t, create))?.[0] ?? "", /failures\.test\.js/);
  }
});

test("no thrown value prevents the report", async (t) => {
  const revoked = Proxy.revocable({}, {});
  revoked.revoke();
  const [cycle, fail] = [root(), () => assert.fail()];
  cycle.cause = new Error("back", { cause: cycle });
  const endless = (): object => Object.defineProperty({}, "cause", { get: endless });
  const overflow = (): unknown => [overflow()];
  const values = [
    revoked.proxy,
    cycle,
    endless(),
    Object.defineProperties(root(), { stack: { get: fail }, message: { get: fail }, cause: { get: fail } }),
    new Snooze(1n as never),
    Symbol("thrown"),
  ];
  for (const create of [...values.map((it) => () => it), overflow]) assert.ok(await recorded(t, create));
  assert.match(await recorded(t, () => Object.assign(root(), { toString: fail })), /^the root\n {2}at root/);
});
