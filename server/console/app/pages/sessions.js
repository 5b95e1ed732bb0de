import { call, etcd } from "../api.js";
import { html } from "../html.js";
import { PAGE_SIZE } from "../paging.js";
import { INTERVAL_MS } from "../poller.js";
import { changed } from "../route.js";
import { keyText } from "../text/bytes.js";
import { count, counted, dateTime, duration, hexId, parseId } from "../text/format.js";
import { badge, button, link, mono, muted, name, named, sessionLink } from "../widgets/basics.js";
import { ask } from "../widgets/dialog.js";
import { card, empty, emptyList, facts, header, pager, panel, table } from "../widgets/layout.js";
import { byCaller, eventTable, loadEvents, moreGrants } from "./events.js";
import { gapNotes, gapsOf, interval, isEndUnknown } from "./gaps.js";
import { loadSessions } from "./session-list.js";
import { loadSlotsOf } from "./slot-names.js";

/** @import { Events } from "./events.js" */
/** @import { SessionList } from "./session-list.js" */
/** @import { SlotsOf } from "./slot-names.js" */

const EVENTS_SHOWN = 20;

/**
 * `from` is the ID after which the list begins, and `after` the number of its rows on earlier pages.
 * @type {Page<SessionList>}
 */
export const sessions = {
  section: "sessions",
  title: () => "Sessions",
  load: ({ from }, previous) => loadSessions(parseId(from ?? "0"), previous),
  view(list, { from, after }) {
    const start = Math.max(Number(after) || 0, 0);
    const end = start + PAGE_SIZE;
    const rows = list.rows.slice(start, end);
    return [
      header({
        title: "Sessions",
        note: [
          "Locks, claimed jobs and leased keys end with their session. ",
          link("history", { subject: "session" }, "Expired and revoked sessions"),
        ],
      }),
      extent(list, from),
      panel(
        rows.length > 0
          ? sessionTable(rows)
          : emptyList("sessions", "Every program that holds something has one:", "conclave lock deploy -- sleep 60"),
      ),
      pager(end < list.rows.length ? changed({ after: String(end) }) : undefined),
    ];
  },
};

/** Says how a long list is sorted and updated, and what it lacks. @type {(list: SessionList, from?: string) => View} */
const extent = ({ rows, next, intervalMs }, from) => {
  if (rows.length <= PAGE_SIZE && intervalMs <= INTERVAL_MS && !next && !from) return undefined;
  const parts = [
    `${counted(rows.length, "session")}, those with names or items first. `,
    intervalMs > INTERVAL_MS && `The list is updated about every ${duration(intervalMs)}. `,
    from && ["Sessions with lower IDs are left out. ", link("sessions", {}, "Back to the start"), " "],
    next && ["Sessions with higher IDs are left out. ", link("sessions", { from: hexId(next) }, "List those")],
  ];
  return html`<p class="muted">${parts}</p>`;
};

/** @type {(rows: Api<"SessionInfo">[]) => View} */
const sessionTable = (rows) =>
  table(rows, (it) => it.session_id, [
    ["Name", (it) => sessionLink(it.session_id, it.name || "(unnamed)")],
    ["ID", (it) => mono(hexId(it.session_id)), "medium"],
    ["User", (it) => it.user && name(it.user)],
    ["Address", (it) => it.address && name(it.address)],
    ["Age", (it) => duration(it.age_ms), "number"],
    ["TTL", (it) => duration(it.ttl_ms), "number"],
    ["Items", (it) => (it.keys === "0" ? muted("0") : count(it.keys)), "number"],
  ]);

/** @type {Page<{found?: Api<"InspectSessionResponse">, list: Events, slotsOf: SlotsOf}>} */
export const session = {
  section: "sessions",
  title: ({ id }) => `Session ${id ?? ""}`,
  async load({ id }) {
    const session_id = parseId(id);
    const [found, list, slotsOf] = await Promise.all([
      call("inspect/session", { session_id }),
      loadEvents({ subject: "SESSION", name: hexId(session_id), limit: EVENTS_SHOWN }),
      loadSlotsOf(),
    ]);
    return { found: found.session && found, list, slotsOf };
  },
  view: ({ found, list, slotsOf }, { id = "" }) => [
    header({
      title: name(found?.session.name || list.events.find((it) => it.holder)?.holder.name || `Session ${id}`),
      trail: [link("sessions", {}, "Sessions")],
      actions: found && button("End session", () => end(found.session), { kind: "risky" }),
    }),
    found ? details(found, slotsOf) : panel(ending(list)),
    pastOf(id, list, slotsOf, found?.session),
  ],
};

/** A session that its program closes has no event of its own. @type {(list: Events) => import("./events.js").Event | undefined} */
const endOf = (list) =>
  list.events.find((it) => it.subject === "SESSION") ?? list.events.find((it) => it.action === "closed");

/** @type {(list: Events) => View} */
const ending = (list) => {
  const last = endOf(list);
  if (!last)
    return empty(
      "No such session",
      "It has ended, or belongs to another user. No event records that a program closed its session, or that an etcd lease ended.",
    );
  if (last.unknown && isEndUnknown(last))
    return empty(
      "When this session ended is unknown",
      `It was open in a backup that was restored, and may have ended at any time ${interval(last.unknown)}.`,
    );
  const how =
    last.action === "expired"
      ? "It expired: no renewal arrived within its TTL."
      : ["It was ", last.action, byCaller(last), "."];
  return empty(`This session ended at ${dateTime(last.time_ms)}`, how);
};

/** `info` is absent if the session is gone. @type {(id: string, list: Events, slotsOf: SlotsOf, info?: Api<"SessionInfo">) => View} */
const pastOf = (id, list, slotsOf, info) => {
  // The slots that it owns are counted above.
  const events = list.events.filter((it) => it.action !== "held" || !slotsOf(it.name));
  const openedMs = info && Number(list.now_ms) - Number(info.age_ms);
  const gaps = gapsOf(list, openedMs, Number(endOf(list)?.time_ms ?? list.now_ms));
  if (events.length + gaps.length === 0) return undefined;
  return card(
    "History",
    [gapNotes(gaps), events.length > 0 && eventTable({ ...list, events }), moreGrants(list)],
    link("history", { subject: "session", name: hexId(parseId(id)) }, "All events"),
  );
};

/** @type {(found: Api<"InspectSessionResponse">, slotsOf: SlotsOf) => View} */
const details = ({ session: info, grants, places, jobs, keys, truncated }, slotsOf) => {
  const bySlots = Map.groupBy(grants, (it) => (it.candidate ? slotsOf(it.lock) : undefined));
  const slots = [...bySlots].flatMap(([id, owned]) => (id ? [{ id, owned: owned.length }] : []));
  const contended = [
    ...(bySlots.get(undefined) ?? []).map((grant) => ({ grant, holds: true })),
    ...places.map((it) => ({ grant: it.contends, holds: false })),
  ];
  const locks = contended.flatMap(({ grant, holds }) =>
    [grant.lock, ...grant.other_locks].map((lock) => ({ ...grant, lock, holds })),
  );
  const metadata = Object.entries(info.metadata).sort();
  return [
    panel(
      facts([
        ["ID", mono(hexId(info.session_id))],
        ["User", info.user && name(info.user)],
        ["Address", info.address && name(info.address)],
        ["Age", duration(info.age_ms)],
        ["TTL", duration(info.ttl_ms)],
        ...metadata.map(([label, value]) => /** @type {[View, View]} */ ([name(label), name(value)])),
      ]),
    ),
    locks.length > 0 && card("Locks and elections", lockTable(locks)),
    slots.length > 0 && card("Slots", slotsTable(slots, truncated)),
    jobs.length > 0 && card("Claimed jobs", jobTable(jobs)),
    keys.length > 0 &&
      card(
        "Keys",
        table(keys.map(keyText), (key) => key, [["Key", (key) => link("key", { key }, name(key))]]),
      ),
    truncated
      ? html`<p class="muted">Not everything is listed: ${count(info.keys)} items are bound to this session.</p>`
      : locks.length + slots.length + jobs.length + keys.length === 0 && panel(empty("It holds no lock, job or key")),
  ];
};

/** @type {(rows: (Api<"Grant"> & {holds: boolean})[]) => View} */
const lockTable = (rows) =>
  table(rows, (it) => `${it.token} ${it.lock}`, [
    ["Name", (it) => named(it.candidate ? "election" : "lock", it.lock)],
    [
      "State",
      (it) => (it.holds ? badge("good", it.candidate ? "leads" : "holds") : badge("warning", "waits")),
      "medium",
    ],
    ["Token", (it) => mono(it.token), "medium"],
    ["Owner", (it) => it.owner && name(it.owner)],
  ]);

/** @type {(rows: {id: string, owned: number}[], isPartial: boolean) => View} */
const slotsTable = (rows, isPartial) =>
  table(rows, (it) => it.id, [
    ["Name", (it) => named("slot-map", it.id)],
    ["Owned", (it) => `${isPartial ? "at least " : ""}${count(it.owned)}`, "medium"],
  ]);

/** @type {(rows: Api<"JobInfo">[]) => View} */
const jobTable = (rows) =>
  table(rows, (it) => it.number, [
    ["Job", (it) => link("job", { number: it.number }, mono(it.number))],
    ["Queue", (it) => named("queue", it.job.queue)],
    ["Attempt", (it) => count(it.attempts), "number"],
    ["Age", (it) => duration(it.age_ms), "number"],
  ]);

/** @type {(info: Api<"SessionInfo">) => void} */
const end = ({ session_id, name: label }) =>
  ask({
    title: html`End the session ${name(label || hexId(session_id))}?`,
    body: html`<p>Its locks are released, its jobs run again, and its keys are deleted. Its program may not stop at once.</p>`,
    confirm: "End session",
    isRisky: true,
    // Unlike a close, a revocation honors lock-delays.
    run: () => etcd("lease/revoke", { ID: session_id }).then(() => "Ended the session."),
  });
