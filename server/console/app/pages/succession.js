// Who leads an election next: its waiters, and a handover in progress.

import { html } from "../html.js";
import { count, duration } from "../text/format.js";
import { badge, mono, muted } from "../widgets/basics.js";
import { empty, table } from "../widgets/layout.js";
import { preview } from "../widgets/value.js";
import { age, bench, isBenched, mode, omitted, party, placed, SHOWN } from "./contenders.js";
import { canBeChosen, mayTransfer, transferButton } from "./transfer.js";

/** @import { Contender } from "./contenders.js" */
/** @import { Election } from "./transfer.js" */

/** @type {(election: Election) => Finding[]} */
export const handoverFindings = ({ step_down, candidates: [first, next] }) => {
  const successor = next && html` ${party(next)} is next.`;
  if (first.delay_left_ms !== undefined) {
    const title = `A lock-delay blocks this election for ${duration(first.delay_left_ms)}`;
    const cause = "The last holder may still be working. The delay ends early if it resigns.";
    return [{ tone: "warning", title, detail: [cause, successor] }];
  }
  if (!step_down) return [];
  const deadline =
    step_down.within_ms === undefined
      ? "It has no deadline, and stays until it resigns."
      : `It is forced out in ${duration(step_down.within_ms)}, unless it resigns.`;
  return [{ tone: "warning", title: html`${party(first)} was asked to step down`, detail: [deadline, successor] }];
};

/** @type {(election: Election) => View} */
export const successors = (election) => {
  const waiters = election.candidates.slice(1, 1 + SHOWN);
  if (waiters.length === 0) return empty("No standby", "If the leader fails, nobody takes over.");
  return [
    table(waiters, (it) => it.key, [
      ["Waiter", (it) => [placed(it), it.chosen && [" ", badge("good", "chosen")], bench(it)], "text"],
      ["Value", candidateValue],
      ["Priority", priority, "number"],
      ["Preempts", preemption, "medium"],
      ["Future token", (it) => mono(it.token), "short"],
      ["Waiting for", age, "short"],
      ["Actions", (it) => transferButton(election, it), "action"],
    ]),
    omitted(waiters.length, Number(election.candidates_total) - 1),
    waiters.some(isBenched) &&
      html`<p class="caption">Benched: it has failed recently, so it waits without its priority.</p>`,
    mayTransfer(election) &&
      waiters.some((it) => !canBeChosen(election, it)) &&
      html`<p class="caption">A transfer goes to the first waiter or, among up to 256 candidates, to one with a unique value of up to 1 KiB.</p>`,
  ];
};

/** Lists omit long values. A lock's contender has none. @type {(it: Contender) => View} */
const candidateValue = (it) => {
  if (it.value !== undefined) return preview(it.value);
  return it.candidate ? muted("not listed") : mode(it);
};

/** @type {(it: Contender) => View} */
export const priority = (it) => (it.priority ? count(it.priority) : muted("0"));

/** @type {(it: Contender) => View} */
const preemption = ({ preempt_after_ms: after }) => {
  if (after === undefined) return muted("never");
  return after === "0" ? "at once" : `after ${duration(after)}`;
};
