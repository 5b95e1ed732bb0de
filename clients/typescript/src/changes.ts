// JSON changes many values without an error: a `Set` becomes `{}`, `NaN` becomes `null`, and a `Date` becomes text.
// So a value is examined before it is sent. A task must get what was passed. For progress and for the result of a plain
// handler, which are declared as JSON, it is enough that no content is lost.
// Each value must have passed `stringifyJson` first, which rejects cycles.

import { isDeepStrictEqual, types } from "node:util";
import { kindOf } from "./arguments.js";
import { stringifyJson } from "./json.js";

type Members = Record<string, unknown>;

const OPT_OUT = "give the task { strict: false }";

/** Throws if JSON would write a part of `value` without its content. */
export function rejectLosses(value: unknown, path: string): void {
  const loss = firstLoss(value, path);
  if (loss) throw new TypeError(loss);
}

/**
 * Throws if JSON changes a part of a task's arguments, unless its `parse` has restored that in `received`, or has left
 * it out. What JSON preserves, `parse` may convert at will.
 */
export function rejectChangedArguments(sent: unknown, received: unknown): void {
  const change = firstChange(sent, received, "args", isRestored);
  if (change) throw new TypeError(`${change}; pass it in its JSON form, restore it in parse, or ${OPT_OUT}`);
}

/** Throws if JSON changes a part of a task's result. Nothing can restore it, so an integer of any type is intact. */
export function rejectChangedResult(value: unknown): void {
  const change = firstChange(value, value, "result", (it) => typeof it === "bigint");
  if (change) throw new TypeError(`${change}; return it in its JSON form, or ${OPT_OUT}`);
}

function firstLoss(value: unknown, path: string): string | undefined {
  if (isLost(value)) return `JSON cannot represent ${describeValue(value)} at ${path}`;
  if (!isObject(value) || hasToJson(value)) return undefined;
  for (const key of Object.keys(value)) {
    const loss = firstLoss(value[key], `${path}.${key}`);
    if (loss) return loss;
  }
  return undefined;
}

/** `isIntact` judges each part that JSON does not preserve. */
function firstChange(sent: unknown, received: unknown, path: string, isIntact: typeof isRestored): string | undefined {
  if (!isContainer(sent)) {
    return isPreserved(sent) || isIntact(sent, received) ? undefined : `JSON changes ${describeValue(sent)} at ${path}`;
  }
  const members = membersOf(received, sent);
  for (const key of Array.isArray(sent) ? Array.from(sent.keys(), String) : Object.keys(sent)) {
    const part = sent[key];
    const isUnset = part === undefined && !Array.isArray(sent);
    const isSent = !["undefined", "function", "symbol"].includes(typeof part);
    const isLeftOut = isSent && members && !(key in members);
    if (isUnset || (isLeftOut && isContainer(members))) continue;
    const at = `${path}.${key}`;
    // An instance that `parse` has built may have kept the part under another name.
    const change = isLeftOut ? firstLoss(part, at) : firstChange(part, members?.[key], at, isIntact);
    if (change) return change;
  }
  return undefined;
}

/** A `Map` or `Set` that `parse` has made of a container gets that container's shape again. */
function membersOf(received: unknown, sent: Members): Members | undefined {
  let members = received;
  if (types.isMap(received) && !Array.isArray(sent)) members = Object.fromEntries(received);
  else if ((types.isMap(received) || types.isSet(received)) && received.size === sent.length) members = [...received];
  return isObject(members) ? members : undefined;
}

function isLost(value: unknown): boolean {
  if (typeof value === "number" || types.isDate(value)) return !Number.isFinite(Number(value));
  if (!isObject(value) || hasToJson(value) || ["Object", "Array"].includes(kindOf(value))) return false;
  return ArrayBuffer.isView(value) || Object.keys(value).length === 0;
}

function isPreserved(value: unknown): boolean {
  return value === null || typeof value === "string" || typeof value === "boolean" || Number.isFinite(value);
}

function isRestored(sent: unknown, received: unknown): boolean {
  if (!isObject(sent) || !isObject(received)) return Object.is(sent, received);
  if (Object.getPrototypeOf(sent) !== Object.getPrototypeOf(received)) return false;
  if (hasToJson(sent)) return stringifyJson(sent) === stringifyJson(received);
  // Private fields can neither be sent nor be compared.
  return (kindOf(sent) !== "Object" || Object.keys(sent).length > 0) && isDeepStrictEqual(sent, received);
}

/** An array or a plain object, also from Jest's sandbox, which has its own classes. */
function isContainer(value: unknown): value is Members {
  if (!isObject(value) || hasToJson(value)) return false;
  return Array.isArray(value) || !Object.getPrototypeOf(Object.getPrototypeOf(value) ?? Object.prototype);
}

function isObject(value: unknown): value is Members {
  return typeof value === "object" && value !== null;
}

function hasToJson(value: Members): boolean {
  return typeof value.toJSON === "function";
}

function describeValue(value: unknown): string {
  if (typeof value === "number" || value === undefined) return String(value);
  return `a value of type ${isObject(value) ? value.constructor?.name || kindOf(value) : typeof value}`;
}
