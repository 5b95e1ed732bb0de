// The API lists sessions by their IDs, which are random, so a few workers would be lost among thousands of empty
// leases. The list is therefore read as a whole, up to a limit, and sorted here. The longer it is, the less often it
// is read.

import { call } from "../api.js";

const CALL_SIZE = 1000;
const CALLS_MAX = 10;
/** On average, an open page reads no more than 200 sessions a second. */
const MS_PER_SESSION = 5;

/**
 * `next` is the ID after which the unread sessions begin, if there are any.
 * @typedef {{rows: Api<"SessionInfo">[], next?: string, time: number, intervalMs: number}} SessionList
 */

/**
 * The sessions after an ID: first those with names, then those with contents, then the others.
 * @type {(after: string, previous?: SessionList) => Promise<SessionList>}
 */
export const loadSessions = async (after, previous) => {
  if (previous && Date.now() - previous.time < previous.intervalMs) return previous;
  const rows = /** @type {Api<"SessionInfo">[]} */ ([]);
  let next = /** @type {string | undefined} */ (after);
  let visited = 0;
  for (let calls = 0; next && calls < CALLS_MAX; calls++) {
    const { sessions, more } = await call("session/list", { after: next, limit: CALL_SIZE });
    rows.push(...sessions);
    // The member also visits the sessions that this user may not see.
    visited += more ? CALL_SIZE : sessions.length;
    next = more ? sessions.at(-1)?.session_id : undefined;
  }
  rows.sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name));
  return { rows, next, time: Date.now(), intervalMs: visited * MS_PER_SESSION };
};

/** @type {(session: Api<"SessionInfo">) => number} */
const rank = ({ name, keys }) => {
  if (name) return 0;
  return keys === "0" ? 2 : 1;
};
