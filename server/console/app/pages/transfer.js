// Moves the leadership of an election to a waiter, and says how far that has come.

import { mayWrite } from "../access.js";
import { ApiError, call, callWaiting, messageOf, needsLogin } from "../api.js";
import { html } from "../html.js";
import { isSince } from "../member.js";
import { duration } from "../text/format.js";
import { button, mono, name } from "../widgets/basics.js";
import { ask, field, integer, Stopped } from "../widgets/dialog.js";
import { preview } from "../widgets/value.js";
import { labelOf } from "./contenders.js";

/** @import { Contender } from "./contenders.js" */
/** @typedef {Api<"ElectionInfo">} Election */

const TRANSFERS_SINCE_VERSION = 7;
/** A larger election transfers only to its first waiter. */
const CANDIDATES_MAX = 256;
const WITHIN_S_DEFAULT = 30;
const WITHIN_S_MAX = 86_400;
const PAUSE_MS = 1000;
const GATEWAY_TIMEOUT = 504;

/** @type {(election: Election) => boolean} */
export const mayTransfer = (election) =>
  Boolean(election.leader) && isSince(TRANSFERS_SINCE_VERSION) && mayWrite("lock", election.name);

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

/** The term ensures that a later leader is not hit instead. @type {(election: Election, waiter: Contender) => void} */
const transfer = (election, waiter) => {
  const { name: id, leader, candidates, step_down } = election;
  const to = isNamedByValue(election, waiter) ? waiter.value : undefined;
  ask({
    title: html`Transfer ${name(id)} from ${name(labelOf(candidates[0]))} to ${name(labelOf(waiter))}?`,
    body: [
      html`<p>
        The leader of term ${mono(leader.term)} is asked to finish its work and resign. At the deadline it is forced out,
        and then the successor waits for a lock-delay of up to a minute.
        ${step_down && "It has been asked already, and its deadline can only be brought forward."}
      </p>`,
      to === undefined
        ? html`<p>No value identifies this candidate, so the successor is whoever waits first.</p>`
        : html`<p>The successor's value: ${preview(to)}</p>`,
      field("Deadline in seconds", "within", { value: String(WITHIN_S_DEFAULT) }),
    ],
    confirm: "Transfer",
    async run(entered, progress) {
      const request = { name: id, term: leader.term, to, within_ms: withinMs(entered("within")) };
      const left = new AbortController();
      try {
        const { term } = await reporting(nextLeader(request, left.signal), id, progress);
        return `Transferred ${id}: term ${term} has begun.`;
      } catch (error) {
        if (error instanceof Stopped) return "Stopped waiting. A transfer that has begun continues.";
        throw error;
      } finally {
        // A browser has few connections to a member, and the polls need them.
        left.abort();
      }
    },
  });
};

/** @type {(text: string) => string} */
const withinMs = (text) => {
  const seconds = integer("the deadline", text);
  // A blank would count as 0, and force the leader out at once.
  if (!text.trim() || seconds < 0 || seconds > WITHIN_S_MAX)
    throw new Error("the deadline must be between 0 seconds and 24 hours");
  return String(seconds * 1000n);
};

/** A proxy may cut a long wait. With a term, the call is safe to repeat. @type {(request: RequestOf<"election/transfer">, left: AbortSignal) => Promise<Api<"Leader">>} */
const nextLeader = async (request, left) => {
  for (;;) {
    try {
      return (await callWaiting("election/transfer", request, left)).leader;
    } catch (error) {
      const isCut = error instanceof ApiError && error.status === GATEWAY_TIMEOUT && error.code === undefined;
      if (!isCut) throw error;
      await pause();
    }
  }
};

/** Reports progress until there is an outcome. @type {(outcome: Promise<Api<"Leader">>, id: string, progress: (text: string) => void) => Promise<Api<"Leader">>} */
const reporting = async (outcome, id, progress) => {
  for (;;) {
    const leader = await Promise.race([outcome, pause()]);
    if (leader) return leader;
    progress(await stageOf(id));
  }
};

/** @type {() => Promise<void>} */
const pause = () => new Promise((resolve) => setTimeout(resolve, PAUSE_MS));

/** A failed poll does not end the transfer. @type {(id: string) => Promise<string>} */
const stageOf = async (id) => {
  try {
    const election = (await call("election/list", { name: id })).elections.at(0);
    const [within, delay] = [election?.step_down?.within_ms, election?.candidates[0].delay_left_ms];
    if (within !== undefined) return `The leader has ${duration(within)} to resign…`;
    return delay === undefined ? "Waiting…" : `The lock-delay ends in ${duration(delay)}…`;
  } catch (error) {
    if (needsLogin(error)) throw error;
    return messageOf(error);
  }
};
