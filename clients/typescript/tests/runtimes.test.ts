// Runs the programs of tests/project.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { type TestContext, test } from "node:test";
import * as conclave from "conclave-client";
import { BINARY, Cluster, LONG, Program } from "./harness.js";

const cluster = await Cluster.start();
const required: typeof conclave = createRequire(import.meta.url)("conclave-client");
const JEST = ["node_modules/jest/bin/jest.js", "--runInBand", "--no-cache", "--transform={}", `--testTimeout=${LONG}`];
// Node.js 20 can require an ES module since 20.19.
const OLDEST = process.allowedNodeEnvironmentFlags.has("--no-experimental-require-module")
  ? ["--no-experimental-require-module"]
  : [];

/** Returns the output of a program that has succeeded. */
async function run(t: TestContext, command: string, ...args: string[]): Promise<string> {
  const program = new Program(command, args, { ...cluster.env, BINARY });
  t.after(() => program.child.kill("SIGKILL"));
  assert.equal(await program.exited, 0, program.output);
  return program.output;
}

const node = (t: TestContext, ...args: string[]): Promise<string> => run(t, process.execPath, ...args);

test("Jest runs it as CommonJS, and finds no open handle", async (t) => {
  const output = await node(t, ...JEST, "--detectOpenHandles", "--testRegex=jest.spec.cjs");
  assert.doesNotMatch(output, /open handle|did not exit/);
});

test("Jest runs it as an ES module", async (t) => {
  await node(t, "--experimental-vm-modules", ...JEST, "--testRegex=jest.spec.mjs");
});

for (const library of ["node", "sinon"]) {
  for (const loader of ["require", "import"]) {
    test(`the fake timers of ${library} leave it alone, if it is loaded with ${loader}`, async (t) => {
      const output = await node(t, ...OLDEST, "faked.cjs", library, loader);
      assert.match(output, /passed/);
      assert.doesNotMatch(output, /FakeTimers/);
    });
  }
}

for (const module of ["commonjs", "node16"]) {
  test(`tsc compiles a CommonJS project with the module setting ${module}`, async (t) => {
    const flags = `--strict --skipLibCheck --target es2022 --lib es2022 --types node --module ${module}`;
    await run(t, "tsc", ...flags.split(" "), "commonjs/typed.ts");
    assert.match(await node(t, ...OLDEST, "commonjs/typed.js"), /passed/);
  });
}

test("a task with a Zod schema is enqueued with its input type, and handled with its output type", async (t) => {
  const flags = "--strict --skipLibCheck --target es2022 --lib es2022 --types node --module node16";
  await run(t, "tsc", ...flags.split(" "), "schemas.ts");
  assert.match(await node(t, "schemas.js"), /passed/);
});

for (const [format, file] of Object.entries({ esm: "bundle.mjs", cjs: "bundle.cjs" })) {
  test(`it works in a minified bundle of the format ${format}`, async (t) => {
    const flags = ["--bundle", "--minify", "--platform=node", "--external:./scenario.cjs", `--format=${format}`];
    await run(t, "esbuild", "bundled.js", ...flags, `--outfile=${file}`);
    assert.match(await node(t, file), /passed/);
  });
}

test("the ES module and CommonJS recognize each other's errors, and share the trace context", async (t) => {
  assert.notEqual(required.connect, conclave.connect);
  const queue = cluster.connect(t).queue("both");
  await using _worker = queue.work(() => Promise.reject(new required.Permanent("no")));
  const traceparent = "00-7d3a91c05be2486f9a10c4e8d2f6b357-52c8e1a09f3d47b6-01";
  const number = await required.withTraceContext({ traceparent }, () => queue.put(""));
  await assert.rejects(queue.result(number), required.JobFailed);
  assert.deepEqual((await queue.find().next()).value?.headers, { traceparent });

  class Own extends conclave.LockLost {}
  const [own, lost] = [new Own(""), new required.LockLost("")];
  assert.deepEqual([own instanceof Own, own instanceof required.ConclaveError, own.name], [true, true, "Own"]);
  assert.deepEqual([lost instanceof Own, lost instanceof conclave.ClaimLost], [false, false]);
});
