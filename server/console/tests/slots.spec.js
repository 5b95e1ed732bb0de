import { expect, test } from "./fixtures.js";

const slotsOf = async (cluster, name) => (await cluster.call("v1/slots/list", { name })).slots[0];
const cells = (ui, title) => ui.main.getByTitle(title);

test("slots are a picture of who owns what", async ({ ui, cluster }) => {
  const ann = await cluster.join("shards", 8, "ann", "host-1");
  await ui.open("slots");
  await expect(ui.row("shards").getByRole("cell")).toHaveText(["shards", "8", "1", "0", "0", "0"]);
  await ui.follow("shards");
  await expect(ui.row("host-1")).toHaveText(/A\s*host-1\s*ann\s*8 slots · 100%\s*0–7/);

  const bob = await cluster.join("shards", 8, "bob", "host-2");
  await expect(cells(ui, "A, host-1, stepping down")).toHaveCount(4);
  await expect(ui.row("host-")).toHaveText([/4 stepping down/, /B\s*host-2.*none/s]);
  await ui.audit();
  const [index] = (await slotsOf(cluster, "shards")).members[0].stepping_down;
  await cells(ui, `Slot ${index}:`).click();
  await expect(ui.page.getByRole("heading", { level: 1 })).toHaveText(`shards/${index}`);
  await expect(ui.main).toContainText(/ann was asked to step down.*no deadline/s);
  await expect(ui.main).not.toContainText("No standby");
  await ui.act(`Force release shards/${index}`, "from ann", { Reason: "it is stuck" });
  await cluster.call("v1/lock/force_release", { name: `shards/${index}`, reason: "it has stopped", skip_delay: true });
  await ui.follow("shards");
  await expect(cells(ui, `Slot ${index}: B, host-2`)).toHaveText("B");

  await ui.row("host-2").getByRole("link", { name: "Highlight" }).click();
  await expect(ui.main.locator(".faded")).toHaveCount(7);
  await ui.follow("Show all members");
  await expect(ui.row("host-")).toHaveCount(2);

  // A member keeps its letter when another one leaves.
  await cluster.call("v1/slots/leave", { name: "shards", session_id: bob, drain: true });
  await cluster.call("v1/slots/leave", { name: "shards", session_id: ann });
  await expect(cells(ui, "no owner")).toHaveCount(7);
  await expect(ui.row("host-")).toHaveText([/B\s*host-2.*leaving/s]);
  await ui.enter({ "Slot number": String((index + 1) % 8) });
  await expect(ui.main).toContainText("This slot has no owner");
});

test("many slots flood no other page, and hide no lock", async ({ ui, cluster }) => {
  const ann = await cluster.join("shards", 1024, "ann", "host-1");
  const bob = await cluster.session("bob");
  const others = ["deploy", "shards/1024", "shards/500/compaction"];
  for (let n = 100; n < 150; n++) others.push(`work-${n}`);
  for (const name of others) await cluster.lock(name, bob);
  await expect.poll(async () => (await slotsOf(cluster, "shards")).owned, { timeout: 120_000 }).toBe(1024);

  await ui.open("locks");
  const names = ui.main.locator("tbody td:first-child");
  await expect(names).toHaveText(others.slice(0, 50));
  await ui.follow("Next page");
  await expect(names).toHaveText(others.slice(50));
  await ui.go("Elections");
  await expect(ui.main).toContainText("No elections");
  await ui.open("session", { id: BigInt(ann).toString(16) });
  await expect(ui.main.locator("tbody tr")).toHaveText([/shards\s*at least 100/]);
  await ui.follow("shards");
  await expect(cells(ui, "A, host-1")).toHaveCount(1024);
});

/** Joins `ann` as host-1, who gets the only slot, and then the others as host-2 and so on. */
const joinOneSlot = async (cluster, ...others) => {
  const ann = await cluster.join("shards", 1, "ann", "host-1");
  await expect.poll(async () => (await slotsOf(cluster, "shards")).owned).toBe(1);
  for (const [at, label] of others.entries()) await cluster.join("shards", 1, label, `host-${at + 2}`);
  return ann;
};

test("a slot moves to the chosen member, by force after the deadline", async ({ ui, cluster }) => {
  await joinOneSlot(cluster, "bob", "eve");
  await ui.open("election", { name: "shards/0" });
  await ui.click("Move shards/0");
  await expect(ui.dialog.getByRole("option")).toHaveText([/the fewest/, /host-2/, /host-3/]);
  await ui.submit({ Successor: "host-3 (0 slots)", Deadline: "3600" });
  await expect(ui.dialog.getByRole("status")).toContainText("to resign");
  await ui.audit();
  await cluster.resign("shards/0");
  await expect(ui.dialog).toHaveCount(0);
  await expect(ui.card("Leader")).toContainText("eve");

  await ui.click("Move shards/0");
  await ui.submit({ Deadline: "0" });
  await expect(ui.dialog.getByRole("status")).toContainText("The lock-delay ends in");
  await ui.page.keyboard.press("Escape");
  await ui.follow("shards");
  await expect(ui.row("shards/0/", "Blocked slots")).toContainText("the lock-delay ends in");
});

test("an instance stays drained while it is absent, until it is resumed", async ({ ui, cluster }) => {
  const ann = await joinOneSlot(cluster, "bob");
  await ui.open("slot-map", { name: "shards" });
  await ui.click("Drain host-1");
  await ui.submit();
  await expect(ui.dialog.getByRole("status")).toContainText("It still owns 1 slot");
  await expect(ui.row("host-1")).toContainText("draining");
  await cluster.resign("shards/0");
  await expect(ui.dialog).toHaveCount(0);
  await expect(ui.row("host-1")).toContainText(/drained.*Resume/s);

  ui.expectsFailedRequests = true;
  await ui.click("Drain host-2");
  await ui.submit();
  await expect(ui.dialog.getByRole("alert")).not.toBeEmpty();
  await ui.page.keyboard.press("Escape");

  await cluster.call("v1/session/close", { session_id: ann });
  await expect(ui.row("host-1", "Drained and absent")).toBeVisible();
  await ui.act("Resume host-1", "host-1");
  await expect(ui.card("Drained and absent")).toHaveCount(0);
});

test("a bench shows its time and reason, and those who may write can end it", async ({ ui, cluster }) => {
  await joinOneSlot(cluster, "bob");
  await cluster.call("v1/lock/force_release", { name: "shards/0", reason: "stuck", skip_delay: true });
  await cluster.enableAuth();
  await cluster.addUser("ann", { READ: ["shards/"] });
  await ui.openAs("ann");
  await ui.go("Slots");
  await expect(ui.row("shards").locator("[data-label=Benched]")).toHaveText("1");
  await ui.open("election", { name: "shards/0" });
  await expect(ui.card("Leader")).toContainText("bob");
  await expect(ui.card("Leader").getByRole("button")).toHaveCount(0);
  await ui.follow("shards");
  await expect(ui.row("host-1")).toContainText(/benched for \d.*lost slot 0 by force/);
  await expect(ui.main.getByRole("button")).toHaveCount(0);

  await cluster.grant("ann", "READWRITE", "shards/");
  await expect(ui.row("host-1").getByRole("button")).toHaveText(["Drain", "Resume"]);
  await ui.audit();
  await ui.act("Resume host-1", "host-1");
  await expect(ui.main).not.toContainText("benched");
});

test("a blocked slot leads to its key", async ({ ui, cluster }) => {
  await cluster.put("shards/1/offset", "42");
  await cluster.join("shards", 2, "ann", "host-1");
  await ui.open("slot-map", { name: "shards" });
  await expect(cells(ui, "Slot 1: no owner, blocked")).toBeVisible();
  await expect(ui.card("Blocked slots").getByRole("cell")).toHaveText(["1", "shards/1/offset", "the key is deleted"]);
  await ui.follow("shards/1/offset");
  await expect(ui.main.getByRole("button", { name: "Delete" })).toBeVisible();
});
