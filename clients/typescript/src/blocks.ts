// Work must stop when its right to run ends, even if it never looks at a signal. A holder that was paused beyond its
// TTL would otherwise enqueue its job in a new session, and a cancelled handler would get its lock a minute later.
// So each call knows what encloses it. A write fails inside the block of a lost grant, and a wait ends inside a handler
// that was told to stop. Neither applies to work that has outlived its block or its handler.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Engine } from "./engine.js";
import type { Grant, Granted } from "./grant.js";
import type { Job } from "./job.js";

/** The code that a grant protects: a callback, or the scope of `await using`. */
export interface Block {
  readonly grant: Grant;
  readonly granted: Granted;
  isOpen: boolean;
}

/** One call of a handler. */
export interface Handling {
  /** Until the handler has ended. */
  job: Job | undefined;
  /** Whether its worker is stopping, and has to wait for it. */
  isHoldingUp(): boolean;
}

/** The blocks, outermost first. `despiteLoss` excuses those around it. */
const enclosing = new AsyncLocalStorage<readonly { block: Block; isExcused: boolean }[]>();
export const handling = new AsyncLocalStorage<Handling | undefined>();

export function runInBlock<T>(block: Block, callback: () => T): T {
  return enclosing.run(withBlock(block), callback);
}

/** Puts the rest of the calling async function into the block. `expectBlock` must precede its last `await`. */
export function enterBlock(block: Block): void {
  enclosing.enterWith(withBlock(block));
}

/** Node.js 20 follows promises only once a storage has had a value, and would enter a block for other code too. */
export function expectBlock(): void {
  enclosing.run([], () => {});
}

/** The innermost grant that is still held. */
export function enclosingGrant(): Granted | undefined {
  return enclosing.getStore()?.findLast(({ block }) => block.isOpen && !block.grant.lost)?.block.granted;
}

/** Throws `LockLost` inside the block of a grant that this client has lost. */
export function checkBlocks(engine: Engine): void {
  for (const { block, isExcused } of enclosing.getStore() ?? []) {
    if (isExcused || !block.isOpen || block.granted.engine !== engine) continue;
    if (block.grant.lost?.reason !== "released") block.grant.check();
  }
}

/** The signal that ends the waits of the enclosing handler, if there is one. */
export function handlerSignal(): AbortSignal | undefined {
  return handling.getStore()?.job?.signal;
}

/** Frees `callback` from this client's enclosing blocks, and from the enclosing handler. */
export function despiteLoss<T>(engine: Engine, callback: () => T): T {
  const [blocks = [], handler] = [enclosing.getStore(), handling.getStore()];
  const excused = blocks.map((it) => (it.block.granted.engine === engine ? { ...it, isExcused: true } : it));
  return enclosing.run(excused, () => handling.run(handler && { ...handler, job: undefined }, callback));
}

/** Drops the blocks that have ended, since each may start the next for ever. */
function withBlock(block: Block): { block: Block; isExcused: boolean }[] {
  return [...(enclosing.getStore() ?? []).filter((it) => it.block.isOpen), { block, isExcused: false }];
}
