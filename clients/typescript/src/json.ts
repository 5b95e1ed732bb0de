// JSON for arguments and results, in which integers of any size are exact. Node.js 20 gives no access to
// the text of a number, so such numbers pass through strings with a random prefix, which no data can predict.

import { randomUUID } from "node:crypto";
import { kindOf } from "./arguments.js";

// Strings are matched too, so that the digits in them are skipped.
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const KEPT = new Set(["Undefined", "Null", "Boolean", "Number", "BigInt", "String", "Array", "Object"]);

/** Sees each member of an object or array, after its `toJSON`. */
type Check = (holder: Record<string, unknown>, key: string, value: unknown) => void;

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
export function stringifyJson(value: unknown, check?: Check): string {
  let prefix = "";
  const mark = (literal: string): string => {
    prefix ||= randomUUID();
    return prefix + literal;
  };
  const text: string | undefined = JSON.stringify(value, function (key, it) {
    check?.(this, key, it);
    if (typeof it === "bigint") return mark(String(it));
    return Number.isInteger(it) && !Number.isSafeInteger(it) ? mark(it.toExponential()) : it;
  });
  return prefix ? text.replace(new RegExp(`"${prefix}([^"]*)"`, "g"), "$1") : (text ?? "");
}

/** Rejects a value of which JSON would keep nothing, or too little to restore it. */
export const rejectLossy: Check = (holder, key, value) => {
  const kind = kindOf(value);
  const isLost =
    (kind === "Number" && !Number.isFinite(Number(value))) ||
    (kind === "Undefined" && Array.isArray(holder)) ||
    (kind === "Null" && kindOf(holder[key]) === "Date") ||
    !KEPT.has(kind);
  if (!isLost) return;
  const what = typeof value === "number" ? value : `a value of type ${kindOf(holder[key])}`;
  throw new TypeError(`JSON cannot represent ${what} at ${JSON.stringify(key)}`);
};
