// Moves the leadership of an election to a waiter, and says how far that has come.

import { mayWrite } from "../access.js";
import { call, callWaiting } from "../api.js";
import { html } from "../html.js";
import { duration } from "../text/format.js";
import { waitWithProgress } from "../waiting.js";
import { button, mono, name } from "../widgets/basics.js";
import { ask, field, integer } from "../widgets/dialog.js";
import { preview } from "../widgets/value.js";
import { labelOf } from "./contenders.js";

/** @import { Contender } from "./contenders.js" */
/** @typedef {Api<"ElectionInfo">} Election */

/** A larger election transfers only to its first waiter. */
const CANDIDATES_MAX = 256;
const WITHIN_S_DEFAULT = 30;
const WITHIN_S_MAX = 86_400;

/** @type {(election: Election) => boolean} */
export const mayTransfer = (election) => Boolean(election.leader) && mayWrite("lock", election.name);

/** A request names its successor by value, or else means the first waiter. @type {(election: Election, waiter: Contender) => boolean} */
export const canBeChosen = (election, waiter) =>
  isNamedByValue(election, waiter) || (waiter.place === "1" && (waiter.candidate || waiter.value !== undefined));

/** @type {(election: Election, waiter: Contender) => boolean} */
const isNamedByValue = ({ candidates, candidates_total }, { value }) =>
  value !== undefined &&
  Number(candidates_total) <= CANDIDATES_MAX &&
  candidates.filter((it) => it.value === value).length === 1;

/** A transfer in progress keeps its successor. @type {(election: Election, waiter: Contender) => View} */
export const transferButton = (election, waiter) =>
  mayTransfer(election) &&
  canBeChosen(election, waiter) &&
  election.candidates.slice(1).every((it) => it === waiter || !it.chosen) &&
  button("Transfer", () => transfer(election, waiter), { about: `to ${labelOf(waiter)}` });

/** @type {(election: Election, waiter: Contender) => void} */
const transfer = (election, waiter) => {
  const { name: id, leader, candidates, step_down } = election;
  const to = isNamedByValue(election, waiter) ? waiter.value : undefined;
  ask({
    title: html`Transfer ${name(id)} from ${name(labelOf(candidates[0]))} to ${name(labelOf(waiter))}?`,
    body: [
      html`<p>
        The leader of term ${mono(leader.term)} is asked to finish its work and resign. At the deadline it is forced out,
        and then the successor waits for a lock-delay of up to the leader's TTL.
        ${step_down && "It has been asked already, and its deadline can only be brought forward."}
      </p>`,
      to === undefined
        ? html`<p>No value identifies this candidate, so the successor is whoever waits first.</p>`
        : html`<p>The successor's value: ${preview(to)}</p>`,
      deadlineField(),
    ],
    confirm: "Transfer",
    run: (entered, progress) => runTransfer(election, to, entered, progress),
  });
};

export const deadlineField = () => field("Deadline in seconds", "within", { value: String(WITHIN_S_DEFAULT) });

/**
 * The action of a dialog with a `deadlineField`. The term ensures that a later leader is not hit instead.
 * @type {(election: Election, to: string | undefined, entered: (name: string) => string, progress: (text: string) => void) => Promise<string>}
 */
export const runTransfer = async ({ name: id, leader }, to, entered, progress) => {
  const request = { name: id, term: leader.term, to, within_ms: withinMs(entered("within")) };
  const response = await waitWithProgress(
    (left) => callWaiting("election/transfer", request, left),
    () => stageOf(id),
    progress,
  );
  if (!response) return "Stopped waiting. A transfer that has begun continues.";
  return `Transferred ${id}: term ${response.leader.term} has begun.`;
};

/** @type {(text: string) => string} */
const withinMs = (text) => {
  const seconds = integer("the deadline", text);
  // A blank would count as 0, and force the leader out at once.
  if (!text.trim() || seconds < 0 || seconds > WITHIN_S_MAX)
    throw new Error("the deadline must be between 0 seconds and 24 hours");
  return String(seconds * 1000n);
};

/** @type {(id: string) => Promise<string>} */
const stageOf = async (id) => {
  const election = (await call("election/list", { name: id })).elections.at(0);
  const [within, delay] = [election?.step_down?.within_ms, election?.candidates[0].delay_left_ms];
  if (within !== undefined) return `The leader has ${duration(within)} to resign…`;
  return delay === undefined ? "Waiting…" : `The lock-delay ends in ${duration(delay)}…`;
};
