import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { type Client, type ConnectOptions, connect } from "conclave-client";
import * as testing from "conclave-client/testing";

export const BINARY = process.env.CONCLAVE_BINARY ?? "conclave";
/** Long enough for a loaded machine. */
export const TIMEOUT = 60_000;
/** Outlasts a test, so that no expiry can hide a leaked lock or job. */
export const LONG = 600_000;
for (const name of Object.keys(process.env)) if (name.startsWith("CONCLAVE_")) delete process.env[name];
/** The variables for a program that is itself a test with a cluster. */
export const AS_TEST = { CONCLAVE_BINARY: BINARY, NODE_TEST_CONTEXT: "" };

export async function eventually<T>(what: string, probe: () => T | Promise<T>): Promise<NonNullable<T>> {
  for (const end = performance.now() + TIMEOUT; performance.now() < end; await sleep(20)) {
    const value = await probe();
    if (value) return value;
  }
  assert.fail(`timed out waiting for ${what}`);
}

export async function aborted(signal: AbortSignal): Promise<void> {
  await eventually("an aborted signal", () => signal.aborted);
}

let nextPort = randomInt(13_000, 19_000);

/** Two free local addresses, below the range from which outgoing connections take their ports. */
async function freeAddresses(): Promise<string[]> {
  const addresses: string[] = [];
  while (addresses.length < 2) {
    const port = nextPort++;
    const server = createServer().listen(port, "127.0.0.1");
    if (await once(server, "listening").catch(() => false)) {
      await once(server.close(), "close");
      addresses.push(`127.0.0.1:${port}`);
    }
  }
  return addresses;
}

/** A child process and its output. */
export class Program {
  output = "";
  readonly child: ChildProcess;
  readonly exited: Promise<number | null>;

  constructor(command: string, args: string[], env: Record<string, string>) {
    this.child = spawn(command, args, { env: { ...process.env, ...env }, cwd: import.meta.dirname, timeout: LONG });
    this.exited = once(this.child, "close").then(([code]) => code);
    for (const stream of [this.child.stdout, this.child.stderr]) {
      stream?.on("data", (chunk) => {
        this.output += chunk;
      });
    }
  }

  async printed(text: string): Promise<void> {
    await eventually(text, () => this.output.includes(text)).catch(() => assert.fail(`no ${text} in: ${this.output}`));
  }

  async succeeded(): Promise<void> {
    await eventually("the exit", () => this.child.exitCode !== null);
    assert.equal(await this.exited, 0, this.output);
  }
}

/** A real server, for the tests of one file. It also ends if this process is killed. */
export class Cluster {
  private constructor(readonly env: Record<string, string>) {}

  static async start(options: testing.ClusterOptions = {}): Promise<Cluster> {
    const cluster = await testing.Cluster.start({ binary: BINARY, ...options });
    after(() => cluster.close());
    return new Cluster(cluster.environment);
  }

  /** The members of one cluster, each with flags of its own. They end with the test. */
  static async serve(t: TestContext, names: string[], flagsOf: (name: string) => string[]): Promise<Cluster[]> {
    const addresses = await Promise.all(names.map(freeAddresses));
    const members = names.map((name, index) => `${name}=http://${addresses[index][1]}`).join();
    return names.map((name, index) => {
      const [directory, [client, peer]] = [mkdtempSync(join(tmpdir(), "conclave-test-")), addresses[index]];
      const urls = [`--listen-client-urls=http://${client}`, `--listen-peer-urls=http://${peer}`];
      const flags = [`--name=${name}`, `--members=${members}`, `--data-dir=${directory}`, ...flagsOf(name)];
      const server = new Program(BINARY, ["serve", ...urls, ...flags], {});
      t.after(async () => {
        server.child.kill("SIGKILL");
        await server.exited;
        rmSync(directory, { recursive: true });
      });
      return new Cluster({ CONCLAVE_ENDPOINTS: client });
    });
  }

  get endpoint(): string {
    return this.env.CONCLAVE_ENDPOINTS;
  }

  /** A client that is closed with the test. `log` has its warnings. */
  connect(t: TestContext, options: ConnectOptions = {}): Client & { log: string[] } {
    const log: string[] = [];
    const logger = { warn: (message: string) => log.push(message) };
    const client = connect({ endpoints: this.endpoint, ttlMs: LONG, timeoutMs: TIMEOUT, logger, ...options });
    t.after(() => client.close());
    return Object.assign(client, { log });
  }

  async cli(...args: string[]): Promise<string> {
    return (await promisify(execFile)(BINARY, args, { env: { ...process.env, ...this.env }, timeout: TIMEOUT })).stdout;
  }

  async post<T>(path: string, body: object, token = ""): Promise<T> {
    const url = `http://${this.endpoint.replace("http://", "")}${path}`;
    const response = await fetch(url, {
      method: "POST",
      headers: token ? { authorization: token } : {},
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(TIMEOUT),
    });
    assert.equal(response.status, 200);
    return (await response.json()) as T;
  }

  /** How many calls of a method, such as `Oracle/Get`, the server has counted. */
  async requests(method: string): Promise<number> {
    const url = `http://${this.endpoint.replace("http://", "")}/metrics`;
    const metrics = await (await fetch(url, { signal: AbortSignal.timeout(TIMEOUT) })).text();
    const lines = metrics.split("\n").filter((it) => it.startsWith(`conclave_requests_total{method="${method}"`));
    return lines.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
  }

  /** Runs a module in a process of its own, which ends with the test. */
  node(t: TestContext, source: string, env: Record<string, string> = {}): Program {
    const program = new Program(process.execPath, ["--input-type=module", "--eval", source], { ...this.env, ...env });
    t.after(() => program.child.kill("SIGKILL"));
    return program;
  }

  /** Waits until a lock or election has this many holders and waiters. */
  async contenders(name: string, count: number): Promise<void> {
    const [key, range_end] = [btoa(`${name}/`), btoa(`${name}0`)];
    const read = (): Promise<{ count?: string }> => this.post("/v3/kv/range", { key, range_end, count_only: true });
    await eventually(`${count} contenders for ${name}`, async () => Number((await read()).count ?? 0) === count);
  }

  /** Waits until a queue has these numbers, such as `ready` or `claimed`. */
  async jobs(queue: string, expected: Record<string, number>): Promise<void> {
    await eventually(`${JSON.stringify(expected)} in ${queue}`, async () => {
      const { queues } = await this.post<{ queues: Record<string, string>[] }>("/v1/queue/list", { queue });
      return Object.entries(expected).every(([name, count]) => Number(queues[0]?.[name] ?? 0) === count);
    });
  }

  async revoke(name: string): Promise<void> {
    const { sessions } = await this.post<{ sessions: Record<string, string>[] }>("/v1/session/list", {});
    await this.post("/v3/lease/revoke", { ID: sessions.find((it) => it.name === name)?.session_id });
  }

  async force(name: string): Promise<void> {
    await this.post("/v1/lock/force_release", { name, reason: "stuck" });
  }
}
