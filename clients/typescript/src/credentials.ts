import { readFileSync } from "node:fs";
import { createSecureContext, type SecureContext } from "node:tls";
import { now } from "./clock.js";
import { describe, hasReason, invalid } from "./errors.js";
import type { Settings } from "./settings.js";

/** A value from files. While they are missing or half replaced, the last good one remains. */
class Reloading<T> {
  #value: T;
  #read = now();

  constructor(private readonly load: () => T) {
    try {
      this.#value = load();
    } catch (error) {
      throw invalid(`cannot load the credentials: ${describe(error)}`);
    }
  }

  get(maxAgeMs = 1000): T {
    if (now() - this.#read < maxAgeMs) return this.#value;
    this.#read = now();
    try {
      this.#value = this.load();
    } catch {
      // The next use tries again.
    }
    return this.#value;
  }
}

/** The certificates and the token with which a client proves who it is. */
export class Credentials {
  /** The token of the last login; undefined if one is needed. */
  login: string | undefined;
  readonly #tls?: Reloading<SecureContext>;
  readonly #file?: Reloading<string>;
  /** For each server, the logins in progress and when they began. */
  readonly #logins = new Map<number, Map<Promise<string>, number>>();
  /** The calls that wait for a login, with their servers. */
  readonly #waiters = new Map<(login: Promise<string>) => void, number>();

  constructor(
    private readonly settings: Settings,
    private readonly authenticate: (server: number, body: object) => Promise<{ token: string }>,
  ) {
    const { urls, cacert, cert, key, tokenFile } = settings;
    const read = (file: string): Buffer | undefined => (file ? readFileSync(file) : undefined);
    if (urls.some((it) => it.startsWith("https:"))) {
      this.#tls = new Reloading(() =>
        createSecureContext({ ca: read(cacert), cert: read(cert), key: read(key || cert) }),
      );
    }
    if (tokenFile) this.#file = new Reloading(() => readToken(tokenFile));
  }

  tls(): SecureContext | undefined {
    return this.#tls?.get();
  }

  /** The token to send, which may be empty; undefined if `logIn` is needed first. */
  token(): string | undefined {
    return this.#file?.get() ?? (this.#hasPassword ? this.login : this.settings.token);
  }

  /** Concurrent calls share a login, which outlives them so that a slow one can succeed. */
  logIn(server: number): Promise<string> {
    const logins = this.#logins.get(server) ?? new Map<Promise<string>, number>();
    this.#logins.set(server, logins);
    // A late one may have reached a hung member, and the same address can lead to another.
    const late = Math.min(Math.max(this.settings.ttlMs / 6, 500), 2000);
    if ([...logins.values()].every((began) => now() - began > late)) {
      const login: Promise<string> = this.#logIn(server).finally(() => logins.delete(login));
      logins.set(login, now());
      login.then(
        () => this.#wake(login),
        (error) => this.#wake(login, hasReason(error, "LOGIN_FAILED") ? undefined : server),
      );
    }
    return new Promise((resolve) => this.#waiters.set(resolve, server));
  }

  /** Returns whether the next request can have another token. */
  replace(rejected: string): boolean {
    if (this.#file) return this.#file.get(0) !== rejected;
    if (this.login === rejected) this.login = undefined;
    return this.#hasPassword;
  }

  get #hasPassword(): boolean {
    return this.settings.user !== "" && this.settings.token === "";
  }

  /** A token or a wrong password is the same for all members; other failures concern `only` one. */
  #wake(login: Promise<string>, only?: number): void {
    for (const [resolve, server] of this.#waiters) {
      if (only !== undefined && only !== server) continue;
      this.#waiters.delete(resolve);
      resolve(login);
    }
  }

  async #logIn(server: number): Promise<string> {
    try {
      const { user, password } = this.settings;
      this.login = (await this.authenticate(server, { name: user, password })).token;
    } catch (error) {
      if (!hasReason(error, "LOGIN_DISABLED")) throw error;
      this.login = "";
    }
    return this.login;
  }
}

function readToken(file: string): string {
  const token = readFileSync(file, "utf8").trim();
  if (!/^[!-~]+$/.test(token)) throw new Error(`${file} must contain one token`);
  return token;
}
