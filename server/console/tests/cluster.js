// Real servers on free ports. The program is CONCLAVE_BINARY, or else the debug build.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

export const BINARY = process.env.CONCLAVE_BINARY ?? join(import.meta.dirname, "../../../target/debug/conclave");

export const base64 = (data) => Buffer.from(data).toString("base64");

const flagsOf = (settings) => Object.entries(settings).map(([flag, value]) => `--${flag}=${value}`);

/** Below the range from which outgoing connections take theirs, so that it stays free during a restart. */
export async function freePort() {
  for (;;) {
    const server = createServer().listen(10_000 + Math.floor(Math.random() * 10_000), "127.0.0.1");
    const port = await once(server, "listening").then(
      () => server.address().port,
      () => undefined,
    );
    await new Promise((closed) => server.close(closed));
    if (port) return port;
  }
}

export class Cluster {
  members = [];
  /** For this object's own calls. */
  token = "";
  #requests = 0;

  static async start(size = 1, flags = []) {
    const cluster = new Cluster();
    cluster.directory = mkdtempSync(join(tmpdir(), "conclave-console-"));
    cluster.flags = flags;
    for (let n = 0; n < size; n++) {
      const [url, peer] = [await freePort(), await freePort()].map((port) => `http://127.0.0.1:${port}`);
      cluster.members.push({ name: `node${n}`, url, peer });
    }
    for (let n = 0; n < size; n++) cluster.spawn(n);
    await cluster.ready();
    return cluster;
  }

  /** For calls to members that are already running at `HOST:PORT,...`. */
  static at(endpoints) {
    const cluster = new Cluster();
    cluster.members = endpoints.split(",").map((endpoint) => ({ url: `http://${endpoint}` }));
    return cluster;
  }

  get url() {
    return this.members[0].url;
  }

  /** The flags that identify a member, for both `serve` and `snapshot restore`. */
  #identity(n) {
    const { name, peer } = this.members[n];
    return flagsOf({
      name,
      "data-dir": join(this.directory, name),
      "initial-advertise-peer-urls": peer,
      "initial-cluster": this.members.map((it) => `${it.name}=${it.peer}`).join(),
    });
  }

  /** `wrapper` is a command that executes its further arguments. */
  spawn(n, wrapper = []) {
    const { url, peer } = this.members[n];
    const settings = {
      "listen-client-urls": url,
      "advertise-client-urls": url,
      "listen-peer-urls": peer,
      "bcrypt-cost": 4,
      "log-level": "error,conclave::audit=off",
    };
    const flags = [...this.#identity(n), ...flagsOf(settings)];
    // It stops with this process, however that ends.
    const [program, ...args] = [...wrapper, BINARY, "serve", "--stop-on-stdin-eof", ...flags, ...this.flags];
    this.members[n].process = spawn(program, args, { stdio: ["pipe", "ignore", "inherit"], env: {} });
  }

  /** Restarts a member on a file system of its own, and returns a path to that. It needs user namespaces. */
  async moveToDisk(n, bytes) {
    await this.kill(n);
    // The mount hides the old files, except in the working directory.
    const script = `cd "$0" && mount -t tmpfs -o size=${bytes},mode=700 disk "$0" && cp -R ./* "$0" && exec "$@"`;
    const directory = join(this.directory, this.members[n].name);
    this.spawn(n, ["unshare", "--map-root-user", "--mount", "sh", "-c", script, directory]);
    await this.ready();
    return `/proc/${this.members[n].process.pid}/root${directory}`;
  }

  async kill(n) {
    const { process } = this.members[n];
    if (process.exitCode !== null || process.signalCode !== null) return;
    process.kill("SIGKILL");
    await once(process, "exit");
  }

  async ready() {
    const deadline = Date.now() + 60_000;
    for (const { url } of this.members) {
      while (
        !(await fetch(`${url}/readyz`).then(
          (it) => it.ok,
          () => false,
        ))
      ) {
        if (Date.now() > deadline) throw new Error(`${url} did not become ready`);
        await sleep(50);
      }
    }
  }

  async stop() {
    await Promise.all(this.members.map((_, n) => this.kill(n)));
    rmSync(this.directory, { recursive: true });
  }

  #snapshot(command, flags) {
    const args = ["snapshot", command, join(this.directory, "backup.db"), `--endpoints=${this.url}`, ...flags];
    return promisify(execFile)(BINARY, args, { env: {}, timeout: 60_000 });
  }

  backUp() {
    return this.#snapshot("save", []);
  }

  /** Replaces the data of all members with the backup. */
  async restore() {
    await Promise.all(this.members.map((_, n) => this.kill(n)));
    for (const [n, { name }] of this.members.entries()) {
      rmSync(join(this.directory, name), { recursive: true });
      await this.#snapshot("restore", this.#identity(n));
      this.spawn(n);
    }
    await this.ready();
  }

  /** The first member's clock, in Unix milliseconds. */
  async time() {
    return Number((await this.call("v1/history/list", { limit: 1 })).now_ms);
  }

  /** Calls a JSON API, such as `v1/lock/list`. */
  async call(path, request = {}) {
    const headers = this.token ? { Authorization: this.token } : {};
    const response = await fetch(`${this.url}/${path}`, { method: "POST", headers, body: JSON.stringify(request) });
    const body = await response.json();
    if (!response.ok) throw new Error(`${path}: ${body.message}`);
    return body;
  }

  async session(name, more) {
    return (await this.call("v1/session/open", { name, ttl_ms: 3_600_000, ...more })).session_id;
  }

  async lock(name, session_id, more) {
    return (await this.call("v1/lock/acquire", { name, session_id, ...more })).token;
  }

  /** Returns once the session waits. */
  async waitFor(name, session_id, method = "lock/acquire") {
    const waiters = async () => (await this.call("v1/lock/list", { name })).locks[0].waiters_total;
    const before = await waiters();
    this.call(`v1/${method}`, { name, session_id }).catch(() => {});
    while ((await waiters()) === before) await sleep(10);
  }

  /** Campaigns from a new session, with the request ID that a transfer needs. Returns it once it leads or waits. */
  async campaign(name, label, value, more) {
    const session_id = await this.session(label);
    const number = { request: ++this.#requests };
    this.call("v1/election/campaign", { name, session_id, value: base64(value), number, ...more }).catch(() => {});
    while (!(await this.election(name))?.candidates.some((it) => it.session_id === session_id)) await sleep(10);
    return session_id;
  }

  async election(name) {
    return (await this.call("v1/election/list", { name })).elections[0];
  }

  async resign(name) {
    const { session_id, term } = (await this.election(name)).leader;
    await this.call("v1/election/resign", { name, session_id, term });
  }

  /** Joins slots from a new session, and returns it. */
  async join(name, count, label, value) {
    const session_id = await this.session(label);
    await this.call("v1/slots/join", { name, count, session_id, value: base64(value) });
    return session_id;
  }

  put(key, value, more) {
    return this.call("v3/kv/put", { key: base64(key), value: base64(value), ...more });
  }

  async get(key) {
    const found = (await this.call("v3/kv/range", { key: base64(key) })).kvs?.[0];
    return found && Buffer.from(found.value ?? "", "base64");
  }

  async putJob(queue, body, more) {
    return (await this.call("v1/queue/put", { jobs: [{ queue, body: base64(body), ...more }] })).numbers[0];
  }

  async claim(queue, session_id) {
    const [{ number, token }] = (await this.call("v1/queue/take", { queue, session_id, timeout_ms: 3_600_000 })).jobs;
    return { number, token };
  }

  setProgress(claim, value) {
    return this.call("v1/queue/finish", { progress: [{ claim, value }] });
  }

  /** Claims up to 1,000 jobs, and fails each with what `report` returns for its position. */
  async failJobs(queue, report) {
    const { jobs } = await this.call("v1/queue/take", { queue, max: 1000, timeout_ms: 3_600_000 });
    const nacks = jobs.map(({ number, token }, at) => ({ claim: { number, token }, ...report(at) }));
    await this.call("v1/queue/finish", { nacks });
  }

  async queue(queue) {
    return (await this.call("v1/queue/list", { queue, with_idle: true })).queues[0];
  }

  /** Adds a user with a role of the same name. `prefixes` lists key prefixes by the kind of access. */
  async addUser(name, prefixes) {
    await this.call("v3/auth/user/add", { name, password: name });
    await this.call("v3/auth/role/add", { name });
    await this.call("v3/auth/user/grant", { user: name, role: name });
    for (const [permType, all] of Object.entries(prefixes)) {
      for (const prefix of all) await this.grant(name, permType, prefix);
    }
  }

  /** Makes this object's calls as another user. */
  async logIn(name) {
    this.token = (await this.call("v3/auth/authenticate", { name, password: name })).token;
  }

  grant(name, permType, prefix) {
    const end = prefix.replace(/.$/, (last) => String.fromCharCode(last.charCodeAt(0) + 1));
    return this.call("v3/auth/role/grant", { name, perm: { permType, key: base64(prefix), range_end: base64(end) } });
  }

  /** The password of every user is its name. */
  async enableAuth() {
    await this.call("v3/auth/user/add", { name: "root", password: "root" });
    await this.call("v3/auth/user/grant", { user: "root", role: "root" });
    await this.call("v3/auth/enable");
    await this.logIn("root");
  }
}
