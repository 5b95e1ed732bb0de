// Tells slots from other elections. Slot 7 of the slots N is the election N/7.

import { call } from "../api.js";

/** The name of the slots that an election belongs to, if any. @typedef {(election: string) => string | undefined} SlotsOf */

const SLOT = /^(.+)\/(0|[1-9]\d{0,3})$/s;

/** It knows the first 1,000 names. @type {() => Promise<SlotsOf>} */
export const loadSlotsOf = async () => {
  const counts = new Map((await call("slots/list")).slots.map((it) => [it.name, it.count]));
  return (election) => {
    const [, name, index] = SLOT.exec(election) ?? [];
    return Number(index) < (counts.get(name) ?? 0) ? name : undefined;
  };
};

/** With their members. Makes no call for a name that cannot be a slot's. @type {(election: string) => Promise<Api<"SlotsInfo"> | undefined>} */
export const findSlots = async (election) => {
  const name = SLOT.test(election) && (await loadSlotsOf())(election);
  return name ? (await call("slots/list", { name })).slots.at(0) : undefined;
};
