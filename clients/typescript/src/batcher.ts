import { detached } from "./context.js";
import { ConclaveError, SessionLost, Unavailable } from "./errors.js";
import { nextTurn } from "./timers.js";

const ITEMS_MAX = 1000;
// Well below the limits of proxies.
const BYTES_MAX = 256 * 1024;

interface Entry<I, R> {
  item: I;
  resolve(result: R): void;
  reject(error: unknown): void;
}

/** Merges the items of one turn of the event loop into few requests. A rejected item fails only its own call. */
export class Batcher<I, R> {
  #entries: Entry<I, R>[] = [];
  #bytes = 0;
  #lastRequest: Promise<void> | undefined;

  /** `send` returns one result per item. */
  constructor(private readonly send: (items: I[]) => Promise<R[]>) {}

  add(item: I, bytes: number): Promise<R> {
    if (this.#entries.length === ITEMS_MAX || this.#bytes + bytes > BYTES_MAX) this.#flush();
    if (this.#entries.length === 0) void nextTurn().then(() => this.#flush());
    this.#bytes += bytes;
    return new Promise((resolve, reject) => this.#entries.push({ item, resolve, reject }));
  }

  /** Waits for the latest request, which has the items of this turn of the event loop, if there are any. */
  async sent(): Promise<void> {
    await nextTurn();
    this.#flush();
    await this.#lastRequest;
  }

  #flush(): void {
    if (this.#entries.length > 0) this.#lastRequest = detached(() => this.#send(this.#entries));
    this.#entries = [];
    this.#bytes = 0;
  }

  async #send(entries: Entry<I, R>[]): Promise<void> {
    try {
      const results = await this.send(entries.map((it) => it.item));
      for (const [index, entry] of entries.entries()) entry.resolve(results[index]);
    } catch (error) {
      const isOutage = error instanceof Unavailable || error instanceof SessionLost;
      const isRejection = error instanceof ConclaveError && !error.mayHaveApplied && !isOutage;
      for (const entry of entries) {
        if (isRejection && entries.length > 1) await this.#send([entry]);
        else entry.reject(error);
      }
    }
  }
}
