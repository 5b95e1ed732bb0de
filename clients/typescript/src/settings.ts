import { hostname } from "node:os";
import { URL } from "node:url";
import { kindOf, rejectUnknown, requireArray, requireString } from "./arguments.js";
import { type Millis, unambiguous } from "./durations.js";
import { invalid } from "./errors.js";
import { head } from "./failure.js";

/** Receives failed jobs, lost sessions and outages. `console` is one. */
export interface Logger {
  warn(message: string, error?: unknown): void;
}

/** The defaults of endpoints and credentials come from the variables that the CLI reads. */
export interface ConnectOptions {
  /** `HOST[:PORT]` or `http(s)://HOST[:PORT]`, as a list or separated by commas. */
  endpoints?: string | readonly string[];
  /** How long locks and claims outlive this process if it dies; 30 s by default. */
  ttlMs?: Millis;
  /**
   * How long a call without a session is retried, or a limited wait may be overdue; 15 s by default.
   * A put has a session, so give it its own `timeoutMs`.
   */
  timeoutMs?: number;
  /** The session's name in listings; `HOST/PID` by default. */
  name?: string;
  /** `NAME` or `NAME:PASSWORD`. */
  user?: string;
  password?: string;
  /** A JWT, instead of a user. */
  token?: string;
  /** A file with a JWT. Like the three TLS files, it is read again when it changes. */
  tokenFile?: string;
  cacert?: string;
  cert?: string;
  key?: string;
  logger?: Logger;
}

/** Plain data, so that the renewal thread can have a copy. */
export type Settings = Required<Omit<ConnectOptions, "endpoints" | "logger" | "ttlMs">> & {
  urls: string[];
  ttlMs: number;
};

const TEXTS = ["name", "user", "password", "token", "tokenFile", "cacert", "cert", "key"] as const;
const NAME_BYTES_MAX = 256;

const variable = (name: string): string => process.env[`CONCLAVE_${name}`] ?? "";

/** Validates the options without contacting a server. */
export function resolve(options: ConnectOptions): Settings {
  if (kindOf(options) !== "Object") {
    throw invalid('connect takes an object of options, such as { endpoints: "HOST:PORT" }');
  }
  for (const it of TEXTS) requireString(it, options[it] || "");
  const login = (options.user ?? variable("USER")) || "";
  const {
    endpoints = variable("ENDPOINTS") || "127.0.0.1:2379",
    ttlMs: ttl = 30_000,
    timeoutMs = 15_000,
    name,
    user: _user,
    password = login.split(":").slice(1).join(":") || variable("PASSWORD"),
    token = options.user || options.tokenFile ? "" : variable("AUTH_JWT_TOKEN"),
    tokenFile = options.user || options.token ? "" : variable("AUTH_JWT_TOKEN_FILE"),
    cacert = variable("CACERT"),
    cert = variable("CERT"),
    key = variable("KEY"),
    logger: _logger,
    ...unknown
  } = options;
  rejectUnknown(unknown);
  // Ignoring it would give this client other locks than the CLI next to it.
  if (variable("NAMESPACE")) throw invalid("CONCLAVE_NAMESPACE is not supported; unset it and use full names");
  const ttlMs = unambiguous("ttlMs", ttl) ?? 0;
  if (!(ttlMs >= 500 && ttlMs <= 86_400_000)) {
    throw invalid(`ttlMs must be between 500 ms and 24 h, but is ${ttlMs} ms`);
  }
  if (!(timeoutMs > 0)) throw invalid("timeoutMs must be positive");
  if (token && tokenFile) throw invalid("token and tokenFile exclude each other");
  const list = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
  requireArray("the endpoints", list);
  for (const it of list) requireString("an endpoint", it);
  if (list.length === 0) throw invalid("at least one endpoint is needed");
  const urls = list.map((it) => toUrl(it.trim(), cacert || cert ? "https" : "http"));
  const plain = urls.find((it) => it.startsWith("http:"));
  if (cacert && plain) throw invalid(`cacert is set, but ${plain} would get plaintext; write https://`);
  const [user] = login.split(":");
  const times = { ttlMs: Math.ceil(ttlMs), timeoutMs: Math.ceil(timeoutMs) };
  return {
    urls,
    ...times,
    name: name || defaultName(),
    user,
    password,
    token: token || "",
    tokenFile,
    cacert,
    cert,
    key,
  };
}

function defaultName(): string {
  const pid = `/${process.pid}`;
  return head(Buffer.from(hostname()), NAME_BYTES_MAX - pid.length) + pid;
}

function toUrl(endpoint: string, scheme: string): string {
  const parts = /^(?:(https?):\/\/)?([\w.-]+|\[[\da-f:.]+\])(?::(\d+))?\/?$/i.exec(endpoint);
  const url = parts && `${parts[1]?.toLowerCase() ?? scheme}://${parts[2]}:${parts[3] ?? 2379}`;
  if (url && URL.canParse(url)) return url;
  throw invalid(`the endpoint ${JSON.stringify(endpoint)} is not HOST[:PORT] or http(s)://HOST[:PORT]`);
}
