// JSON for arguments and results, in which integers of any size are exact. Node.js 20 gives no access to
// the text of a number, so such numbers pass through strings with a random prefix, which no data can predict.

import { randomUUID } from "node:crypto";

// Strings are matched too, so that the digits in them are skipped.
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** Like `JSON.parse`, but an integer literal beyond `Number.MAX_SAFE_INTEGER` becomes a `bigint`. */
export function parseJson(text: string): ReturnType<JSON["parse"]> {
  // This also validates the text, on which the pattern relies.
  const rounded = JSON.parse(text);
  if (!/\d{16}/.test(text)) return rounded;
  const prefix = randomUUID();
  const marked = text.replace(STRING_OR_NUMBER, (it) =>
    /^-?\d+$/.test(it) && !Number.isSafeInteger(Number(it)) ? `"${prefix}${it}"` : it,
  );
  return JSON.parse(marked, (_, it) =>
    typeof it === "string" && it.startsWith(prefix) ? BigInt(it.slice(prefix.length)) : it,
  );
}

/**
 * Like `JSON.stringify`, but a `bigint` becomes an integer literal. A `number` beyond the safe integers gets
 * an exponent, so that it remains a float. A value that JSON omits, such as `undefined`, gives empty text.
 */
export function stringifyJson(value: unknown): string {
  let prefix = "";
  const mark = (literal: string): string => {
    prefix ||= randomUUID();
    return prefix + literal;
  };
  const text: string | undefined = JSON.stringify(value, (_, it) => {
    if (typeof it === "bigint") return mark(String(it));
    return Number.isInteger(it) && !Number.isSafeInteger(it) ? mark(it.toExponential()) : it;
  });
  return prefix ? text.replace(new RegExp(`"${prefix}([^"]*)"`, "g"), "$1") : (text ?? "");
}
