// What the list of groups and a job's page share: a group's rate and pause in words, and its buttons.

import { mayWrite } from "../access.js";
import { call } from "../api.js";
import { html } from "../html.js";
import { count, duration } from "../text/format.js";
import { button, name } from "../widgets/basics.js";
import { ask, field, integer } from "../widgets/dialog.js";

/** Such as "5 per 1 s". @type {(rate: Api<"GroupRate">) => string} */
export const rateText = ({ rate_max, rate_period_ms }) => `${count(rate_max)} per ${duration(rate_period_ms)}`;

/** How long a group stays paused, to follow that word. @type {(group: Api<"GroupInfo">) => string} */
export const pauseText = ({ left_ms }) =>
  left_ms === undefined ? "until resumed" : `for ${duration(Math.max(1000, Number(left_ms)))} more`;

/**
 * Pause or Resume, if the user may. `onChanged` is awaited before the dialog closes.
 * @type {(queue: string, group: Api<"GroupInfo">, onChanged?: () => Promise<void>) => View}
 */
export const groupButton = (queue, { name: group, paused }, onChanged) => {
  if (!mayWrite("queue", queue)) return undefined;
  /** @type {Configure} */
  const configure = (changes) => call("queue/configure_group", { queue, group, ...changes }).finally(onChanged);
  const about = `the group ${group}`;
  if (paused) return button("Resume", () => resume(group, configure), { about });
  return button("Pause", () => pause(group, configure), { about });
};

/** @typedef {(changes: RequestOf<"queue/configure_group">) => Promise<unknown>} Configure */

/** @type {(group: string, configure: Configure) => void} */
const pause = (group, configure) =>
  ask({
    title: html`Pause the group ${name(group)}?`,
    body: [
      html`<p>None of its jobs starts meanwhile. Running jobs finish, new ones are accepted, and other groups go on.</p>`,
      field("Duration in seconds", "seconds", { hint: "until you resume it", isOptional: true }),
    ],
    confirm: "Pause",
    async run(entered) {
      await configure({ paused: true, pause_ms: pauseMs(entered("seconds")) });
      return `Paused the group ${group}.`;
    },
  });

/** `undefined` for a pause without an end. @type {(text: string) => string | undefined} */
const pauseMs = (text) => {
  if (text.trim() === "") return undefined;
  const seconds = integer("the duration", text);
  if (seconds <= 0n) throw new Error("the duration must be positive");
  return String(seconds * 1000n);
};

/** @type {(group: string, configure: Configure) => void} */
const resume = (group, configure) =>
  ask({
    title: html`Resume the group ${name(group)}?`,
    body: html`<p>This also ends a pause that a worker has asked for.</p>`,
    confirm: "Resume",
    run: () => configure({ paused: false }).then(() => `Resumed the group ${group}.`),
  });
