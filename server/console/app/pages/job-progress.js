// A job's progress, which is any JSON value. One with the numbers `done` and `total` becomes a bar.

import { html } from "../html.js";
import { count } from "../text/format.js";
import { fieldsOf } from "../text/json.js";
import { excerpt, mono } from "../widgets/basics.js";
import { card } from "../widgets/layout.js";
import { jsonView } from "../widgets/value.js";

/** `undefined` unless the value has a bar's numbers. @type {(info: Api<"JobInfo">) => View} */
const bar = ({ progress, status }) => {
  const fields = fieldsOf(progress);
  const [done = "", total = ""] = [fields.get("done"), fields.get("total")];
  const isAmount = (/** @type {string} */ text) => /^\d/.test(text) && Number.isFinite(Number(text));
  if (!isAmount(done) || !isAmount(total) || Number(total) === 0) return undefined;
  const percent = percentOf(Number(done), Number(total));
  return html`
    <div class="job-bar ${status === "CLAIMED" ? "info" : "neutral"}">
      <progress aria-label="Progress" max="100" value=${percent}></progress>
      <strong>${percent}%</strong>
      <span class="one-line muted">${amount(done)} of ${amount(total)}</span>
    </div>`;
};

/** Rounded down, so that 100% means all. The addend corrects 100 * 0.29, which is 28.999…. @type {(done: number, total: number) => number} */
const percentOf = (done, total) => Math.min(Math.floor(100 * (done / total) + 1e-12), 100);

/** @type {(number: string) => string} */
const amount = (number) => (/^\d+$/.test(number) ? count(number) : Number(number).toLocaleString("en"));

/** For a job's row. @type {(info: Api<"JobInfo">) => View} */
export const progressSummary = (info) =>
  info.progress && (bar(info) ?? html`<div class="one-line">${mono(excerpt(info.progress))}</div>`);

/** For a job's page. @type {(info: Api<"JobInfo">) => View} */
export const progressCard = (info) => {
  if (!info.progress) return undefined;
  const drawn = bar(info);
  const saysMore = !drawn || fieldsOf(info.progress).size > 2;
  return card("Progress", [
    drawn,
    saysMore && jsonView(info.progress, "Progress"),
    info.status !== "CLAIMED" && html`<p class="caption">The next attempt receives this value.</p>`,
  ]);
};
