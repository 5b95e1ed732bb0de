// Draws who holds and who waits for which lock. Labels are HTML, and only the edges are SVG.

import { html, svg } from "../html.js";
import { named } from "../widgets/basics.js";
import { card } from "../widgets/layout.js";
import { party } from "./contenders.js";

/** @typedef {{lock: string, by: Api<"Contender">, isDeadlocked: boolean}} Edge */

const EDGES_MAX = 16;
/** Holders and waiters per lock, unless they are deadlocked. */
const PER_LOCK = 3;

/** Omitted if nobody waits. @type {(locks: Api<"LockInfo">[], deadlocks: Api<"Deadlock">[]) => View} */
export const waitGraph = (locks, deadlocks) => {
  const all = edgesOf(locks, deadlocks);
  const edges = all.slice(0, EDGES_MAX);
  if (edges.length === 0) return undefined;
  const [left, right] = [nodes(edges, partyOf), nodes(edges, (edge) => edge.lock)];
  const rows = Math.max(left.length, right.length);
  // Each column spreads its nodes evenly over the height.
  /** @type {(column: Edge[][], edge: Edge) => number} */
  const y = (column, edge) => ((column.findIndex((node) => node.includes(edge)) + 0.5) * rows) / column.length;
  const curves = edges.map((edge) => {
    const kind = `${edge.by.place === "0" ? "holds" : "waits"} ${edge.isDeadlocked ? "danger" : ""}`;
    return svg`<path class=${kind} d="M0 ${y(left, edge)}C.5 ${y(left, edge)} .5 ${y(right, edge)} 1 ${y(right, edge)}"/>`;
  });
  const drawing = html`
    <div class="graph">
      ${column("Contenders", left, (edge) => party(edge.by))}
      <div><svg viewBox="0 0 1 ${rows}" preserveAspectRatio="none" aria-hidden="true">${curves}</svg></div>
      ${column("Locks", right, (edge) => named("lock", edge.lock))}
    </div>
    <p class="caption legend">
      <span class="holds">holds or blocks</span><span class="waits">waits for</span>
      ${deadlocks.length > 0 ? html`<span class="holds danger">deadlock</span>` : undefined}
      ${all.length > edges.length || locks.some(isCrowded) ? html`<span>Not all contenders are drawn.</span>` : undefined}
    </p>`;
  return card("Wait graph", drawing);
};

/** @type {(lock: Api<"LockInfo">) => boolean} */
const isCrowded = (lock) =>
  Number(lock.waiters_total) > PER_LOCK || (lock.waiters_total !== "0" && Number(lock.other_holders_total) >= PER_LOCK);

/** @type {(edge: Edge) => string} */
const partyOf = ({ by }) => `${by.session_id} ${by.owner}`;

/** Deadlocks first. @type {(locks: Api<"LockInfo">[], deadlocks: Api<"Deadlock">[]) => Edge[]} */
const edgesOf = (locks, deadlocks) => {
  const stuck = deadlocks.flatMap(({ waits }) =>
    waits.flatMap(({ lock, waiter, blocker }) => [blocker, waiter].map((by) => ({ lock, by, isDeadlocked: true }))),
  );
  const contended = locks.filter((lock) => lock.waiters.length > 0);
  const others = contended.flatMap(({ name, holder, other_holders, waiters }) =>
    [holder, ...other_holders.slice(0, PER_LOCK - 1), ...waiters.slice(0, PER_LOCK)]
      .sort((a, b) => a.session_name.localeCompare(b.session_name))
      .map((by) => ({ lock: name, by, isDeadlocked: false })),
  );
  return nodes([...stuck, ...others], (edge) => edge.by.key).map(([first]) => first);
};

/** Groups edges, in the order of their first appearance. @type {(edges: Edge[], idOf: (edge: Edge) => string) => Edge[][]} */
const nodes = (edges, idOf) => [...Map.groupBy(edges, idOf).values()];

/** @type {(label: string, all: Edge[][], title: (edge: Edge) => View) => View} */
const column = (label, all, title) => html`
  <ul aria-label=${label}>
    ${all.map((edges) => html`<li><div class=${edges.some((edge) => edge.isDeadlocked) ? "danger" : ""}>${title(edges[0])}</div></li>`)}
  </ul>`;
