import { mayWriteUnder } from "../access.js";
import { call } from "../api.js";
import { html } from "../html.js";
import { loadNames } from "../paging.js";
import { href } from "../route.js";
import { count, counted, rounded } from "../text/format.js";
import { badge, button, muted, named } from "../widgets/basics.js";
import { emptyList, header, pager, panel, search, table } from "../widgets/layout.js";
import { putJob } from "./queue-actions.js";
import { queueFindings } from "./queue-findings.js";
import { remember, samplesOf } from "./queue-samples.js";

/** The settings that differ from the defaults; empty if none does. @type {(queue: Api<"QueueInfo">) => string} */
export const orderingText = ({ ordering: { halt_on_dead, fair, group_concurrency }, unordered }) =>
  [
    halt_on_dead && fair && "halts on dead jobs",
    !halt_on_dead && !fair && !unordered && group_concurrency === 1 && "does not halt on dead jobs",
    fair && "fair",
    unordered && "unordered",
    group_concurrency > 1 && `${count(group_concurrency)} per group`,
  ]
    .filter(Boolean)
    .join(", ");

/** @type {Page<{rows: Api<"QueueInfo">[], next?: string}>} */
export const queues = {
  section: "queues",
  title: () => "Queues",
  async load(params) {
    const page = await loadNames(
      params,
      (/** @type {Api<"QueueInfo">} */ it) => it.name,
      (request) => call("queue/list", { ...request, with_idle: true }).then((it) => [it.queues, it.more]),
    );
    remember(page.rows);
    return page;
  },
  view: ({ rows, next }) => [
    header({
      title: "Queues",
      actions: [
        search("Name prefix", "prefix"),
        search("Job number", "number", (text) => href("job", { number: text.trim() })),
        mayWriteUnder("_conclave/queue/") && button("Put job", () => putJob(), { kind: "primary" }),
      ],
    }),
    panel(
      rows.length > 0
        ? queueTable(rows)
        : emptyList(
            "queues",
            "A queue exists as soon as it has a job:",
            "conclave queue put mail 'to ann'",
            "conclave queue work mail -- cat",
          ),
    ),
    pager(next),
  ],
};

/** @type {(jobs: string) => View} */
const jobs = (jobs) => (jobs === "0" ? muted("0") : count(jobs));

/** @type {(rows: Api<"QueueInfo">[]) => View} */
const queueTable = (rows) =>
  table(rows, (it) => it.name, [
    ["Name", (it) => [named("queue", it.name), remark(orderingText(it))]],
    ["State", (it) => [state(it), stopped(it)], "medium"],
    ["Ready", (it) => jobs(it.ready), "number"],
    ["Running", (it) => jobs(it.claimed), "number"],
    ["Delayed", (it) => jobs(it.delayed), "number"],
    ["Retrying", (it) => jobs(it.retrying), "number"],
    ["Dead", (it) => jobs(it.dead), "number"],
    ["Done/s", doneRate, "number"],
  ]);

/** A second line in a cell. @type {(text: string | false) => View} */
const remark = (text) => text && html`<div class="remark muted">${text}</div>`;

/** @type {(queue: Api<"QueueInfo">) => View} */
const state = (queue) => {
  const [worst] = queueFindings(queue);
  if (worst) return badge(worst.tone, worst.label);
  return queue.claimed === "0" ? badge("neutral", queue.ready === "0" ? "idle" : "waiting") : badge("good", "working");
};

/** @type {(queue: Api<"QueueInfo">) => View} */
const stopped = ({ halted_groups, paused_groups, blocked, held, suspects, stopping }) => [
  remark(Number(suspects) > 0 && counted(suspects, "suspect")),
  remark(Number(stopping) > 0 && `${counted(stopping, "job")} still stopping`),
  remark(halted_groups !== "0" && counted(halted_groups, "halted group")),
  remark(Number(paused_groups) > 0 && counted(paused_groups, "paused group")),
  remark(Number(blocked) > Number(held) && counted(blocked, "blocked job")),
  remark(held !== "0" && counted(held, "held job")),
];

/** @type {(queue: Api<"QueueInfo">) => View} */
const doneRate = ({ name }) => {
  const rate = samplesOf(name)
    .rates((it) => it.totals.done)
    .at(-1)?.value;
  return rate ? rounded(rate) : muted(rate === 0 ? "0" : "–");
};
