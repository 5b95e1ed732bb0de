import { mayWrite } from "../access.js";
import { call } from "../api.js";
import { html } from "../html.js";
import { now } from "../member.js";
import { loadNames } from "../paging.js";
import { count, dateTime, duration } from "../text/format.js";
import { badge, button, link, mono, muted, name, named } from "../widgets/basics.js";
import { ask } from "../widgets/dialog.js";
import { card, empty, emptyList, facts, header, pager, panel, search, table } from "../widgets/layout.js";
import { eventTable, loadEvents } from "./events.js";
import { gapNotes, gapsOf } from "./gaps.js";
import { isRun, lastRuns, loadLastRuns, runsOf, runTable } from "./schedule-runs.js";

/** @import { Events } from "./events.js" */
/** @import { LastRuns } from "./schedule-runs.js" */

const EVENTS_SHOWN = 100;

/** @type {(params: Params) => Promise<{rows: Api<"ScheduleInfo">[], next?: string}>} */
const loadSchedules = (params) =>
  loadNames(
    params,
    (it) => it.schedule.name,
    (request) => call("queue/list_schedules", request).then((it) => [it.schedules, it.more]),
  );

/** @type {Page<{rows: Api<"ScheduleInfo">[], next?: string, runs: LastRuns}>} */
export const schedules = {
  section: "schedules",
  title: () => "Schedules",
  async load(params, previous) {
    const page = await loadSchedules(params);
    const names = page.rows.map((it) => it.schedule.name);
    return { ...page, runs: await loadLastRuns(names, previous?.runs) };
  },
  view: ({ rows, next, runs }) => [
    header({ title: "Schedules", actions: search("Name prefix", "prefix") }),
    panel(
      rows.length > 0
        ? scheduleTable(rows, runs)
        : emptyList(
            "schedules",
            "A schedule puts a job at set times:",
            "conclave queue schedule nightly reports all --cron '0 3 * * *'",
          ),
    ),
    pager(next),
  ],
};

/** @type {(rows: Api<"ScheduleInfo">[], runs: LastRuns) => View} */
const scheduleTable = (rows, runs) =>
  table(rows, (it) => it.schedule.name, [
    [
      "Name",
      (it) => [named("schedule", it.schedule.name), html`<div class="remark muted">${rule(it)} ${overflows(it)}</div>`],
    ],
    ["Queue", (it) => named("queue", it.schedule.job.queue), "short"],
    ["Last runs", (it) => lastRuns(runs.get(it.schedule.name)), "wide"],
    ["Next run", nextRun, "time"],
    ["Actions", buttons, "buttons"],
  ]);

/** @type {Page<{info?: Api<"ScheduleInfo">, list: Events}>} */
export const schedule = {
  section: "schedules",
  title: (params) => params.name ?? "Schedule",
  async load({ name: id }) {
    if (!id) throw new Error("the URL names no schedule");
    const [{ rows }, list] = await Promise.all([
      loadSchedules({ prefix: id }),
      loadEvents({ subject: "SCHEDULE", name: id, limit: EVENTS_SHOWN }),
    ]);
    return { info: rows.find((it) => it.schedule.name === id), list };
  },
  view: ({ info, list }, { name: id = "" }) => [
    header({ title: name(id), trail: [link("schedules", {}, "Schedules")], actions: info && buttons(info) }),
    panel(
      info
        ? facts([
            ["Queue", named("queue", info.schedule.job.queue)],
            ["Rule", [rule(info), " ", overflows(info)]],
            ["Next run", nextRun(info)],
          ])
        : empty("No such schedule", "It was deleted, or you may not read it."),
    ),
    pastOf(id, list),
  ],
};

/** @type {(id: string, list: Events) => View} */
const pastOf = (id, list) => {
  const runs = runsOf(list.events);
  const changes = list.events.filter((it) => it.subject === "SCHEDULE" && !isRun(it));
  return [
    card(
      "Runs",
      [
        gapNotes(gapsOf(list)),
        runs.length > 0
          ? runTable(runs, list.now_ms)
          : empty("None recorded", "Before 0.1.4, runs that were missed during a long outage left no event."),
        list.next !== "0" && html`<p class="caption">Only the last ${EVENTS_SHOWN} events are shown.</p>`,
      ],
      link("history", { subject: "schedule", name: id }, "All events"),
    ),
    changes.length > 0 && card("Changes", eventTable({ ...list, events: changes }, { hasSubject: false })),
  ];
};

/** @type {(info: Api<"ScheduleInfo">) => View} */
const rule = ({ schedule: { cron, zone, every_ms } }) =>
  cron ? [mono(name(cron)), " ", muted(name(zone || "UTC"))] : `every ${duration(every_ms)}`;

/** @type {(info: Api<"ScheduleInfo">) => View} */
const overflows = (it) => [
  it.waits_for_room && badge("warning", "waits for room"),
  it.overflows !== "0" && badge("warning", `${count(it.overflows)} skipped: queue full`),
];

/** @type {(schedule: Api<"ScheduleInfo">) => View} */
const nextRun = ({ next_ms }) =>
  next_ms === undefined
    ? muted("never")
    : html`${dateTime(next_ms)}<div class="muted">in ${duration(Math.max(1000, Number(next_ms) - now()))}</div>`;

/** @type {(info: Api<"ScheduleInfo">) => View} */
const buttons = ({ schedule: { name: id, job } }) =>
  mayWrite("schedule", id) && [
    mayWrite("queue", job.queue) && button("Run now", () => runNow(id, job.queue), { about: id }),
    button("Delete", () => remove(id), { kind: "risky", about: id }),
  ];

/** @type {(id: string, queue: string) => void} */
const runNow = (id, queue) =>
  ask({
    title: html`Run ${name(id)} now?`,
    body: html`<p>This puts its job into ${name(queue)}. Its run times stay as they are.</p>`,
    confirm: "Run now",
    async run() {
      const { number, duplicate } = await call("queue/run_schedule", { name: id });
      return duplicate ? `Job ${number} already has this schedule's key.` : `Put job ${number}.`;
    },
  });

/** @type {(id: string) => void} */
const remove = (id) =>
  ask({
    title: html`Delete the schedule ${name(id)}?`,
    body: html`<p>The jobs that it has put remain. A program that declares it at its start will create it again.</p>`,
    confirm: "Delete",
    isRisky: true,
    run: () => call("queue/unschedule", { name: id }).then(() => `Deleted the schedule ${id}.`),
  });
