// Calls the JSON APIs of the member that served the console.

const TOKEN = "conclave-token";
const TIMEOUT_MS = 8000;

export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status The HTTP status; 0 if there was no response.
   * @param {{may_have_applied?: boolean, code?: number, reason?: string}} details
   */
  constructor(message, status, details = {}) {
    super(message);
    this.status = status;
    this.code = details.code;
    this.reason = details.reason;
    this.mayHaveApplied = details.may_have_applied ?? (status === 0 || status >= 500);
  }
}

/** A proxy in front of the member wants the user to sign in. The request did not reach the member. */
export class SignOnError extends ApiError {
  constructor() {
    super("a proxy asks you to sign in again", 0, { may_have_applied: false });
  }
}

/**
 * Calls the native API. 64-bit integers are strings, and must not become numbers if they identify
 * something.
 * @template {Method} M
 * @param {M} method
 * @param {RequestOf<M>} [request]
 * @returns {Promise<ResponseOf<M>>}
 */
export const call = (method, request) => post(`../v1/${method}`, request ?? {});

/**
 * Like `call`, for a method that waits in the member. It has no timeout, and ends with `signal`.
 * @template {Method} M
 * @param {M} method
 * @param {RequestOf<M>} request
 * @param {AbortSignal} signal
 * @returns {Promise<ResponseOf<M>>}
 */
export const callWaiting = (method, request, signal) => post(`../v1/${method}`, request, signal);

/**
 * Like `call`, for a method that responds with a stream. It fails if the member falls silent, and ends the call when
 * the caller stops reading.
 * @template {Method} M
 * @param {M} method
 * @param {RequestOf<M>} request
 * @returns {AsyncGenerator<StreamedBy<M>>}
 */
export async function* callStreaming(method, request) {
  const ended = new AbortController();
  /** @type {<T>(step: Promise<T>) => Promise<T>} */
  const inTime = (step) => {
    const timer = setTimeout(() => ended.abort(), TIMEOUT_MS);
    return step.catch(noResponse).finally(() => clearTimeout(timer));
  };
  try {
    const response = await inTime(send(`../v1/${method}`, posting(request, ended.signal)));
    if (response.status !== 200 || !response.body) throw failure(response.status, await inTime(response.text()));
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ; ) {
      const { value, done } = await inTime(reader.read());
      const lines = (rest + (value ?? "\n")).split("\n");
      rest = lines.pop() ?? "";
      for (const line of lines) if (line.trim()) yield resultOf(line);
      if (done) return;
    }
  } finally {
    ended.abort();
  }
}

/** @param {string} line Of a stream. */
const resultOf = (line) => {
  const { result, error } = parsed(line) ?? {};
  if (result) return result;
  if (error) throw new ApiError(String(error.message), 200, { code: error.code, may_have_applied: true });
  throw line.trimStart().startsWith("{") ? new ApiError("the response was cut off", 0) : proxyError(200);
};

/**
 * Calls the etcd API.
 * @template {keyof EtcdResponses} M
 * @param {M} method
 * @param {object} [request]
 * @returns {Promise<EtcdResponses[M]>}
 */
export const etcd = (method, request = {}) => post(`../v3/${method}`, request);

/** @type {<Response>(url: string, request: unknown, signal?: AbortSignal) => Promise<Response>} */
const post = async (url, request, signal) => {
  const { status, text } = await exchange(url, posting(request, signal));
  const body = status === 200 && parsed(text);
  if (!body) throw failure(status, text);
  return body;
};

/** @type {(request: unknown, signal?: AbortSignal) => RequestInit} */
const posting = (request, signal) => {
  const token = sessionStorage.getItem(TOKEN);
  return {
    method: "POST",
    // `Authorization` is left to a proxy's own login.
    headers: { "Content-Type": "application/json", ...(token && { "Grpc-Metadata-Token": token }) },
    body: JSON.stringify(request),
    signal,
  };
};

/** @type {(status: number, text: string) => ApiError} */
const failure = (status, text) => {
  const body = parsed(text);
  // A proxy may respond in JSON too, but not with a gRPC status.
  if (!(body?.code >= 1 && body.code <= 16)) return proxyError(status);
  return new ApiError(String(body.message).replace(/^etcdserver: /, ""), status, body);
};

/** @param {string} text */
const parsed = (text) => {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
};

/** For a response that is not the member's. A redirect has the status 0. @type {(status: number) => ApiError} */
const proxyError = (status) => {
  if (status < 400 || status === 401 || status === 403) return new SignOnError();
  const cause = status === 413 ? ": the request is too large" : status > 501 ? ": the member does not respond" : "";
  return new ApiError(`a proxy responded with HTTP ${status}${cause}`, status);
};

/** @type {(url: string, init?: RequestInit) => Promise<{status: number, text: string}>} */
const exchange = async (url, init) => {
  const signal = init?.signal ?? AbortSignal.timeout(TIMEOUT_MS);
  try {
    const response = await send(url, { ...init, signal });
    return { status: response.status, text: await response.text() };
  } catch {
    return noResponse();
  }
};

/**
 * Following a redirect to a sign-on page would fail just like a dead member.
 * @type {(url: string, init: RequestInit) => Promise<Response>}
 */
const send = (url, init) => fetch(url, { ...init, redirect: "manual" });

/** @type {() => never} */
const noResponse = () => {
  throw new ApiError("the member does not respond", 0);
};

/** Whether the member has a leader. Unlike its status, this needs no login. */
export async function hasLeader() {
  return !(await exchange("../health")).text.includes("NO LEADER");
}

/** The token is kept for this tab only. @type {(name: string, password: string) => Promise<void>} */
export const logIn = async (name, password) => {
  sessionStorage.setItem(TOKEN, (await etcd("auth/authenticate", { name, password })).token);
};

export const logOut = () => sessionStorage.removeItem(TOKEN);

export const isLoggedIn = () => sessionStorage.getItem(TOKEN) !== null;

/** Whether the member asks for a login. @type {(error: unknown) => boolean} */
export const needsLogin = (error) => error instanceof ApiError && error.status === 401;

/** A sentence about any error. @type {(error: unknown) => string} */
export const messageOf = (error) => {
  const message = error instanceof Error ? error.message : String(error);
  return `${message.charAt(0).toUpperCase()}${message.slice(1).replace(/\.?$/, ".")}`;
};
