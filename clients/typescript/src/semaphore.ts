import { onAbort } from "./signals.js";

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
