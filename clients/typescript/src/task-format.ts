// The body of a task's job, which all languages share: {"task": NAME, "args": {...}}.

import { TextDecoder } from "node:util";
import { describe, Permanent, safely } from "./errors.js";
import { head } from "./failure.js";
import type { JobInfo } from "./job-status.js";
import { parseJson } from "./json.js";

/** Enough of a body to find the name of its task. */
export const CALL_BYTES_MAX = 4096;
// The name may be cut off.
const NAME_FIRST = /^\s*\{\s*"task"\s*:\s*"((?:[^"\\]|\\u[\da-fA-F]{4}|\\[^u])*)("?)/;

export function decodeCall(body: string | Buffer): { task: string; args: Record<string, unknown> } {
  try {
    const { task, args } = parseJson(
      typeof body === "string" ? body : new TextDecoder("utf-8", { fatal: true }).decode(body),
    );
    if (typeof task !== "string") throw new TypeError('"task" is not a string');
    if (typeof (args ?? {}) !== "object" || Array.isArray(args)) throw new TypeError('"args" is not an object');
    return { task, args: args ?? {} };
  } catch (error) {
    throw new Permanent(`the body is not a task like {"task": NAME, "args": {...}}: ${describe(error)}`);
  }
}

/** Whether a job may be a call of this task. Only the start of its body may be known, or nothing of it. */
export function mayCall({ job, body_bytes }: JobInfo, task: string): boolean {
  const body = Buffer.from(job.body, "base64");
  if (body.length === 0) return true;
  if (body.length === Number(body_bytes)) return safely(() => decodeCall(body).task) === task;
  const text = head(body, body.length);
  const [, escaped, quote] = NAME_FIRST.exec(text) ?? [];
  if (escaped === undefined) return /^\s*(\{|$)/.test(text);
  const name: string | undefined = safely(() => JSON.parse(`"${escaped}"`));
  return name !== undefined && (quote ? task === name : task.startsWith(name));
}
