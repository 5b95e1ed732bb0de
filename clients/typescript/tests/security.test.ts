import assert from "node:assert/strict";
import { copyFileSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Unavailable } from "conclave-client";
import { aborted, Cluster, eventually } from "./harness.js";
import { proxy } from "./http-proxy.js";

const [secure, stranger, plain, proxied] = await Promise.all([
  Cluster.start({ tls: true }),
  Cluster.start({ tls: true }),
  Cluster.start(),
  Cluster.start({ env: { CONCLAVE_BCRYPT_COST: "4" } }),
]);
const directory = mkdtempSync(join(tmpdir(), "conclave-test-"));
after(() => rmSync(directory, { recursive: true }));

test("the CLI's variables configure TLS, also for renewals", async (t) => {
  const source = `import { connect } from "conclave-client";
    await connect({ ttlMs: 8000 }).lock("a", () => new Promise((resolve) => setTimeout(resolve, 8000)));`;
  await secure.node(t, source).succeeded();
});

test("an unknown server is rejected, until the files are replaced", async (t) => {
  const files = { cacert: join(directory, "ca"), cert: join(directory, "cert"), key: join(directory, "key") };
  const install = ({ env }: Cluster): void => {
    for (const [name, file] of Object.entries(files)) copyFileSync(env[`CONCLAVE_${name.toUpperCase()}`], file);
  };
  install(stranger);
  const client = secure.connect(t, files);
  await eventually("a rejected certificate", async () => {
    const error = await client.timestamp({ signal: AbortSignal.timeout(300) }).catch((it) => it);
    assert.ok(error instanceof Unavailable);
    return /certificate/.test(error.message);
  });
  install(secure);
  assert.ok(await client.lock("b"));
});

test("a client logs in when needed and again, and reloads a token file", async (t) => {
  const client = plain.connect(t, { user: "ann:se:cret" });
  await client.timestamp();
  for (const name of ["root", "ann"]) await plain.post("/v3/auth/user/add", { name, password: "se:cret" });
  const grants = ["a", "c"].map((name) => `role grant work readwrite --lock ${name}`);
  const setup = ["user grant root root", "role add work", ...grants, "user grant ann work"];
  for (const command of [...setup, "auth enable"]) await plain.cli(...command.split(" "));
  const lock = await client.lock("a");
  await assert.rejects(client.lock("b"), { reason: "PERMISSION_DENIED" });
  await assert.rejects(plain.connect(t, { user: "ann", password: "wrong" }).timestamp(), { reason: "LOGIN_FAILED" });
  await assert.rejects(plain.connect(t).timestamp(), { reason: "LOGIN_NEEDED" });

  const tokenFile = join(directory, "token");
  const logIn = async (): Promise<void> => {
    const { token } = await plain.post<{ token: string }>("/v3/auth/authenticate", {
      name: "ann",
      password: "se:cret",
    });
    writeFileSync(tokenFile, `${token}\n`);
  };
  await logIn();
  const reloading = plain.connect(t, { tokenFile });
  const held = await reloading.lock("c");
  // This ends all logins.
  await plain.cli("auth", "disable", "--user=root:se:cret");
  await plain.cli("auth", "enable");
  await assert.rejects(reloading.timestamp(), { reason: "LOGIN_OVER" });
  const releasing = held.release();
  await Promise.race([releasing, eventually("a rejected release", () => reloading.log.length > 0)]);
  await logIn();
  await releasing;
  await plain.cli("unlock", "a", "--force", "--reason=stuck", "--user=root:se:cret");
  await aborted(lock.signal);
  assert.equal(lock.lost?.reason, "forced");
});

test("a hung login does not cost the session", async (t) => {
  const ttlMs = 16_000;
  await proxied.post("/v3/auth/user/add", { name: "root", password: "secret" });
  await proxied.cli("user", "grant", "root", "root");
  const faults: "hung"[] = [];
  const endpoints = await proxy(t, proxied.endpoint, (path) => {
    // Without the stream of events and its probes, only a renewal can find that it needs a login.
    if (/watch|check/.test(path)) return "unrouted";
    return path.endsWith("/authenticate") ? faults.shift() : undefined;
  });
  const lock = await proxied.connect(t, { endpoints, user: "root:secret", ttlMs }).lock("a");
  faults.push("hung");
  await proxied.cli("auth", "enable");
  await sleep(ttlMs);
  assert.deepEqual([faults, lock.lost], [[], undefined]);
});
