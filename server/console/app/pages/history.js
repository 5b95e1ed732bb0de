import { ApiError, messageOf } from "../api.js";
import { html } from "../html.js";
import { member } from "../member.js";
import { PAGE_SIZE } from "../paging.js";
import { changed, href } from "../route.js";
import { parseTime } from "../text/format.js";
import { link, prose } from "../widgets/basics.js";
import { choice, field } from "../widgets/dialog.js";
import { checkbox, filters, timeField } from "../widgets/filters.js";
import { empty, header, pager, panel } from "../widgets/layout.js";
import { eventTable, loadEvents, moreGrants } from "./events.js";
import { gapNotes, gapsOf } from "./gaps.js";

/** Each subject's name in URLs, its label, and its name in the API. */
const SUBJECTS = /** @type {const} */ ([
  ["any", "Everything", "ANY"],
  ["lock", "Locks and elections", "LOCK"],
  ["session", "Sessions", "SESSION"],
  ["queue", "Queues and jobs", "QUEUE"],
  ["schedule", "Schedules", "SCHEDULE"],
  ["keys", "Deleted keys", "KEYS"],
]);
const SUBJECTS_OF_ROOT = /** @type {const} */ ([
  ...SUBJECTS,
  ["user", "Users", "USER"],
  ["role", "Roles", "ROLE"],
  ["member", "Members", "MEMBER"],
  ["cluster", "The cluster", "CLUSTER"],
]);

/** What can happen to a subject without an event. @type {Params} */
const UNRECORDED = {
  any: "Routine work leaves none, such as a lock that is held for less than a second, or a job that succeeds at once.",
  lock: "A lock that is released within a second leaves none.",
  session: "A session has none while it is open, or if its program closed it. Nor has an etcd lease.",
  queue: "Jobs have none while they wait or run, or if they succeed at once.",
  schedule: "Before 0.1.4, runs that were missed during a long outage left none.",
  keys: "Puts, deletes of single keys, and keys that expire with their lease leave none.",
};

/** @type {Page<{list?: import("./events.js").Events, problem?: string}>} */
export const history = {
  section: "history",
  title: () => "History",
  async load(params) {
    const { subject: id = "any", name, user, calls, after } = params;
    const subject = SUBJECTS_OF_ROOT.find(([it]) => it === id)?.[2];
    if (!subject) throw new Error("the history has no such subject");
    const [since_ms, until_ms] = intervalOf(params).map((it) => it?.toString());
    try {
      return {
        list: await loadEvents({
          subject,
          name,
          user,
          since_ms,
          until_ms,
          calls_only: Boolean(calls),
          before: after,
          limit: PAGE_SIZE,
        }),
      };
    } catch (error) {
      // The form stays, so that the filter can be corrected.
      if (error instanceof ApiError && [400, 403].includes(error.status)) return { problem: messageOf(error) };
      throw error;
    }
  },
  view: ({ list, problem }, params) => [
    header({ title: "History", note: "What happened, and who did it. Routine work that is fast leaves no event." }),
    panel(form(params)),
    list && results(list, params),
    problem && panel(empty("This cannot be shown", prose(problem))),
  ],
};

/** Times are entered in whole seconds. @type {(params: Params) => [number | undefined, number | undefined]} */
const intervalOf = ({ since, until }) => [
  since ? parseTime(since) : undefined,
  until ? parseTime(until) + 999 : undefined,
];

/** @type {(params: Params) => View} */
const form = ({ subject = "any", name, user, since, until, calls }) =>
  filters("Filter", (entered) => href("history", entered), [
    choice(
      "Subject",
      "subject",
      (member().is_root ? SUBJECTS_OF_ROOT : SUBJECTS).map(([id, label]) => [id, label]),
      subject,
    ),
    field("Name", "name", { value: name, isOptional: true }),
    field("By user", "user", { value: user, isOptional: true }),
    timeField("Since", "since", since),
    timeField("Until", "until", until),
    checkbox("Only administrative calls", "calls", Boolean(calls)),
  ]);

/** @type {(list: import("./events.js").Events, params: Params) => View} */
const results = (list, params) => [
  panel([
    gapNotes(gapsOf(list, ...intervalOf(params))),
    list.events.length > 0 ? eventTable(list) : nothingFound(params),
    moreGrants(list),
  ]),
  pager(list.next === "0" ? undefined : changed({ after: list.next })),
];

/** @type {(params: Params) => View} */
const nothingFound = (params) => {
  const { subject = "any", calls } = params;
  const unrecorded = !calls && UNRECORDED[subject];
  const held =
    ["any", "lock"].includes(subject) && html` See also ${link("locks", {}, "the locks that are held now")}.`;
  return Object.keys(params).length > 0
    ? empty("No matching events that you may see", [unrecorded, held, " ", link("history", {}, "Show all")])
    : empty("No events that you may see", [unrecorded, held, " To leave an event:"], "conclave lock deploy -- sleep 2");
};
