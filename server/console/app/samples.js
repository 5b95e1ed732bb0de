// The cluster stores no time series, so charts show what the console has seen since it was opened.

export const HISTORY_MS = 5 * 60_000;
/** A rate between closer samples would be mostly noise. */
const APART_MS = 1000;
/** A longer pause, as in a hidden tab, begins a new run. */
const GAP_MS = 10_000;

/** @typedef {{time: number, run: number, value: number}} Point Only points of one run are connected. A value of `NaN` is a gap. */

/** @template Sample */
export class Samples {
  /** @type {{time: number, run: number, sample: Sample}[]} */
  #all = [];

  /** @param {Sample} sample */
  add(sample, time = Date.now()) {
    // The browser's clock may have been set back.
    this.#all = this.#all.filter((it) => it.time > time - HISTORY_MS && it.time <= time);
    const last = this.#all.at(-1);
    if (last && time - last.time < APART_MS) return;
    this.#all.push({ time, sample, run: last && time - last.time <= GAP_MS ? last.run : time });
  }

  /** @type {(of: (sample: Sample) => string | number) => Point[]} */
  levels(of) {
    return this.#all.map(({ time, run, sample }) => ({ time, run, value: Number(of(sample)) }));
  }

  /** Skips the intervals that have no value. @type {(of: (before: Sample, after: Sample, seconds: number) => number | undefined) => Point[]} */
  changes(of) {
    return this.#all.slice(1).flatMap(({ time, run, sample }, at) => {
      const before = this.#all[at];
      const value = of(before.sample, sample, (time - before.time) / 1000);
      return value === undefined ? [] : [{ time, run, value }];
    });
  }

  /** Per second. A total that is absent or has started again leaves a gap. @type {(of: (sample: Sample) => string | undefined) => Point[]} */
  rates(of) {
    return this.changes((before, after, seconds) => {
      const added = Number(of(after)) - Number(of(before));
      return added < 0 ? Number.NaN : added / seconds;
    });
  }
}
