// Keeps data up to date.

export const INTERVAL_MS = 2000;

/** Each running poller's function that loads. @type {Set<() => Promise<void>>} */
const polls = new Set();

/** Makes all pollers load at once, and waits for them. Never rejects. */
export const refresh = () => Promise.allSettled([...polls].map((poll) => poll()));

/** The event that draws the page again, for data that changes between polls. */
export const REDRAW = "conclave-redraw";

export const redraw = () => dispatchEvent(new Event(REDRAW));

/**
 * Loads something again and again while the tab is visible. After a failure it keeps the last data.
 * @template Data
 */
export class Poller {
  /** @type {Data | undefined} */
  data;
  /** @type {unknown} */
  error;
  #load;
  #onChange;
  #timer = 0;
  /** Identifies the latest load, so that an earlier one cannot overwrite it. */
  #round = 0;
  #listening = new AbortController();

  /**
   * @param {(previous: Data | undefined, stopped: AbortSignal) => Promise<Data>} load
   * @param {() => void} onChange
   */
  constructor(load, onChange) {
    this.#load = load;
    this.#onChange = onChange;
    const { signal } = this.#listening;
    const poll = () => this.#poll();
    polls.add(poll);
    signal.addEventListener("abort", () => polls.delete(poll));
    document.addEventListener("visibilitychange", () => document.hidden || this.#poll(), { signal });
    this.#poll();
  }

  stop() {
    this.#round++;
    this.#listening.abort();
    clearTimeout(this.#timer);
  }

  async #poll() {
    clearTimeout(this.#timer);
    const round = ++this.#round;
    const [outcome] = await Promise.allSettled([this.#load(this.data, this.#listening.signal)]);
    if (round !== this.#round) return;
    if (outcome.status === "fulfilled") this.data = outcome.value;
    this.error = outcome.status === "rejected" ? outcome.reason : undefined;
    this.#timer = setTimeout(() => document.hidden || this.#poll(), INTERVAL_MS);
    this.#onChange();
  }
}
