// Safe points, and the pins and holds that keep them from advancing.

import { mayWrite } from "../access.js";
import { call } from "../api.js";
import { html } from "../html.js";
import { now } from "../member.js";
import { loadNames } from "../paging.js";
import { count, dateTime, duration } from "../text/format.js";
import { badge, button, link, mono, muted, name, named, sessionLink } from "../widgets/basics.js";
import { ask } from "../widgets/dialog.js";
import { card, empty, emptyList, facts, findings, header, pager, panel, search, table } from "../widgets/layout.js";
import { timestampsAhead } from "./cluster-findings.js";

/** Clients move their pins every ten seconds, so a short delay is normal. */
const BLOCKED_WARNING_MS = 60_000;

/** @type {Page<{rows: Api<"SafePointInfo">[], next?: string}>} */
export const timestamps = {
  section: "timestamps",
  title: () => "Timestamps",
  load: (params) =>
    loadNames(
      params,
      (/** @type {Api<"SafePointInfo">} */ it) => it.name,
      (request) => call("safe_point/list", request).then((it) => [it.safe_points, it.more]),
    ),
  view: ({ rows, next }) => [
    header({ title: "Timestamps", actions: search("Name prefix", "prefix") }),
    findings(timestampsAhead()),
    panel(
      rows.length > 0
        ? safePointTable(rows)
        : emptyList(
            "safe points",
            "A safe point tells a store which old versions it may delete:",
            "conclave tso safe-point db --advance --keep 10m",
          ),
    ),
    pager(next),
  ],
};

/** @type {Page<Api<"ShowSafePointResponse">>} */
export const safePoint = {
  section: "timestamps",
  title: (params) => params.name ?? "Safe point",
  load: (params) => call("safe_point/show", { name: params.name }),
  view: ({ info, pins, holds }) => [
    header({ title: name(info.name), trail: [link("timestamps", {}, "Timestamps")] }),
    findings(timestampsAhead()),
    card(
      "Safe point",
      facts([
        ["Timestamp", mono(info.safe_point)],
        ["Time", timeOf(info.safe_point)],
        ["Age", ageOf(info.safe_point)],
        ["Blocked", blocked(info)],
      ]),
    ),
    card("Pins", [pins.length > 0 ? pinTable(pins) : empty("No pins"), unlisted(info.pins, pins)]),
    card("Holds", [holds.length > 0 ? holdTable(info.name, holds) : empty("No holds"), unlisted(info.holds, holds)]),
  ],
};

/** @type {(timestamp: string) => string} */
const unixMillis = (timestamp) => String(BigInt(timestamp) >> 18n);

/** @type {(timestamp: string) => View} */
const timeOf = (timestamp) => (timestamp === "0" ? muted("never advanced") : dateTime(unixMillis(timestamp)));

/** Timestamps may be ahead of the clock. @type {(timestamp: string) => View} */
const ageOf = (timestamp) => timestamp !== "0" && duration(Math.max(now() - Number(unixMillis(timestamp)), 0));

/** @type {(info: Api<"SafePointInfo">) => View} */
const blocked = ({ blocked_ms, holds }) => {
  const delay = `by ${duration(blocked_ms)}`;
  if (Number(blocked_ms) >= BLOCKED_WARNING_MS) return badge("warning", delay);
  // A healthy pin lags by up to ten seconds, however short its transactions are.
  return Number(blocked_ms) > 0 && Number(holds) > 0 ? delay : muted("no");
};

/** @type {(total: string, listed: unknown[]) => View} */
const unlisted = (total, { length }) =>
  Number(total) > length && html`<p class="caption">And ${count(Number(total) - length)} more.</p>`;

/** @type {(rows: Api<"SafePointInfo">[]) => View} */
const safePointTable = (rows) =>
  table(rows, (it) => it.name, [
    ["Safe point", (it) => named("safe-point", it.name)],
    ["Time", (it) => timeOf(it.safe_point), "wide"],
    ["Age", (it) => ageOf(it.safe_point), "number"],
    ["Pins", (it) => count(it.pins), "number"],
    ["Holds", (it) => count(it.holds), "number"],
    ["Blocked", blocked, "medium"],
  ]);

/** @type {(pins: Api<"SafePointPin">[]) => View} */
const pinTable = (pins) =>
  table(pins, (it) => it.session_id, [
    ["Session", (it) => sessionLink(it.session_id, it.session_name)],
    ["Timestamp", (it) => mono(it.at), "wide"],
    ["Age", (it) => ageOf(it.at), "number"],
  ]);

/** @type {(store: string, holds: Api<"SafePointHold">[]) => View} */
const holdTable = (store, holds) =>
  table(holds, (it) => it.id, [
    ["Hold", (it) => name(it.id)],
    ["Timestamp", (it) => mono(it.at), "wide"],
    ["Age", (it) => ageOf(it.at), "number"],
    ["Expires", (it) => (it.expires_in_ms === "0" ? muted("expired") : `in ${duration(it.expires_in_ms)}`), "medium"],
    [
      "Actions",
      (it) =>
        mayWrite("safe-point", store) && button("Release", () => release(store, it), { kind: "risky", about: it.id }),
      "action",
    ],
  ]);

/** @type {(store: string, hold: Api<"SafePointHold">) => void} */
const release = (store, { id, at }) =>
  ask({
    title: html`Release the hold ${name(id)} of ${name(store)}?`,
    body: html`<p>The store may then delete its versions of ${timeOf(at)}. A backup that still reads them would fail.</p>`,
    confirm: "Release",
    isRisky: true,
    run: () =>
      call("safe_point/release", { name: store, id }).then((it) =>
        it.released ? `Released ${id}.` : "The hold had already ended.",
      ),
  });
