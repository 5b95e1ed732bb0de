// Changes to a key. Each applies only if the key is still as the user saw it.

import { etcd } from "../api.js";
import { html } from "../html.js";
import { href } from "../route.js";
import { keyBase64, keyText } from "../text/bytes.js";
import { name } from "../widgets/basics.js";
import { ask, field, Objection } from "../widgets/dialog.js";
import { diffView, valueFields, valueOfFields } from "../widgets/value.js";

/**
 * Returns a function that puts a value, or deletes the key. If someone else has changed the key, it
 * objects with their change, and its next call expects that version.
 * @type {(key: string, seen: KeyValue | undefined, anyway: string) => (value?: string) => Promise<KeyValue | undefined>}
 */
const swapper = (key, seen, anyway) => async (value) => {
  const change =
    value === undefined
      ? { request_delete_range: { key } }
      : { request_put: { key, value, ignore_lease: seen !== undefined } };
  const { succeeded, responses } = await etcd("kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: seen?.mod_revision ?? "0" }],
    success: [change],
    failure: [{ request_range: { key } }],
  });
  if (succeeded) return seen;
  const [before, now] = [seen, responses[0].response_range?.kvs?.[0]];
  seen = now;
  const what = now
    ? before
      ? "Someone else has changed this key meanwhile:"
      : "This key already exists:"
    : "Someone else has deleted this key meanwhile.";
  throw new Objection([html`<p>${what}</p>`, now && diffView(before?.value, now.value)], anyway);
};

/** @type {(kv?: KeyValue) => View} */
const leaseWarning = (kv) =>
  kv?.lease && html`<p>It belongs to a running program, which may lose a lock or write it again.</p>`;

/** @type {(initial?: string) => void} */
export const createKey = (initial) => {
  /** By key, since the user may change the name after an objection. @type {Map<string, ReturnType<typeof swapper>>} */
  const swappers = new Map();
  ask({
    title: "New key",
    body: [field("Key", "key", { value: initial, hint: "config/color" }), valueFields("Value")],
    confirm: "Create",
    async run(field) {
      const key = keyBase64(field("key"));
      const swap = swappers.get(key) ?? swapper(key, undefined, "Overwrite");
      swappers.set(key, swap);
      await swap(valueOfFields(field));
      location.hash = href("key", { key: keyText(key) });
      return "Created the key.";
    },
  });
};

/** @type {(kv: KeyValue) => void} */
export const editKey = (kv) => {
  const swap = swapper(kv.key, kv, "Overwrite their change");
  ask({
    title: html`Edit ${name(keyText(kv.key))}`,
    body: [leaseWarning(kv), valueFields("Value", kv.value)],
    confirm: "Save",
    run: (field) => swap(valueOfFields(field)).then(() => "Saved the key."),
  });
};

/** @type {(version: KeyValue, current?: KeyValue) => void} */
export const restoreKey = (version, current) => {
  const [key, swap] = [keyText(version.key), swapper(version.key, current, "Roll back anyway")];
  ask({
    title: html`Roll ${name(key)} back to version ${version.version}?`,
    body: [
      html`<p>This writes a new version, with these changes:</p>`,
      diffView(current?.value, version.value),
      leaseWarning(current),
    ],
    confirm: "Roll back",
    isRisky: true,
    async run() {
      await swap(version.value ?? "");
      location.hash = href("key", { key });
      return `Rolled back to version ${version.version}.`;
    },
  });
};

/** @type {(kv: KeyValue) => void} */
export const deleteKey = (kv) => {
  const [key, swap] = [keyText(kv.key), swapper(kv.key, kv, "Delete anyway")];
  ask({
    title: html`Delete ${name(key)}?`,
    body: [html`<p>You can roll it back until its history is compacted.</p>`, leaseWarning(kv)],
    confirm: "Delete",
    isRisky: true,
    async run() {
      const deleted = await swap();
      location.hash = href("key", { key, at: deleted?.mod_revision });
      return "Deleted the key.";
    },
  });
};
