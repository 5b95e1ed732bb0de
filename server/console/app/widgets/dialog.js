import { ApiError, messageOf, needsLogin, SignOnError } from "../api.js";
import { html, nothing, render } from "../html.js";
import { refresh } from "../poller.js";
import { visible } from "../text/bytes.js";
import { clipped } from "../text/format.js";
import { prose, signOnLink } from "./basics.js";

const TOAST_MS = 5000;

/** The dialogs that wait for a new login. @type {Set<HTMLDialogElement>} */
const hidden = new Set();

/** Thrown by an action to keep its dialog open, with this explanation. */
export class Objection extends Error {
  /** @param {View} view @param {string} confirm The new label of the dialog's button. */
  constructor(view, confirm) {
    super(confirm);
    this.view = view;
  }
}

/** Thrown by an action's `progress` once its dialog is closed. */
export class Stopped extends Error {}

/**
 * @typedef {object} Question
 * @property {View} title Names the target.
 * @property {View} [body] An explanation and fields.
 * @property {string} confirm The label of the button.
 * @property {boolean} [isRisky]
 * @property {() => string} [next] The URL to open after success, unless the user has closed the dialog.
 * @property {(entered: (name: string) => string, progress: (text: string) => void) => Promise<string>} run
 *   Acts, and says what it has done. `progress` throws once the dialog is closed.
 */

/** Opens a dialog, which stays open if the action fails. @type {(question: Question) => void} */
export const ask = ({ title, body, confirm, isRisky, run, next }) => {
  const dialog = document.body.appendChild(document.createElement("dialog"));
  let isBusy = false;
  const isOpen = () => dialog.open || hidden.has(dialog);
  /** @param {View} [problem] @param {string} [progress] */
  const draw = (problem, progress) => {
    const view = html`
      <form @submit=${submit}>
        <h2 id="question">${title}</h2>
        ${body}
        <div class="problem" role="alert">${problem}</div>
        <footer>
          <span class="muted" role="status">${progress}</span>
          <button type="button" @click=${() => dialog.close()}>Close</button>
          <button class=${isRisky ? "primary risky" : "primary"} aria-disabled=${String(isBusy)}>${confirm}</button>
        </footer>
      </form>`;
    render(view, dialog);
  };
  /** @param {string} text */
  const progress = (text) => {
    if (!isOpen()) throw new Stopped(`stopped: ${text}`);
    draw(undefined, text);
  };
  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  const submit = async (event) => {
    event.preventDefault();
    if (isBusy) return;
    isBusy = true;
    draw();
    const form = new FormData(event.target);
    try {
      toast(await run((name) => String(form.get(name) ?? ""), progress));
      if (isOpen() && next) location.hash = next();
      // Otherwise the next action could start from what this one has replaced.
      await refresh();
      dismiss(dialog);
    } catch (error) {
      isBusy = false;
      if (error instanceof Objection) confirm = error.message;
      if (isOpen()) draw(problemView(error));
      else toast(explain(error));
      refresh();
    }
  };
  dialog.setAttribute("aria-labelledby", "question");
  dialog.addEventListener("close", () => isOpen() || dialog.remove());
  draw();
  dialog.showModal();
};

/** @type {(error: unknown) => View} */
const problemView = (error) => {
  if (error instanceof Objection) return error.view;
  return [prose(explain(error)), error instanceof SignOnError && html`<p>${signOnLink()}</p>`];
};

/** @type {(error: unknown) => string} */
const explain = (error) => {
  if (needsLogin(error)) return "Your login had ended. Try again.";
  const isUnknown = error instanceof ApiError && error.mayHaveApplied;
  return messageOf(error) + (isUnknown ? " The change may have been made: check before you retry." : "");
};

/** @type {(text: string) => void} */
export const toast = (text) => {
  const note = document.createElement("p");
  note.textContent = visible(clipped(text, 300));
  document.getElementById("toasts")?.append(note);
  setTimeout(() => note.remove(), TOAST_MS);
};

/** @type {(label: string, name: string, options?: {value?: string, hint?: string, type?: string, pattern?: string, isOptional?: boolean}) => View} */
export const field = (label, name, { value = "", hint, type = "text", pattern, isOptional } = {}) => html`
  <label>${label}
    <input name=${name} type=${type} .value=${value} ?required=${!isOptional} placeholder=${hint ?? ""} pattern=${pattern ?? nothing}
      autocomplete=${type === "password" ? "new-password" : "off"} autocapitalize="off" spellcheck="false">
  </label>`;

/** Each option is a value and its label. @type {(label: string, name: string, options: [string, string][], selected?: string) => View} */
export const choice = (label, name, options, selected) => html`
  <label>${label}
    <select name=${name} required>
      ${options.map(([value, text]) => html`<option value=${value} ?selected=${value === selected}>${text}</option>`)}
    </select>
  </label>`;

/** Validates a field's integer, which may exceed 2^53. @type {(label: string, text: string) => bigint} */
export const integer = (label, text) => {
  if (!/^\s*[-+]?\d*\s*$/.test(text) || /^\s*[-+]\s*$/.test(text)) throw new Error(`${label} must be an integer`);
  return BigInt(text);
};

/** @type {(dialog: HTMLDialogElement) => void} */
const dismiss = (dialog) => {
  hidden.delete(dialog);
  dialog.close();
  dialog.remove();
};

export const closeDialogs = () => document.querySelectorAll("dialog").forEach(dismiss);

/** Keeps what the user has entered, until `showDialogs`. */
export const hideDialogs = () => {
  for (const dialog of document.querySelectorAll("dialog")) {
    if (dialog.open) hidden.add(dialog);
    dialog.close();
  }
};

export const showDialogs = () => {
  for (const dialog of hidden) dialog.showModal();
  hidden.clear();
};
