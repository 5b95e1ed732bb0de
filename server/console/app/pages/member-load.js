// The throughput and latency of the cluster, from the counters of its members.

import { html } from "../html.js";
import { highestApplied, loadSamples, reportOf, reports } from "../load.js";
import { member } from "../member.js";
import { duration, rounded } from "../text/format.js";
import { muted, name } from "../widgets/basics.js";
import { chart } from "../widgets/chart.js";
import { card, columns } from "../widgets/layout.js";

/** @import { Report } from "../load.js" */
/** @typedef {(before: Report[], after: Report[], seconds: number) => number | undefined} Change */

export const loadCharts = () => columns([card("Throughput", throughput()), card("Latency", latency())]);

/** Names the members whose requests are left out. @type {() => View} */
export const unreported = () => {
  const missing = member().status.members.filter((it) => reports() && !reportOf(it.id));
  const names = missing.map((it) => it.name || it.peer_urls[0]).sort();
  return (
    names.length > 0 &&
    html`The figures leave out ${names.map((it, at) => [at > 0 && ", ", name(it)])}, which did not report.`
  );
};

/** @type {(memberId: string) => View} */
export const requestsTo = (memberId) => {
  const rates = loadSamples.rates((all) => reportOf(memberId, all)?.requests);
  const rate = reportOf(memberId) && rates.at(-1)?.value;
  return rate === undefined || Number.isNaN(rate) ? muted("unknown") : perSecond(rate);
};

/** @type {(value: number) => string} */
const perSecond = (value) => `${rounded(value)}/s`;

const throughput = () =>
  chart(
    [
      { label: "Requests", tone: "info", points: loadSamples.changes(requestRate) },
      { label: "Log entries", tone: "good", points: loadSamples.changes(entryRate) },
    ],
    perSecond,
  );

const latency = () =>
  chart(
    [
      { label: "Median", tone: "info", points: loadSamples.changes(quantile(0.5)) },
      { label: "99th percentile", tone: "warning", points: loadSamples.changes(quantile(0.99)) },
    ],
    duration,
  );

/** How much a counter has grown at the members that are in both samples. `NaN` after a restart. @type {(before: Report[], after: Report[], of: (report: Report) => string) => number} */
const growth = (before, after, of) => {
  const added = after.flatMap((it) => {
    const earlier = reportOf(it.member_id, before);
    return earlier ? [Number(of(it)) - Number(of(earlier))] : [];
  });
  return added.length === 0 || added.some((it) => it < 0) ? Number.NaN : added.reduce((sum, it) => sum + it);
};

/** @type {Change} */
const requestRate = (before, after, seconds) => growth(before, after, (it) => it.requests) / seconds;

/** All members apply the same entries. @type {Change} */
const entryRate = (before, after, seconds) => {
  const added = highestApplied(after) - highestApplied(before);
  return added < 0 ? Number.NaN : added / seconds;
};

/** Estimates a quantile of the requests between two samples, in milliseconds, if there were any. @type {(part: number) => Change} */
const quantile = (part) => (before, after) => {
  const buckets = after[0].latencies;
  const counts = buckets.map((_, at) => growth(before, after, (it) => it.latencies[at].count));
  let rank = part * counts.reduce((sum, it) => sum + it);
  if (Number.isNaN(rank)) return rank;
  if (rank === 0) return undefined;
  let low = 0;
  for (const [at, inBucket] of counts.entries()) {
    const high = Number(buckets[at].up_to_us ?? low);
    if (rank <= inBucket) return (low + ((high - low) * rank) / inBucket) / 1000;
    [rank, low] = [rank - inBucket, high];
  }
  return low / 1000;
};
