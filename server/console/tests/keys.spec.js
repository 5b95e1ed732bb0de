import { readFileSync } from "node:fs";
import { base64 } from "./cluster.js";
import { Console, expect, test } from "./fixtures.js";

test("keys form a tree, and can be searched", async ({ ui, cluster }) => {
  for (const key of ["top", "app/db/host", "app/db/Port", "app/name", "/rooted/x"]) await cluster.put(key, "value");
  await ui.open("keys");
  const names = ui.main.locator("tbody a");
  await expect(names).toHaveText(["/", "app/", "top"]);
  await ui.follow("app/");
  await expect(names).toHaveText(["db/", "name"]);
  await ui.main.getByRole("searchbox").fill("port");
  await ui.page.keyboard.press("Enter");
  await expect(names).toHaveText(["app/db/Port"]);
  await ui.follow("Port");
  await ui.follow("db");
  await expect(names).toHaveText(["Port", "host"]);
});

test("a key is created, edited, compared, rolled back, deleted and restored", async ({ ui, cluster }) => {
  const stored = async () => String(await cluster.get("app/config"));
  await ui.open("keys");
  await ui.act("New key", "New key", { Key: "app/config", Value: "host: a\nport: 1" });
  await ui.act("Edit", "app/config", { Value: "host: a\nport: 2" });
  expect(await stored()).toBe("host: a\nport: 2");
  await expect(ui.main.locator(".diff > div")).toHaveText(["host: a", "- port: 1", "+ port: 2"]);
  await ui.audit();
  await ui.act("Roll back to version 1", "app/config back to version 1");
  expect(await stored()).toBe("host: a\nport: 1");
  await expect(ui.row("current")).toContainText("Version 3");
  await ui.act("Delete", "Delete app/config");
  expect(await cluster.get("app/config")).toBeUndefined();
  await expect(ui.main).toContainText("does not exist");
  await ui.act("Roll back to version 2", "app/config");
  expect(await stored()).toBe("host: a\nport: 2");
});

test("two people edit one key, and the second sees the first one's change", async ({ ui, cluster, browser }) => {
  const lease = await cluster.session("owner");
  await cluster.put("color", "green", { lease });
  const other = new Console(await browser.newPage(), cluster.url);
  for (const person of [ui, other]) {
    await person.open("key", { key: "color" });
    await person.click("Edit");
  }
  await ui.dialog.getByLabel("Value").fill("blue");
  await other.submit({ Value: "red" });
  // The page behind the dialog is updated, but the draft stays.
  await expect(ui.page.locator("main")).toContainText("red");
  await ui.submit();
  await expect(ui.dialog.locator(".diff > div")).toHaveText(["- green", "+ red"]);
  expect(String(await cluster.get("color"))).toBe("red");
  await ui.audit();
  await ui.dialog.getByRole("button", { name: "Overwrite their change" }).click();
  await expect(other.main.getByRole("region", { name: "Value" })).toHaveText("blue");
  expect((await cluster.call("v3/kv/range", { key: base64("color") })).kvs[0].lease).toBe(lease);
  expect(other.errors).toEqual([]);
  await other.page.close();
});

test("saving, downloading and naming preserve every byte", async ({ ui, cluster }) => {
  const key = Buffer.from("k\xff\\x41 \0?#%+", "latin1");
  for (const value of [
    Buffer.from(Array.from({ length: 256 }, (_, n) => n)),
    "\ufeffa\r\nb\\x41\0",
    "\nplain \\x41 ü\n",
  ]) {
    await cluster.put(key, value);
    await ui.open("keys");
    await ui.follow(String.raw`k\xff\\x41 \x00?#%+`);
    await ui.act("Edit", "Edit");
    expect(await cluster.get(key)).toEqual(Buffer.from(value));
    const [download] = await Promise.all([ui.page.waitForEvent("download"), ui.click("Download Value")]);
    expect(readFileSync(await download.path())).toEqual(Buffer.from(value));
  }
  await ui.click("Edit");
  await ui.dialog.getByLabel("Value").fill(base64("test"));
  await ui.dialog.getByLabel("Written as").selectOption("Base64");
  await ui.submit({});
  await expect.poll(() => cluster.get(key)).toEqual(Buffer.from("test"));
  await expect(ui.page.getByText("test", { exact: true }).first()).toBeVisible();
  await ui.click("Edit");
  await ui.dialog.getByLabel("Written as").selectOption("Base64");
  await expect(ui.dialog.getByLabel("Value")).toHaveValue(base64("test"));
  await ui.submit({ Value: "not base64!" });
  await expect(ui.dialog.getByRole("alert")).toContainText("not valid Base64");
});

test("a long history is paged, and ends where it was compacted", async ({ ui, cluster }) => {
  const revisions = [];
  for (let n = 1; n <= 15; n++) revisions[n] = (await cluster.put("n", `value ${n}`)).header.revision;
  await cluster.call("v1/cluster/compact", { revision: revisions[3] });
  await ui.open("key", { key: "n" });
  await expect(ui.row(/value \d/)).toHaveCount(10);
  await ui.follow("Older");
  await expect(ui.row(/value \d/)).toHaveText([/value 5/, /value 4/, /value 3/]);
  await expect(ui.main).toContainText("have been compacted");
});

test("a key from before a compaction can be deleted and rolled back", async ({ ui, cluster }) => {
  await cluster.put("old", "value");
  await cluster.call("v1/cluster/compact", { revision: (await cluster.put("other", "")).header.revision });
  await ui.open("key", { key: "old" });
  await ui.act("Delete", "Delete old");
  await ui.act("Roll back to version 1", "old");
  expect(String(await cluster.get("old"))).toBe("value");
});
