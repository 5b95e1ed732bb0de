import { html } from "../html.js";
import { decode, escaped, fromBase64, hexDump, textStart, toBase64, unescaped, utf8, visible } from "../text/bytes.js";
import { diffLines } from "../text/diff.js";
import { clipped, counted, size } from "../text/format.js";
import { indented } from "../text/json.js";
import { button, mono, muted, name } from "./basics.js";
import { choice } from "./dialog.js";

/** More text would slow the page down; the download has all of it. */
const TEXT_SHOWN = 32_768;
const BYTES_SHOWN = 2048;
const DIFF_LINES_SHOWN = 400;
/** Unchanged lines around a change. */
const CONTEXT = 3;
const LINES = "\n\t";

/**
 * The beginning of a value, on one line. `isCut` says that this is only its beginning.
 * @type {(base64: string, options?: {isCut?: boolean}) => View}
 */
export const preview = (base64, { isCut = false } = {}) => {
  if (!base64) return muted("empty");
  const bytes = fromBase64(base64.slice(0, 400));
  const text = isCut ? textStart(bytes) : decode(bytes);
  return mono(name((text ?? escaped(bytes, LINES)).replace(/[\n\t]+/g, " ").trim() + (isCut ? "…" : "")));
};

/** @type {(text: string, label: string, kind?: string) => View} */
const block = (text, label, kind = "") =>
  html`<pre class="value ${kind}" tabindex="0" role="region" aria-label=${label}>${visible(clipped(text, TEXT_SHOWN), LINES)}</pre>`;

/** JSON text, indented. @type {(text: string, label: string) => View} */
export const jsonView = (text, label) => block(indented(text, TEXT_SHOWN), label);

/** The beginning that remains of a value of `total` bytes. @type {(base64: string, total: string, label: string) => View} */
export const remainderView = (base64, total, label) => {
  const bytes = fromBase64(base64);
  const text = textStart(bytes);
  return [
    text === undefined ? block(hexDump(bytes), label, "hex") : block(`${text}…`, label),
    html`<p class="caption">Only the first ${size(bytes.length)} of ${size(total)} are kept.</p>`,
  ];
};

/**
 * A value as text, or else as a hex dump. The download is never indented.
 * @type {(base64: string | undefined, label: string, options?: {indentsJson?: boolean}) => View}
 */
export const valueView = (base64, label, { indentsJson = false } = {}) => {
  const bytes = fromBase64(base64);
  const decoded = decode(bytes);
  const text = decoded && indentsJson ? indented(decoded, TEXT_SHOWN) : decoded;
  const isCut = text === undefined ? bytes.length > BYTES_SHOWN : text.length > TEXT_SHOWN;
  const shown = text === undefined ? block(hexDump(bytes.subarray(0, BYTES_SHOWN)), label, "hex") : block(text, label);
  return html`
    ${bytes.length > 0 && shown}
    <div class="caption">
      <span>${bytes.length ? `${size(bytes.length)}, ${text === undefined ? "binary" : "text"}` : "Empty"}${isCut ? "; only the beginning is shown" : ""}</span>
      ${bytes.length > 0 ? button("Download", () => download(bytes), { about: label }) : undefined}
    </div>`;
};

/** @type {(bytes: Uint8Array<ArrayBuffer>) => void} */
const download = (bytes) => {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  link.download = "value.bin";
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
};

/** What changed between two values. @type {(before?: string, after?: string) => View} */
export const diffView = (before, after) => {
  const values = [fromBase64(before), fromBase64(after)];
  const isText = values.every((bytes) => decode(bytes) !== undefined);
  const [a, b] = values.map((bytes) => (isText ? (decode(bytes) ?? "") : hexDump(bytes)));
  if (a === b) return html`<p class="caption">The value is the same.</p>`;
  const lines = diffLines(a, b);
  /** @type {(at: number) => boolean} */
  const isNearChange = (at) => lines.slice(Math.max(at - CONTEXT, 0), at + CONTEXT + 1).some((it) => it.sign !== " ");
  const rows = lines.flatMap((line, at) => {
    if (isNearChange(at)) return [line];
    return at === 0 || isNearChange(at - 1) ? [{ sign: " ", text: "⋯" }] : [];
  });
  const omitted = rows.length - DIFF_LINES_SHOWN;
  return html`
    <div class="value diff" tabindex="0" role="group" aria-label="Changes">${rows.slice(0, DIFF_LINES_SHOWN).map(diffLine)}</div>
    ${omitted > 0 ? html`<p class="caption">${counted(omitted, "more line")} not shown.</p>` : undefined}`;
};

/** @type {(line: {sign: string, text: string}) => View} */
const diffLine = ({ sign, text }) =>
  html`<div class=${{ "+": "added", "-": "removed" }[sign] ?? ""}>${sign} ${visible(clipped(text, 1000), "\t")}</div>`;

/** @type {Record<string, {label: string, write: (bytes: Uint8Array) => string | undefined, read: (text: string) => Uint8Array}>} */
const ENCODINGS = {
  // A text area would change carriage returns, and hide other control characters.
  text: {
    label: "Text",
    write: (bytes) => [decode(bytes)].find((text) => text !== undefined && visible(text, LINES) === text),
    read: utf8,
  },
  escaped: { label: "Text with \\xNN escapes", write: (bytes) => escaped(bytes, LINES), read: unescaped },
  base64: { label: "Base64", write: toBase64, read: (text) => readBase64(text) },
};

/** @type {(text: string) => Uint8Array} */
const readBase64 = (text) => {
  try {
    return fromBase64(text);
  } catch {
    throw new Error("the value is not valid Base64");
  }
};

/** Fields for a value, in an encoding that preserves it. @type {(label: string, base64?: string) => View} */
export const valueFields = (label, base64) => {
  const bytes = fromBase64(base64);
  const isText = ENCODINGS.text.write(bytes) !== undefined;
  const encoding = isText ? "text" : decode(bytes) === undefined ? "base64" : "escaped";
  const options = Object.entries(ENCODINGS).map(([id, it]) => /** @type {[string, string]} */ ([id, it.label]));
  return html`
    <div @change=${converter(bytes, encoding)}>${choice("Written as", "encoding", options, encoding)}<small role="status"></small></div>
    <label>${label}
      <textarea name="value" rows="9" spellcheck="false" autocapitalize="off" .value=${ENCODINGS[encoding].write(bytes)}></textarea>
    </label>`;
};

/**
 * Shows the stored value in another encoding. Edited text stays as it is, since it may already be in that encoding.
 * @type {(bytes: Uint8Array, from: string) => (event: {target: HTMLSelectElement, currentTarget: Element}) => void}
 */
const converter =
  (bytes, from) =>
  ({ target: select, currentTarget }) => {
    const [area, note] = [select.form?.querySelector("textarea"), currentTarget.querySelector("[role=status]")];
    if (!area || !note) return;
    const isEdited = area.value !== ENCODINGS[from].write(bytes);
    const text = isEdited ? area.value : ENCODINGS[select.value].write(bytes);
    note.textContent = text === undefined ? "The value is not plain text." : "";
    if (text !== undefined) [area.value, from] = [text, select.value];
    select.value = from;
  };

/** The value in those fields, for the API. @type {(entered: (name: string) => string) => string} */
export const valueOfFields = (entered) => toBase64(ENCODINGS[entered("encoding")].read(entered("value")));
