// The cluster stores no time series, so charts show what the console has seen since it was opened.

export const HISTORY_MS = 5 * 60_000;
/** A rate between closer samples would be mostly noise. */
const APART_MS = 1000;

/** @typedef {{time: number, value: number}} Point A value of `NaN` is a gap. */

/** @template Sample */
export class Samples {
  /** @type {{time: number, sample: Sample}[]} */
  #all = [];

  /** @param {Sample} sample */
  add(sample) {
    const time = Date.now();
    this.#all = this.#all.filter((it) => it.time > time - HISTORY_MS);
    const last = this.#all.at(-1);
    if (!last || time - last.time >= APART_MS) this.#all.push({ time, sample });
  }

  /** @type {(of: (sample: Sample) => string | number) => Point[]} */
  levels(of) {
    return this.#all.map(({ time, sample }) => ({ time, value: Number(of(sample)) }));
  }

  /** @type {(of: (before: Sample, after: Sample, seconds: number) => number) => Point[]} */
  changes(of) {
    return this.#all.slice(1).map(({ time, sample }, at) => {
      const before = this.#all[at];
      return { time, value: of(before.sample, sample, (time - before.time) / 1000) };
    });
  }

  /** Per second. A total that has started again leaves a gap. @type {(of: (sample: Sample) => string) => Point[]} */
  rates(of) {
    return this.changes((before, after, seconds) => {
      const added = Number(BigInt(of(after)) - BigInt(of(before)));
      return added < 0 ? Number.NaN : added / seconds;
    });
  }
}
