/// <reference lib="esnext.disposable" preserve="true" />
// `conclave-client/testing`: a real local cluster for tests, and `drain`.

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import type { Socket } from "node:net";
import { checkOptions, rejectUnknown, requireBoolean } from "./arguments.js";
import { type Client, connect } from "./client.js";
import { invalid } from "./errors.js";
import type { ConnectOptions } from "./settings.js";
import { running } from "./test-clusters.js";
import { after } from "./timers.js";

export { type Drained, type DrainOptions, drain } from "./drain.js";

export interface ClusterOptions {
  /** The number of members, at most 5; one by default. */
  nodes?: number;
  /** Uses TLS with generated certificates, and requires a client certificate. */
  tls?: boolean;
  /** The server's program; by default `CONCLAVE_BINARY`, or else `conclave` on the `PATH`. */
  binary?: string;
  /** Variables that configure the servers. They inherit none of this process's `CONCLAVE_` and `ETCD_` variables. */
  env?: Readonly<Record<string, string>>;
}

const START_TIMEOUT = 60_000;
const STOP_TIMEOUT = 30_000;
const PORT_ATTEMPTS = 10;
// Runs once the cluster is ready. It ends with its input, so the cluster also stops if this process is killed.
const SCRIPT = "env | grep ^CONCLAVE_; echo STARTED; exec cat";

/** A running `conclave dev`. It does not keep the process alive, and stops and removes its data when that ends. */
export class Cluster implements AsyncDisposable {
  readonly endpoints: readonly string[];
  /** The variables with which other processes reach it. */
  readonly environment: Readonly<Record<string, string>>;
  /** The options with which `connect` reaches it, whatever this process's variables say. */
  readonly options: Readonly<ConnectOptions>;
  readonly #dev: Dev;
  readonly #clients: Client[] = [];

  private constructor(dev: Dev) {
    const variables = [...dev.output.matchAll(/^(CONCLAVE_\w+)=(.*)$/gm)];
    this.#dev = dev;
    this.environment = Object.fromEntries(variables.map((it) => it.slice(1)));
    this.endpoints = this.environment.CONCLAVE_ENDPOINTS.split(",");
    const { CONCLAVE_CACERT: cacert = "", CONCLAVE_CERT: cert = "", CONCLAVE_KEY: key = "" } = this.environment;
    this.options = { endpoints: this.endpoints, cacert, cert, key, user: "", token: "", tokenFile: "" };
    running.add(this.endpoints);
  }

  /** Starts a cluster on free ports, and resolves once it serves requests. */
  static async start(options: ClusterOptions = {}): Promise<Cluster> {
    const { nodes = 1, tls, binary = process.env.CONCLAVE_BINARY || "conclave", env, ...more } = checkOptions(options);
    rejectUnknown(more);
    requireBoolean("tls", tls ?? false);
    if (![1, 2, 3, 4, 5].includes(nodes)) throw invalid("a cluster has 1 to 5 nodes");
    for (let attempts = 1; ; attempts++) {
      // The other ports derive from the first, so the system cannot choose them.
      const port = randomInt(3000, nodes > 3 ? 5500 : 12_000);
      const dev = new Dev(binary, [`--nodes=${nodes}`, `--port=${port}`, ...(tls ? ["--tls"] : [])], env);
      if (await dev.started()) return new Cluster(dev);
      if (attempts === PORT_ATTEMPTS || !dev.output.includes("in use")) {
        throw new Error(`conclave dev did not start: ${dev.output}`);
      }
    }
  }

  /** A new client, which is closed with the cluster. */
  connect(options: ConnectOptions = {}): Client {
    const client = connect({ ...this.options, ...checkOptions(options) });
    this.#clients.push(client);
    return client;
  }

  /** Closes its clients, stops the servers and removes their data. */
  async close(): Promise<void> {
    running.delete(this.endpoints);
    await Promise.all(this.#clients.map((it) => it.close()));
    await this.#dev.stop();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

/** The process of `conclave dev`. */
class Dev {
  output = "";
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #exited: Promise<unknown>;

  constructor(binary: string, flags: string[], env: ClusterOptions["env"]) {
    const inherited = Object.entries(process.env).filter(([name]) => !/^(CONCLAVE|ETCD)_/.test(name));
    const args = ["dev", ...flags, "--", "sh", "-c", SCRIPT];
    this.#child = spawn(binary, args, { env: { ...Object.fromEntries(inherited), ...env } });
    this.#exited = new Promise((resolve) => this.#child.on("close", resolve));
    this.#child.on("error", (error) => {
      this.output += `${error.message}; put conclave on the PATH, or its path in CONCLAVE_BINARY`;
    });
    for (const stream of [this.#child.stdout, this.#child.stderr]) {
      stream.setEncoding("utf8").on("data", (chunk) => {
        this.output += chunk;
      });
    }
  }

  /** If it has not started, it has exited. */
  async started(): Promise<boolean> {
    const cancel = after(START_TIMEOUT, () => this.#child.kill());
    const isReady = await new Promise<boolean>((resolve) => {
      this.#child.stdout.on("data", () => /^STARTED$/m.test(this.output) && resolve(true));
      void this.#exited.then(() => resolve(false));
    });
    cancel();
    if (isReady) for (const it of this.#handles()) it.unref();
    return isReady;
  }

  async stop(): Promise<void> {
    const cancel = after(STOP_TIMEOUT, () => this.#child.kill("SIGKILL"));
    for (const it of this.#handles()) it.ref();
    this.#child.stdin.destroy();
    await this.#exited;
    cancel();
  }

  #handles(): Pick<ChildProcessWithoutNullStreams, "ref" | "unref">[] {
    const { stdin, stdout, stderr } = this.#child;
    return [this.#child, ...([stdin, stdout, stderr] as Socket[]).filter((it) => !it.destroyed)];
  }
}
