// Calls the JSON APIs of the member that served the console.

const TOKEN = "conclave-token";
const TIMEOUT_MS = 8000;

export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status The HTTP status; 0 if there was no response.
   * @param {{may_have_applied?: boolean}} details
   */
  constructor(message, status, details = {}) {
    super(message);
    this.status = status;
    this.mayHaveApplied = details.may_have_applied ?? (status === 0 || status >= 500);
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
 * Calls the etcd API.
 * @template {keyof EtcdResponses} M
 * @param {M} method
 * @param {object} [request]
 * @returns {Promise<EtcdResponses[M]>}
 */
export const etcd = (method, request = {}) => post(`../v3/${method}`, request);

/** @type {<Response>(url: string, request: unknown) => Promise<Response>} */
const post = async (url, request) => {
  const token = sessionStorage.getItem(TOKEN);
  const { status, text } = await exchange(url, {
    method: "POST",
    headers: { "Content-Type": "application/json", ...(token && { Authorization: token }) },
    body: JSON.stringify(request),
  });
  let body;
  try {
    body = JSON.parse(text);
  } catch {
    throw new ApiError(`HTTP ${status}: ${text.slice(0, 200)}`, status);
  }
  if (status !== 200) {
    throw new ApiError(String(body.message).replace(/^etcdserver: /, ""), status, body);
  }
  return body;
};

/** @type {(url: string, init?: RequestInit) => Promise<{status: number, text: string}>} */
const exchange = async (url, init) => {
  try {
    const response = await fetch(url, { ...init, signal: AbortSignal.timeout(TIMEOUT_MS) });
    return { status: response.status, text: await response.text() };
  } catch {
    throw new ApiError("the member does not respond", 0);
  }
};

/** Whether the member has a leader. Unlike its status, this needs no login. */
export async function hasLeader() {
  return !(await exchange("../health")).text.includes("NO LEADER");
}

/** The token is kept for this tab only. @type {(name: string, password: string) => Promise<void>} */
export const logIn = async (name, password) => {
  logOut();
  sessionStorage.setItem(TOKEN, (await etcd("auth/authenticate", { name, password })).token);
};

export const logOut = () => sessionStorage.removeItem(TOKEN);

export const isLoggedIn = () => sessionStorage.getItem(TOKEN) !== null;

/** A sentence about any error. @type {(error: unknown) => string} */
export const messageOf = (error) => {
  const message = error instanceof Error ? error.message : String(error);
  return `${message.charAt(0).toUpperCase()}${message.slice(1).replace(/\.?$/, ".")}`;
};
