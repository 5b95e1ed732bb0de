// The member that serves the console, and who is logged in there.

import { call } from "./api.js";

/** @type {Api<"InspectMemberResponse"> | undefined} */
let latest;
let hasFailed = false;
let clockOffset = 0;

export async function loadMember() {
  try {
    latest = await call("inspect/member");
    hasFailed = false;
  } catch (error) {
    hasFailed = true;
    throw error;
  }
  clockOffset = Number(latest.now_ms) - Date.now();
  return latest;
}

/** Pages are shown only once the member has responded. */
export function member() {
  if (!latest) throw new Error("the member has not responded yet");
  return latest;
}

/** The time on the member's clock, in Unix milliseconds. The browser's own may be wrong. */
export const now = () => Date.now() + clockOffset;

/** Whether the last poll succeeded. */
export const isFresh = () => !hasFailed;

export const isLeaderless = () => member().status.header.leader_id === "0";

/** The current view in another member's console, if it has an address. @type {(other: Api<"Member">) => string | undefined} */
export const consoleOf = (other) => {
  const url = other.client_urls.find((it) => /^https?:\/\//.test(it));
  return url && `${url}/ui/${location.hash}`;
};
