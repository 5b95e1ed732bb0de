import { expect, test } from "./fixtures.js";

const slotsOf = async (cluster, name) => (await cluster.call("v1/slots/list", { name })).slots[0];
const cells = (ui, title) => ui.main.getByTitle(title);

test("slots are a picture of who owns what", async ({ ui, cluster }) => {
  const ann = await cluster.join("shards", 8, "ann", "host-1");
  await ui.open("slots");
  await expect(ui.row("shards").getByRole("cell")).toHaveText(["shards", "8", "1", "0", "0"]);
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
