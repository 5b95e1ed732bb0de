// Tells slots from other elections. Slot 7 of the slots N is the election N/7.

import { callIfKnown } from "../api.js";
import { isSince } from "../member.js";

/** The name of the slots that an election belongs to, if any. @typedef {(election: string) => string | undefined} SlotsOf */

const SLOTS_SINCE_VERSION = 7;
const SLOT = /^(.+)\/(0|[1-9]\d{0,3})$/s;

/** `undefined` while the cluster cannot have slots. @type {(request: RequestOf<"slots/list">) => Promise<Api<"ListSlotsResponse"> | undefined>} */
export const listSlots = async (request) =>
  isSince(SLOTS_SINCE_VERSION) ? callIfKnown("slots/list", request) : undefined;

/** It knows the first 1,000 names. @type {() => Promise<SlotsOf>} */
export const loadSlotsOf = async () => {
  const counts = new Map((await listSlots({}))?.slots.map((it) => [it.name, it.count]));
  return (election) => {
    const [, name, index] = SLOT.exec(election) ?? [];
    return Number(index) < (counts.get(name) ?? 0) ? name : undefined;
  };
};

/** With their members. Makes no call for a name that cannot be a slot's. @type {(election: string) => Promise<Api<"SlotsInfo"> | undefined>} */
export const findSlots = async (election) => {
  const name = SLOT.test(election) && (await loadSlotsOf())(election);
  return name ? (await listSlots({ name }))?.slots.at(0) : undefined;
};
