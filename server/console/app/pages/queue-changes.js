// Who has changed a queue, without the failed attempts that would bury it.

import { link } from "../widgets/basics.js";
import { card, empty } from "../widgets/layout.js";
import { eventTable, loadEvents } from "./events.js";
import { gapNotes, gapsOf } from "./gaps.js";

/** @import { Events } from "./events.js" */

const CHANGES_SHOWN = 10;

/** @type {(queue: string) => Promise<Events>} */
export const loadChanges = (name) => loadEvents({ subject: "QUEUE", name, calls_only: true, limit: CHANGES_SHOWN });

/** @type {(queue: string, changes: Events) => View} */
export const changesView = (name, changes) =>
  card(
    "Recent changes",
    [
      gapNotes(gapsOf(changes)),
      changes.events.length > 0
        ? eventTable(changes, { hasSubject: false })
        : empty("None recorded", "Purges, pauses, redrives, cancellations and settings appear here."),
    ],
    link("history", { subject: "queue", name }, "All events"),
  );
