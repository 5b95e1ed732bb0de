// The member that serves the console, and who is logged in there.

import { call } from "./api.js";
import { Samples } from "./samples.js";

/** @type {Samples<Api<"InspectMemberResponse">>} */
export const memberSamples = new Samples();

/** @type {Api<"InspectMemberResponse"> | undefined} */
let latest;
let hasFailed = false;

export async function loadMember() {
  try {
    latest = await call("inspect/member");
    hasFailed = false;
  } catch (error) {
    hasFailed = true;
    throw error;
  }
  memberSamples.add(latest);
  return latest;
}

/** Pages are shown only once the member has responded. */
export function member() {
  if (!latest) throw new Error("the member has not responded yet");
  return latest;
}

/** Whether the last poll succeeded. */
export const isFresh = () => !hasFailed;

export const isLeaderless = () => member().status.header.leader_id === "0";

/** The current view in another member's console, if it has an address. @type {(other: Api<"Member">) => string | undefined} */
export const consoleOf = (other) => {
  const url = other.client_urls.find((it) => /^https?:\/\//.test(it));
  return url && `${url}/ui/${location.hash}`;
};
