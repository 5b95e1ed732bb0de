// JSON for arguments and results, in which integers of any size are exact. Node.js 20 gives no access to
// the text of a number, so such numbers pass through strings with a random prefix, which no data can predict.

import { randomUUID } from "node:crypto";
import { isDeepStrictEqual, types } from "node:util";
import { kindOf } from "./arguments.js";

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

/**
 * Throws if a part of `sent` has arrived in `received` without its content: `NaN` as `null`, or a `Map` as `{}`.
 * A part that the receiver has restored or left out is no loss.
 */
export function rejectLosses(sent: unknown, received: unknown, path: string): void {
  if (isLost(sent, received)) {
    const what = typeof sent === "number" ? sent : `a value of type ${kindOf(sent)}`;
    throw new TypeError(`JSON cannot represent ${what} at ${path}`);
  }
  if (!isTraversed(sent) || !isTraversed(received) || ArrayBuffer.isView(sent)) return;
  for (const key of Object.keys(sent)) rejectLosses(sent[key], received[key], `${path}.${key}`);
}

function isLost(sent: unknown, received: unknown): boolean {
  if (received === undefined) return false;
  // A conversion turns null into zero.
  if (typeof sent === "number" || types.isDate(sent)) return !Number.isFinite(Number(sent)) && Number(received) === 0;
  if (!isTraversed(sent) || ["Object", "Array"].includes(kindOf(sent))) return false;
  if (ArrayBuffer.isView(sent)) return kindOf(received) === "Object";
  return Object.keys(sent).length === 0 && !isDeepStrictEqual(sent, received);
}

/** Whether JSON writes it member by member. */
function isTraversed(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !("toJSON" in value && typeof value.toJSON === "function");
}
