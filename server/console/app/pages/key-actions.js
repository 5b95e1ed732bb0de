// Changes to a key. Each applies only if the key is still as the user saw it.

import { etcd } from "../api.js";
import { html } from "../html.js";
import { href } from "../route.js";
import { keyBase64, keyText } from "../text/bytes.js";
import { name } from "../widgets/basics.js";
import { ask, field, Objection } from "../widgets/dialog.js";
import { diffView, preview, valueFields, valueOfFields } from "../widgets/value.js";

/**
 * Returns a function that puts a value, or deletes the key, and returns the revision. If someone else
 * has changed the key, it objects with their change, and its next call expects that version.
 * @type {(key: string, seen: KeyValue | undefined, anyway: string) => (value?: string) => Promise<string>}
 */
const swapper = (key, seen, anyway) => async (value) => {
  const change =
    value === undefined
      ? { request_delete_range: { key } }
      : { request_put: { key, value, ignore_lease: seen !== undefined } };
  const { header, succeeded, responses } = await etcd("kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: seen?.mod_revision ?? "0" }],
    success: [change],
    failure: [{ request_range: { key } }],
  });
  if (succeeded) return header.revision;
  const before = seen;
  seen = responses[0].response_range?.kvs?.[0];
  throw new Objection(conflict(before, seen), anyway);
};

/** @type {(before?: KeyValue, now?: KeyValue) => View} */
const conflict = (before, now) => {
  if (now && before)
    return [html`<p>Someone else has changed this key meanwhile:</p>`, diffView(before.value, now.value)];
  if (now) return html`<p>This key already exists, with the value ${preview(now.value ?? "")}.</p>`;
  return html`<p>This key was deleted meanwhile.${before?.lease && " If you write it again, it has no lease and never expires."}</p>`;
};

/** @type {(kv?: KeyValue) => View} */
const leaseWarning = (kv) =>
  kv?.lease && html`<p>It belongs to a running program, which may lose a lock or write it again.</p>`;

/** @type {(initial?: string) => void} */
export const createKey = (initial) => {
  /** By key, since the user may change the name after an objection. @type {Map<string, ReturnType<typeof swapper>>} */
  const swappers = new Map();
  let key = "";
  ask({
    title: "New key",
    body: [field("Key", "key", { value: initial, hint: "config/color" }), valueFields("Value")],
    confirm: "Create",
    async run(entered) {
      key = keyBase64(entered("key"));
      const swap = swappers.get(key) ?? swapper(key, undefined, "Overwrite");
      swappers.set(key, swap);
      await swap(valueOfFields(entered));
      return "Created the key.";
    },
    next: () => href("key", { key: keyText(key) }),
  });
};

/** @type {(kv: KeyValue) => void} */
export const editKey = (kv) => {
  const swap = swapper(kv.key, kv, "Overwrite their change");
  ask({
    title: html`Edit ${name(keyText(kv.key))}`,
    body: [leaseWarning(kv), valueFields("Value", kv.value)],
    confirm: "Save",
    run: (entered) => swap(valueOfFields(entered)).then(() => "Saved the key."),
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
    run: () => swap(version.value ?? "").then(() => `Rolled back to version ${version.version}.`),
    next: () => href("key", { key }),
  });
};

/** @type {(kv: KeyValue) => void} */
export const deleteKey = (kv) => {
  const [key, swap] = [keyText(kv.key), swapper(kv.key, kv, "Delete anyway")];
  let at = "";
  ask({
    title: html`Delete ${name(key)}?`,
    body: [html`<p>You can roll it back until its history is compacted.</p>`, leaseWarning(kv)],
    confirm: "Delete",
    isRisky: true,
    async run() {
      at = String(BigInt(await swap()) - 1n);
      return "Deleted the key.";
    },
    next: () => href("key", { key, at }),
  });
};
