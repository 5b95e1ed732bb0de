// Which task a job runs.
//
// The cluster knows only bodies, and those of tasks all begin alike. So `{"task":"send","args":{"to":"ann"}}` is shown
// as "send", followed by `to: "ann"`. Celery's jobs name their task in a header instead.

import { html } from "../html.js";
import { fromBase64, textStart } from "../text/bytes.js";
import { fieldsOf, itemsOf, parsed, stringOf } from "../text/json.js";
import { mono, name } from "../widgets/basics.js";
import { preview } from "../widgets/value.js";
import { isUnfinished } from "./queue-actions.js";

/** @typedef {{name: string, args: string}} Task */

/** Of a body's Base64. Lists load less than this, and a job's page needs only the name. */
const CHARACTERS_READ = 2000;

/** `undefined` for any other job. @type {(job: Api<"Job">) => Task | undefined} */
export const taskOf = ({ body, headers }) => {
  const text = textStart(fromBase64(body.slice(0, CHARACTERS_READ))) ?? "";
  const fields = fieldsOf(text);
  // PostgreSQL's `jsonb` puts `args` first.
  const isNamedFirst = [...fields.keys()].find((it) => it !== "args") === "task";
  const task = isNamedFirst && parsed(fields.get("task"));
  if (task && typeof task === "string")
    return { name: task, args: argumentList(fields.get("positional"), fields.get("args")) };
  if (!headers.task) return undefined;
  return { name: headers.task, args: fields.has("body") ? celeryArguments(fields.get("body")) : text };
};

/** From the text of an array and of an object. @type {(positional?: string, named?: string) => string} */
const argumentList = (positional, named) =>
  [...itemsOf(positional), ...Array.from(fieldsOf(named), ([key, value]) => `${key}: ${value}`)].join(", ");

/** Celery puts `[positional, named, …]` into a string. Only JSON is read. @type {(string?: string) => string} */
const celeryArguments = (string) => {
  const [positional, named] = itemsOf(stringOf(string));
  return argumentList(positional, named);
};

/** The task and its arguments, or else the beginning of the body. @type {(info: Api<"JobInfo">) => View} */
export const taskSummary = (info) => {
  const task = taskOf(info.job);
  if (!task) return hasBody(info) && preview(info.job.body, { isCut: isBodyCut(info) });
  // A number that was cut off must not look complete.
  const args = task.args && isBodyCut(info) ? `${task.args}…` : task.args;
  return html`
    <div class="task-name"><strong>${name(task.name, 80)}</strong></div>
    ${args && html`<div class="one-line muted">${mono(name(args))}</div>`}`;
};

/** A finished job has no body if it was kept before 0.1.7, or without space. @type {(info: Api<"JobInfo">) => boolean} */
export const hasBody = (info) => info.job.body !== "" || isUnfinished(info);

/** Whether only the beginning of the body was loaded, or kept. @type {(info: Api<"JobInfo">) => boolean} */
export const isBodyCut = ({ job, body_bytes }) => fromBase64(job.body).length < Number(body_bytes);
