// Checks for callers without a type checker. JSON would drop many wrong values, or turn them into null.

import { types } from "node:util";
import { invalid } from "./errors.js";

/** Such as `Object`, `Map` or `Promise`. Unlike `instanceof`, it works in Jest's sandbox, which has its own classes. */
export function kindOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

export function requireObject(name: string, value: unknown): void {
  if (kindOf(value) !== "Object") throw invalid(`${name} must be an object, but is of type ${kindOf(value)}`);
}

export function requireArray(name: string, value: unknown): void {
  if (!Array.isArray(value)) throw invalid(`${name} must be an array, but is of type ${kindOf(value)}`);
}

export function requireString(name: string, value: unknown): void {
  if (typeof value !== "string") throw invalid(`${name} must be a string, but is of type ${kindOf(value)}`);
}

/** Calling a generator would run none of its code, and still look like a success. */
export function requireFunction(name: string, value: unknown): void {
  if (typeof value === "function" && !types.isGeneratorFunction(value)) return;
  throw invalid(`${name} must be a function, but is of type ${kindOf(value)}`);
}

/** `null` counts as absent. */
export function checkOptional(name: string, value: unknown, type: "string" | "boolean"): void {
  if (value === undefined || value === null || typeof value === type) return;
  throw invalid(`${name} must be a ${type}, but is of type ${kindOf(value)}`);
}

/** Returns the options, unless another argument is in their place, such as a number, a promise or a bare signal. */
export function checkOptions<T extends object>(options: T): T {
  requireObject("the options", options);
  const { signal } = options as { signal?: AbortSignal };
  if (signal && typeof signal.addEventListener !== "function") {
    throw invalid(`signal must be an AbortSignal, but is of type ${kindOf(signal)}`);
  }
  return options;
}

/** For a call that has no other option. */
export function onlySignal(options: { signal?: AbortSignal }): AbortSignal | undefined {
  const { signal, ...unknown } = checkOptions(options);
  rejectUnknown(unknown);
  return signal;
}

/** A misspelled guard must not write unguarded. */
export function rejectUnknown(options: object): void {
  const names = Object.keys(options);
  if (names.length > 0) throw invalid(`unknown options: ${names.join(", ")}`);
}
