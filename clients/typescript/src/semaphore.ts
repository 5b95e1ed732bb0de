import { onAbort, scoped } from "./signals.js";

/** Limits concurrent work in this process, in FIFO order. */
export class Semaphore {
  readonly #waiting = new Set<() => void>();
  #used = 0;

  constructor(private readonly permits: number) {}

  get isFull(): boolean {
    return this.#used === this.permits;
  }

  get isIdle(): boolean {
    return this.#used === 0;
  }

  /** Runs `work` when it is its turn. The signal ends only the wait for that. */
  async run<T>(signal: AbortSignal | undefined, work: () => Promise<T>): Promise<T> {
    if (this.isFull) await this.#turn(signal);
    else this.#used++;
    try {
      return await work();
    } finally {
      const [next] = this.#waiting;
      if (next) next();
      else this.#used--;
    }
  }

  /** Like `run`, but gives nothing if its turn does not come within `ms`. */
  async runWithin<T>(
    ms: number,
    signal: AbortSignal | undefined,
    work: () => Promise<T>,
  ): Promise<{ value: T } | undefined> {
    if (!this.isFull || ms === Infinity) return { value: await this.run(signal, work) };
    let hadTurn = false;
    const turn = async (): Promise<{ value: T }> => {
      hadTurn = true;
      return { value: await work() };
    };
    return scoped([signal], ms, (it) => this.run(it, turn)).catch((error) => {
      if (hadTurn || signal?.aborted) throw error;
      return undefined;
    });
  }

  #turn(signal: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve, reject) => {
      const wake = (): void => {
        this.#waiting.delete(wake);
        unsubscribe();
        resolve();
      };
      this.#waiting.add(wake);
      const unsubscribe = onAbort(signal, () => {
        this.#waiting.delete(wake);
        reject(signal?.reason);
      });
    });
  }
}
