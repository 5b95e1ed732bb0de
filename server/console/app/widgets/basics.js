import { html } from "../html.js";
import { href } from "../route.js";
import { visible } from "../text/bytes.js";
import { clipped, hexId } from "../text/format.js";

/** Users' text on one line. It cannot reorder what surrounds it. @type {(text: string, length?: number) => View} */
export const name = (text, length = 160) =>
  html`<bdi class="name">${visibleSpaces(visible(clipped(text, length)))}</bdi>`;

/** Names that differ only by a space at either end must not look the same. @type {(text: string) => string} */
const visibleSpaces = (text) => text.replace(/^ | $/g, "␣");

/** Drops the colors of a program's output, and unifies its line endings. @type {(text: string) => string} */
// biome-ignore lint/suspicious/noControlCharactersInRegex: A color code begins with ESC.
const plain = (text) => text.replace(/\x1b\[[\d;]*m/g, "").replace(/\r\n?/g, "\n");

/** The beginning of users' text, with its lines joined. @type {(text: string) => View} */
export const excerpt = (text) =>
  name(
    plain(text)
      .replace(/[\n\t][\n\t ]*/g, " ")
      .trim(),
  );

/** Users' text on several lines. @type {(text: string) => View} */
export const prose = (text) => html`<bdi class="prose">${visible(clipped(plain(text), 4096), "\n\t")}</bdi>`;

/** @type {(page: string, params: Params, label: View) => View} */
export const link = (page, params, label) => html`<a href=${href(page, params)}>${label}</a>`;

/** A link to the page of a lock, queue or election. @type {(page: string, text: string) => View} */
export const named = (page, text) => link(page, { name: text }, name(text));

/** @type {(id: string, label?: string) => View} */
export const sessionLink = (id, label) =>
  id === "0" ? muted("no session") : link("session", { id: hexId(id) }, label ? name(label) : mono(hexId(id)));

/** @type {(text: View) => View} */
export const mono = (text) => html`<span class="mono">${text}</span>`;

/** @type {(text: View) => View} */
export const muted = (text) => html`<span class="muted">${text}</span>`;

/** @type {(tone: Tone, label: View) => View} */
export const badge = (tone, label) => html`<span class="badge ${tone}">${label}</span>`;

/**
 * `about` completes the label for screen readers, where a table has many such buttons.
 * @type {(label: string, click: () => unknown, options?: {kind?: "primary" | "risky", about?: string}) => View}
 */
export const button = (label, click, { kind = "", about } = {}) => {
  const full = about ? `${label} ${visible(clipped(about, 80))}` : label;
  return html`<button type="button" class=${kind} aria-label=${full} @click=${click}>${label}</button>`;
};

/** Opens the console in another tab, where a proxy can show its sign-on page. @type {() => View} */
export const signOnLink = () => html`<a class="button" href="./" target="_blank">Sign in</a>`;

/** @type {(line: string) => View} */
export const command = (line) => html`<code class="command">${visible(clipped(line, 1200))}</code>`;
