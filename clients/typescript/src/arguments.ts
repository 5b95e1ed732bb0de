// Checks for callers without a type checker. JSON would drop many wrong values, or turn them into null.

import { types } from "node:util";
import { isDuration } from "./durations.js";
import { invalid, safely } from "./errors.js";

/** Such as `Object`, `Map` or `Promise`. Unlike `instanceof`, it works in Jest's sandbox, which has its own classes. */
export function kindOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

export function requireObject(name: string, value: unknown): void {
  if (kindOf(value) === "Object" || types.isModuleNamespaceObject(value)) return;
  throw invalid(`${name} must be an object, but is of type ${kindOf(value)}`);
}

export function requireArray(name: string, value: unknown): void {
  if (!Array.isArray(value)) throw invalid(`${name} must be an array, but is of type ${kindOf(value)}`);
}

/** Also accepts what JSON sends as a string, such as a `Date` or a database's ID. */
export function requireString(name: string, value: unknown): void {
  if (typeof value === "string" || safely(() => JSON.stringify(value).startsWith('"'))) return;
  throw invalid(`${name} must be a string, but is of type ${kindOf(value)}`);
}

export function requireBoolean(name: string, value: unknown): void {
  if (typeof value !== "boolean") throw invalid(`${name} must be a boolean, but is of type ${kindOf(value)}`);
}

export function requireCount(name: string, value: unknown): void {
  if (!Number.isSafeInteger(value) || Number(value) < 0) throw invalid(`${name} must be an integer of at least zero`);
}

/** Calling a generator would run none of its code, and still look like a success. */
export function requireFunction(name: string, value: unknown): void {
  if (typeof value === "function" && !types.isGeneratorFunction(value)) return;
  throw invalid(`${name} must be a function, but is of type ${kindOf(value)}`);
}

/**
 * Returns the options, unless another argument is in their place, such as a number, a promise or a bare signal.
 * A falsy value, as from `delayMs && { delayMs }`, counts as none.
 */
export function checkOptions<T extends object>(options: T): T {
  if (!options) return {} as T;
  const { signal } = options as { signal?: AbortSignal };
  // An `AbortController` serves as options too.
  if (!signal) requireObject("the options", options);
  else if (typeof signal.addEventListener !== "function") {
    throw invalid(`signal must be an AbortSignal, but is of type ${kindOf(signal)}`);
  }
  return options;
}

/** For a call that gives something up, which a stray argument, such as a listener's event, must not prevent. */
export function ignoreStray<T extends object>(options: T): T {
  return kindOf(options) === "Object" || (options as { signal?: unknown })?.signal ? options : ({} as T);
}

/** As a callback of `map` or `forEach`, a method gets an index in place of its options, and then the array. */
export function ignoreIndex<T extends object>(options: T, [array]: unknown[]): T {
  return typeof options === "number" && Array.isArray(array) ? ({} as T) : options;
}

/** For a call that has no other option. */
export function onlySignal(options: { signal?: AbortSignal }): AbortSignal | undefined {
  const { signal, ...unknown } = checkOptions(options);
  rejectUnknown(unknown);
  return signal;
}

/** A misspelled guard must not write unguarded. */
export function rejectUnknown(options: object): void {
  const names = Object.keys(options).map((it) => (isDuration(`${it}Ms`) ? `${it} (did you mean ${it}Ms?)` : it));
  if (names.length > 0) throw invalid(`unknown options: ${names.join(", ")}`);
}
