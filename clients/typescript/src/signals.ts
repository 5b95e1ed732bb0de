// Cancellation.

import { kindOf } from "./arguments.js";
import { after } from "./timers.js";

type Signal = AbortSignal | undefined;
// One listener per signal: thousands of calls may share one, and Node.js warns at eleven.
const callbacks = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls `callback` once the signal is aborted, which may be now. Returns a function that unsubscribes. */
export function onAbort(signal: Signal, callback: () => void): () => void {
  if (signal?.aborted) callback();
  if (!signal || signal.aborted) return () => {};
  const waiting = callbacks.get(signal) ?? new Set();
  if (!callbacks.has(signal)) {
    callbacks.set(signal, waiting);
    signal.addEventListener("abort", () => {
      for (const it of waiting) it();
    });
  }
  waiting.add(callback);
  return () => waiting.delete(callback);
}

/**
 * Runs `work` with a signal that follows `parents`, and that times out after `ms`.
 * `AbortSignal.any` would leak memory for each call while a parent lives.
 */
export async function scoped<T>(parents: Signal[], ms: number, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
  const scope = new AbortController();
  const cleanups = parents.map((parent) => onAbort(parent, () => scope.abort(parent?.reason)));
  cleanups.push(after(ms, () => scope.abort(new DOMException("no response", "TimeoutError"))));
  try {
    scope.signal.throwIfAborted();
    return await work(scope.signal);
  } finally {
    for (const cleanup of cleanups) cleanup();
  }
}

export function isTimeout(error: unknown): boolean {
  return kindOf(error) === "DOMException" && (error as DOMException).name === "TimeoutError";
}

/** Stops waiting for `work` when the signal is aborted. The work itself continues. */
export function abortable<T>(work: Promise<T>, signal: Signal): Promise<T> {
  if (!signal) return work;
  return new Promise((resolve, reject) => {
    const unsubscribe = onAbort(signal, () => reject(signal.reason));
    work.then(resolve, reject).finally(unsubscribe);
  });
}

/** Whether `work` settles, in either way, within `ms`. */
export function settles(work: Promise<unknown>, ms: number): Promise<boolean> {
  return new Promise((resolve) => {
    const cancel = after(ms, () => resolve(false));
    const settled = (): void => resolve(true);
    work.then(settled, settled).finally(cancel);
  });
}

/** Ends early, and without an error, when the signal is aborted. */
export async function pause(ms: number, signal?: AbortSignal): Promise<void> {
  let cleanups: (() => void)[] = [];
  await new Promise<void>((resolve) => {
    cleanups = [after(ms, resolve), onAbort(signal, resolve)];
  });
  for (const cleanup of cleanups) cleanup();
}

/** The randomized pause before a retry, at most half a second. */
export function backoff(failures: number, signal?: AbortSignal): Promise<void> {
  return pause(Math.min(10 * 2 ** failures, 500) * (0.5 + Math.random() / 2), signal);
}
