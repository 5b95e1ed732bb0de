// The text with which a failed attempt is recorded.

import { StringDecoder } from "node:string_decoder";
import { describe, isSelfExplanatory, safely } from "./errors.js";

// What the cluster keeps.
const BYTES_MAX = 1024;
const FRAMES_MAX = 3;
// A getter may invent causes without end.
const DEPTH_MAX = 1000;
const AT = "  at ";

interface Line {
  prefix: string;
  text: string;
}

/** The error, its code, where it was thrown, and likewise its first two causes and the last. Never throws. */
export function describeFailure(error: unknown): string {
  const causes = causesOf(error);
  const lines = [{ prefix: "", text: summary([error, ...causes.slice(0, 3)]) }];
  // Programs compare the text that a handler has chosen.
  if (causes.length > 0 || !isSelfExplanatory(error)) lines.push(...code(error), ...places(error, FRAMES_MAX));
  for (const cause of [...causes.slice(0, 2), ...causes.slice(2).slice(-1)]) {
    lines.push({ prefix: "caused by: ", text: describe(cause) }, ...code(cause), ...places(cause, 1));
  }
  // The conversion also replaces unpaired surrogates, which the server rejects.
  const texts = lines.map(({ text }) => Buffer.from(text.slice(0, BYTES_MAX)));
  const room = BYTES_MAX - lines.map((it) => it.prefix).join("\n").length;
  const share = fairShare(texts, room);
  return lines.map(({ prefix }, index) => prefix + (prefix === AT ? tail : head)(texts[index], share)).join("\n");
}

/** The whole characters among the first `bytes`. */
export function head(text: Buffer, bytes: number): string {
  return new StringDecoder().write(text.subarray(0, bytes));
}

/** A place has its file and line at the end. */
function tail(text: Buffer, bytes: number): string {
  return String(text.subarray(-bytes)).replace(/^\uFFFD+/, "");
}

/** The length to which the longest texts must be cut, so that all fit. */
function fairShare(texts: Buffer[], room: number): number {
  const sizes = texts.map((it) => it.length).sort((a, b) => a - b);
  for (const [index, size] of sizes.entries()) {
    const share = Math.floor(room / (sizes.length - index));
    if (size > share) return share;
    room -= size;
  }
  return BYTES_MAX;
}

function causesOf(error: unknown): unknown[] {
  const chain = new Set([error]);
  // The loop also visits what it adds, and a set ends a cycle.
  for (const link of chain as Set<Partial<AggregateError>>) {
    const cause = safely(() => (isAggregate(link) && link.errors?.[0]) || link.cause);
    if (cause && chain.size < DEPTH_MAX) chain.add(cause);
  }
  return [...chain].slice(1);
}

/** In Jest's sandbox, only the name reveals one that Node.js has thrown. */
function isAggregate(error: Partial<Error>): boolean {
  return error instanceof AggregateError || error.name === "AggregateError";
}

/** For listings that show one line, which names the causes too: an error of `fetch` says nothing without them. */
function summary([error, ...causes]: unknown[]): string {
  const text = describe(error).slice(0, BYTES_MAX);
  const detail = causes.length > 0 ? summary(causes) : "";
  return text.includes(detail.replace(/^\w*Error: /, "")) ? text : `${text}, caused by ${detail}`;
}

/** The error's `code`, unless its text has it. */
function code(error: unknown): Line[] {
  const value = safely(() => (error as { code?: unknown }).code);
  if (typeof value !== "string" && typeof value !== "number") return [];
  return describe(error).includes(`${value}`) ? [] : [{ prefix: "  code: ", text: `${value}` }];
}

/** The innermost frames, without those of Node.js if there are others. */
function places(error: unknown, count: number): Line[] {
  const frames = safely(() => framesOf(error as Error)) ?? [];
  const own = frames.filter((it) => /:\d+\)?$/.test(it) && !/(^|[ (])node:/.test(it));
  return (own.length > 0 ? own : frames).slice(0, count).map((it) => ({ prefix: AT, text: it.slice(-BYTES_MAX) }));
}

function framesOf(error: Error): string[] {
  // The message may quote another stack, such as that of a child process.
  const [stack, message] = [String(error.stack), safely(() => String(error.message)) ?? ""];
  const trace = message.includes("\n") ? stack.replace(message, "") : stack;
  return [...trace.matchAll(/^ +at (.+)$/gm)].map((it) => it[1]);
}
