import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { Cluster } from "conclave-client/testing";
import { BINARY, eventually, Program, TIMEOUT } from "./harness.js";

test("a test cluster has several members and TLS, and closes its clients", async () => {
  await using cluster = await Cluster.start({ binary: BINARY, nodes: 3, tls: true });
  assert.equal(cluster.endpoints.filter((it) => it.startsWith("https://")).length, 3);
  const client = cluster.connect({ timeoutMs: TIMEOUT });
  assert.ok(await client.timestamp());
  await Promise.all([cluster.close(), cluster.close()]);
  await assert.rejects(client.timestamp(), { reason: "CLIENT_CLOSED" });
});

test("a missing binary is named", async () => {
  await assert.rejects(Cluster.start({ binary: "./absent" }), /absent.*CONCLAVE_BINARY/);
});

for (const end of ["", 'process.kill(process.pid, "SIGKILL")']) {
  test(`a test cluster ends with a process that ${end ? "is killed" : "forgets it"}`, async (t) => {
    const directory = mkdtempSync(join(tmpdir(), "conclave-test-"));
    t.after(() => rmSync(directory, { recursive: true }));
    const source = `require("conclave-client/testing").Cluster.start().then(() => {
      console.log(require("node:fs").readdirSync(process.env.TMPDIR).length); ${end} })`;
    const program = new Program(process.execPath, ["--eval", source], { CONCLAVE_BINARY: BINARY, TMPDIR: directory });
    await program.exited;
    assert.equal(program.output, "1\n");
    await eventually("the removal of its data", () => readdirSync(directory).length === 0);
  });
}
