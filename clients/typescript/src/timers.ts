// Timers that keep running under a test's fake timers. Those replace the global functions and those of
// `node:timers`, perhaps before this module is loaded, and then advance them at will.

import { Socket } from "node:net";
import { scheduler } from "node:timers/promises";

const TIMER_MAX = 2 ** 31 - 1;

/**
 * Calls `callback` after `ms`, or never if that is infinite. Returns a function that cancels it.
 * It does not keep the process alive; `Engine.busy` does that for a call.
 */
export function after(ms: number, callback: () => void): () => void {
  if (ms === Infinity) return () => {};
  if (ms > TIMER_MAX) {
    let cancel = after(TIMER_MAX, () => {
      cancel = after(ms - TIMER_MAX, callback);
    });
    return () => cancel();
  }
  // An unconnected socket has no resource but its timer. A timeout of zero turns that off.
  const timer = new Socket().setTimeout(Math.max(Math.ceil(ms), 1), callback);
  return () => timer.setTimeout(0, callback);
}

/** Resolves like `setImmediate`, after the events of this turn of the event loop. */
export function nextTurn(): Promise<void> {
  return scheduler.yield();
}
