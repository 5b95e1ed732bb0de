// Type-checks the guides' examples, and runs those of each guide in order on a new server.
// .ci/typescript copies docs/guides next to this file.

import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { test } from "node:test";
import { Cluster } from "conclave-client/testing";
import { AS_TEST, BINARY, eventually, Program } from "./harness.js";

const DIRECTORY = join(import.meta.dirname, "guides");
const FLAGS = "--strict --skipLibCheck --target es2022 --lib es2023 --types node --module nodenext".split(" ");
// What the examples take for granted. They are globals, so that an example can declare its own.
const GIVEN = `
import { type Client, connect } from "conclave-client";
declare global {
  var client: Client;
  var deploy: (token: unknown) => Promise<void>;
  var send: (text: unknown) => Promise<void>;
}
globalThis.client = connect();
globalThis.deploy = async (token) => console.log("deploying with token", token);
globalThis.send = async (text) => console.log(\`sending \${text}\`);
`;

/** A code block, and the name of its module, such as `shared-locks-2`. */
interface Example {
  name: string;
  code: string;
}

function examplesOf(page: string): Example[] {
  const blocks = readFileSync(join(DIRECTORY, page), "utf8").matchAll(/^```ts\n(.*?)^```/gms);
  return [...blocks].map(([, code], index) => ({ name: `${basename(page, ".md")}-${index + 1}`, code }));
}

async function compile(modules: Example[]): Promise<void> {
  for (const { name, code } of modules) writeFileSync(join(DIRECTORY, `${name}.mts`), code);
  const tsc = new Program("tsc", [...FLAGS, ...modules.map(({ name }) => `guides/${name}.mts`)], {});
  assert.equal(await tsc.exited, 0, tsc.output);
}

/** An example that mentions SIGTERM gets it once it has printed something. */
async function run({ name, code }: Example, cluster: Cluster): Promise<void> {
  const args = ["--import=./guides/given.mjs", `guides/${name}.mjs`];
  const program = new Program(process.execPath, args, { ...cluster.environment, ...AS_TEST });
  let errors = "";
  program.child.stderr?.on("data", (chunk) => {
    errors += chunk;
  });
  try {
    if (code.includes("SIGTERM")) {
      await eventually(`output of ${name}`, () => program.output);
      program.child.kill("SIGTERM");
    }
    await program.succeeded();
    // A handler's error is only logged.
    assert.equal(errors, "");
  } finally {
    program.child.kill("SIGKILL");
  }
}

test("the guides' examples compile and run", async (t) => {
  const pages = readdirSync(DIRECTORY).filter((it) => it.endsWith(".md"));
  const guides = pages.map(examplesOf).filter((it) => it.length > 0);
  assert.notEqual(guides.length, 0);
  await compile([{ name: "given", code: GIVEN }, ...guides.flat()]);
  for (const examples of guides) {
    await using cluster = await Cluster.start({ binary: BINARY });
    for (const example of examples) await t.test(example.name, () => run(example, cluster));
  }
});
