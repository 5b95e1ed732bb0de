// Numbers, sizes, times and IDs as text.

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const moment = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "long" });
const clock = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const dayAndClock = new Intl.DateTimeFormat(undefined, {
  month: "short",
  day: "numeric",
  hour: "numeric",
  minute: "2-digit",
});

/** An exact integer with separators. @type {(value: string | number | bigint) => string} */
export const count = (value) => BigInt(value).toLocaleString("en");

/** Such as "1 job" or "2 jobs". @type {(value: string | number | bigint, noun: string) => string} */
export const counted = (value, noun) => `${count(value)} ${noun}${BigInt(value) === 1n ? "" : "s"}`;

/** @type {(value: number) => string} */
export const rounded = (value) => compact.format(value < 10 ? Math.round(value * 10) / 10 : value);

/** @type {(bytes: string | number) => string} */
export const size = (bytes) => {
  const power = Math.floor(Math.log2(Math.max(Number(bytes), 1)) / 10);
  const value = Number(bytes) / 1024 ** power;
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
};

/** At most two units. @type {(millis: string | number) => string} */
export const duration = (millis) => {
  const ms = Number(millis);
  if (ms < 1000) return `${Number(ms.toPrecision(ms < 10 ? 2 : 3))} ms`;
  const [s, min, h, d] = [1e3, 6e4, 36e5, 864e5].map((unit) => Math.floor(ms / unit));
  /** @type {(large: string, small: number, unit: string) => string} */
  const both = (large, small, unit) => (small ? `${large} ${small} ${unit}` : large);
  if (d) return both(`${d} d`, h % 24, "h");
  if (h) return both(`${h} h`, min % 60, "min");
  return min ? both(`${min} min`, s % 60, "s") : `${s} s`;
};

/** Like `duration`, with tenths below ten seconds. @type {(millis: number) => string} */
export const exactDuration = (millis) =>
  millis >= 1000 && millis < 10_000 ? `${Math.floor(millis / 100) / 10} s` : duration(Math.max(millis, 0));

/** Such as "14:02", with the day unless that is today. @type {(unixMillis: number, nowMs: number) => string} */
export const shortTime = (unixMillis, nowMs) => {
  const isToday = new Date(unixMillis).toDateString() === new Date(nowMs).toDateString();
  return (isToday ? clock : dayAndClock).format(unixMillis);
};

/** In the browser's time zone, which it names. @type {(unixMillis: string) => string} */
export const dateTime = (unixMillis) => {
  const date = new Date(Number(unixMillis));
  return Number.isNaN(date.getTime()) ? `${unixMillis} ms after 1970` : moment.format(date);
};

/** A time in a URL, such as `2030-01-31T03:12:00Z`, in Unix milliseconds. @type {(text: string) => number} */
export const parseTime = (text) => {
  const unixMillis = /^\d{4}-\d\d-\d\d/.test(text) ? Date.parse(text) : Number.NaN;
  if (Number.isNaN(unixMillis)) throw new Error("a time is written as 2030-01-31T03:12:00Z");
  // The API has no earlier times, and takes 0 for none.
  return Math.max(unixMillis, 1);
};

/** The value of an input for a local time. @type {(unixMillis: number) => string} */
export const localTime = (unixMillis) =>
  new Date(unixMillis - new Date(unixMillis).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);

/** A session, lease or member ID in hex, as the CLI prints it. @type {(id: string) => string} */
export const hexId = (id) => BigInt.asUintN(64, BigInt(id)).toString(16);

/** The API's form of a session ID in hex. @type {(hex?: string) => string} */
export const parseId = (hex = "") => {
  if (!/^[0-9a-f]{1,16}$/i.test(hex)) throw new Error("a session ID has up to 16 hex digits");
  return BigInt.asIntN(64, BigInt(`0x${hex}`)).toString();
};

/** Ascending numbers as runs, such as "0–3" and "7". @type {(numbers: number[]) => string[]} */
export const ranges = (numbers) =>
  // Within a run, a number and its position grow alike.
  [...Map.groupBy(numbers, (number, at) => number - at).values()].map((run) =>
    run.length > 1 ? `${run[0]}–${run.at(-1)}` : String(run[0]),
  );

/** @type {(text: string, length: number) => string} */
export const clipped = (text, length) => (text.length > length ? `${text.slice(0, length).toWellFormed()}…` : text);

/** One word of a shell command. @type {(text: string) => string} */
export const quoted = (text) => (/^[\w./:@][\w./:@-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
