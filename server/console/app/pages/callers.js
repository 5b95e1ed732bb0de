// Who sends the most requests, to all members together.

import { html } from "../html.js";
import { reports } from "../load.js";
import { member } from "../member.js";
import { count, rounded } from "../text/format.js";
import { muted, name } from "../widgets/basics.js";
import { card, empty, table } from "../widgets/layout.js";
import { unreported } from "./member-load.js";

/** @typedef {{user: string, address: string, requests: number, perSecond: number, methods: Map<string, number>}} Caller */

const CALLERS_SHOWN = 10;
const METHODS_SHOWN = 3;

/** @type {() => View} */
export const callersView = () => {
  const all = reports() ?? [];
  if (all.length === 0) return undefined;
  const busiest = merged(all).sort((a, b) => b.perSecond - a.perSecond);
  return card("Busiest callers", [
    busiest.length > 0 ? callerTable(busiest.slice(0, CALLERS_SHOWN)) : empty("No requests"),
    html`<p class="caption"><span>
      Up to a minute of requests. ${unreported() || "All members have reported."}
      Behind a proxy, the address is the proxy's. ${!member().is_root && "Only root sees other users."}
    </span></p>`,
  ]);
};

/** @type {(caller: {user: string, address: string}) => string} */
const idOf = ({ user, address }) => `${address} ${user}`;

/** Each member's counts cover an interval of its own. @type {(all: import("../load.js").Report[]) => Caller[]} */
const merged = (all) => {
  /** @type {Map<string, Caller>} */
  const byId = new Map();
  for (const { callers, interval_ms } of all) {
    for (const it of callers) {
      const sum = byId.get(idOf(it)) ?? { ...it, requests: 0, perSecond: 0, methods: new Map() };
      sum.requests += Number(it.requests);
      sum.perSecond += Number(it.requests) / Math.max(Number(interval_ms) / 1000, 1);
      for (const [method, requests] of Object.entries(it.methods))
        sum.methods.set(method, (sum.methods.get(method) ?? 0) + Number(requests));
      byId.set(idOf(it), sum);
    }
  }
  return [...byId.values()];
};

/** @type {(rows: Caller[]) => View} */
const callerTable = (rows) =>
  table(rows, idOf, [
    ["User", (it) => (it.user ? name(it.user) : muted("no login")), "medium"],
    ["Address", (it) => (it.address ? name(it.address) : muted("Unix socket")), "medium"],
    ["Per second", (it) => rounded(it.perSecond), "number"],
    ["Requests", (it) => count(it.requests), "number"],
    ["Mostly", methods, "text"],
  ]);

/** @type {(caller: Caller) => View} */
const methods = (caller) =>
  [...caller.methods]
    .sort(([, a], [, b]) => b - a)
    .slice(0, METHODS_SHOWN)
    .map(([method, requests], at) => [at > 0 && ", ", name(method), " ", muted(count(requests))]);
