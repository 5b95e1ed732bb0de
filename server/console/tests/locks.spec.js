import { base64 } from "./cluster.js";
import { expect, test } from "./fixtures.js";

test("a lock shows its holder and waiters in order, and is released with a reason", async ({ ui, cluster }) => {
  await ui.open("locks");
  await expect(ui.main).toContainText("conclave lock deploy");
  const [ann, bob, eve] = await Promise.all(["ann", "bob", "eve"].map((name) => cluster.session(name)));
  const token = await cluster.lock("deploy", ann);
  await cluster.waitFor("deploy", eve);
  await cluster.waitFor("deploy", bob);
  // It appears without a reload.
  await expect(ui.row("deploy").getByRole("cell")).toHaveText(["deploy", "ann", "exclusive", token, /s$/, "2"]);
  await ui.follow("deploy");
  await expect(ui.row(/eve|bob/, "Waiters")).toHaveText([/1eve/, /2bob/]);
  await ui.audit();

  await ui.click("Force release deploy");
  await ui.audit();
  await ui.page.keyboard.press("Escape");
  await ui.act("Force release deploy", "Take deploy from ann", { Reason: "it is stuck" });
  await expect(ui.card("Holders").locator(".badge")).toContainText("delay");
  await expect(cluster.call("v1/lock/release", { name: "deploy", session_id: ann, token })).rejects.toThrow(
    "it is stuck",
  );
  await expect(ui.row("Force release")).toContainText("eve");
});

test("a forced release does not hit a later holder", async ({ ui, cluster }) => {
  const [ann, bob] = [await cluster.session("ann"), await cluster.session("bob")];
  const token = await cluster.lock("deploy", ann);
  await ui.open("lock", { name: "deploy" });
  await ui.click("Force release deploy");
  await cluster.call("v1/lock/release", { name: "deploy", session_id: ann, token });
  const next = await cluster.lock("deploy", bob);
  ui.expectsFailedRequests = true;
  await ui.submit({ Reason: "late" });
  await expect(ui.dialog.getByRole("alert")).toContainText(/token/i);
  expect((await cluster.call("v1/lock/check", { name: "deploy", token: next })).held).toBe(true);
});

test("a deadlock comes first, is drawn, and can be broken", async ({ ui, cluster }) => {
  const [ann, bob, eve] = await Promise.all(["ann", "bob", "eve"].map((name) => cluster.session(name)));
  await cluster.lock("a", ann);
  await cluster.lock("b", bob);
  await cluster.waitFor("b", ann);
  await cluster.waitFor("a", bob);
  await cluster.waitFor("a", eve);
  await ui.open("overview");
  await expect(ui.main.getByRole("listitem").first()).toContainText("Deadlock among 2");
  await ui.follow("Show the wait graph");
  const graph = ui.page.locator(".graph");
  await expect(graph.locator("li .danger")).toHaveCount(4);
  for (const [edges, count] of Object.entries({ ".holds.danger": 2, ".waits.danger": 2, ".waits:not(.danger)": 1 })) {
    await expect(graph.locator(`path${edges}`)).toHaveCount(count);
  }
  await ui.audit();
  await ui.main.getByRole("button", { name: "Force release" }).click();
  await ui.submit({ Reason: "deadlock" });
  await expect(ui.main).not.toContainText("Deadlock");
});

test("an election shows its leader and successors", async ({ ui, cluster }) => {
  const [ann, bob] = [await cluster.session("ann"), await cluster.session("bob")];
  await cluster.call("v1/election/campaign", { name: "primary", session_id: ann, value: base64("host-1") });
  await cluster.waitFor("primary", bob, "election/campaign");
  await ui.open("elections");
  await expect(ui.row("primary")).toContainText(/ann\s*host-1/);
  await ui.follow("primary");
  await ui.act("Force release primary", "Take primary from ann", { Reason: "failover" });
  await expect(ui.main).toContainText(/A lock-delay blocks this election for.*bob is next/s);
  await cluster.call("v1/session/close", { session_id: ann });
  await expect(ui.row("Force release")).toContainText("bob");
  await expect(ui.main).toContainText("No standby");
});

test("a session shows what it holds, and can be ended", async ({ ui, cluster }) => {
  const [ann, bob] = [await cluster.session("ann", { metadata: { host: "web-1" } }), await cluster.session("bob")];
  await cluster.lock("held", ann);
  await cluster.lock("wanted", bob);
  await cluster.waitFor("wanted", ann);
  await cluster.put("alive/ann", "", { lease: ann });
  const job = await cluster.putJob("mail", "x");
  await cluster.claim("mail", ann);
  await ui.open("sessions");
  await ui.follow("ann");
  await expect(ui.main.locator("tbody tr")).toHaveText([
    /held\s*holds/,
    /wanted\s*waits/,
    new RegExp(`${job}\\s*mail`),
    "alive/ann",
    /held now by ann/,
  ]);
  await expect(ui.main).toContainText("web-1");
  await ui.act("End session", "ann");
  await expect(ui.main).toContainText("This session ended");
  expect(await cluster.get("alive/ann")).toBeUndefined();
});

test("lists are paged and filtered by their URL", async ({ ui, cluster }) => {
  const session = await cluster.session("many");
  for (let n = 100; n < 160; n++) await cluster.lock(`lock-${n}`, session);
  await ui.open("locks");
  await expect(ui.row("lock-")).toHaveCount(50);
  await ui.follow("Next page");
  await ui.page.reload();
  await expect(ui.row("lock-")).toHaveCount(10);
  for (const [prefix, count] of Object.entries({ "lock-12": 10, "lock-159": 1, nothing: 0 })) {
    await ui.main.getByRole("searchbox").fill(prefix);
    await ui.page.keyboard.press("Enter");
    await expect(ui.main).toContainText(prefix);
    await expect(ui.row("lock-")).toHaveCount(count);
    await expect(ui.main.getByRole("link", { name: "Next page" })).toHaveCount(0);
  }
  await ui.page.goBack();
  await expect(ui.main.getByRole("searchbox")).toHaveValue("lock-159");
});

test("semaphores, sets and lock-delays are explained and released", async ({ ui, cluster }) => {
  const session_id = await cluster.session("ann");
  const locks = [{ name: "gpus", limit: 4, permits: 2 }, { name: "data" }];
  await cluster.call("v1/lock/acquire_set", { locks, session_id });
  await cluster.lock("delayed", session_id, { lock_delay_ms: 60_000 });
  await ui.open("lock", { name: "gpus" });
  await expect(ui.row("ann", "Holders")).toContainText("2 of 4 permits");
  await ui.act("Force release gpus", "gpus", { Reason: "test" });
  await ui.open("lock", { name: "data" });
  await expect(ui.main).toContainText("lost another lock of its set");
  await ui.act("Force release data", "data", { Reason: "test" });
  await expect(ui.card("Holders").locator(".badge")).toContainText("delay");
  await ui.act("Force release data", "data", { Reason: "it has stopped" });
  await expect(ui.main).toContainText("This lock is free");

  await ui.open("lock", { name: "delayed" });
  await ui.act("Force release delayed", "delayed", { Reason: "test" });
  await expect(ui.card("Holders").locator(".badge")).toContainText("delay");
  await ui.act("Force release delayed", "delayed", { Reason: "test" });
  await expect(ui.main).toContainText("This lock is free");
});

test("a minimum hold is shown, outlasts its holder, and can be ended", async ({ ui, cluster }) => {
  const ann = await cluster.session("ann");
  await cluster.lock("report", ann, { wait_ms: 0, at_least_ms: 7_200_000 });
  await ui.open("locks");
  await expect(ui.row("report")).toContainText(/ann.*at least [12] h/s);
  await ui.follow("report");
  await expect(ui.card("Holders")).toContainText(/ann.*Minimum hold.* for [12] h/s);
  await expect(ui.card("Waiters")).toContainText("Nobody is waiting");
  await cluster.call("v1/session/close", { session_id: ann });
  await expect(ui.card("Holders")).toContainText(/no session.*Minimum hold/s);
  await ui.act("Force release report", "report", { Reason: "run it again" });
  await expect(ui.main).toContainText("This lock is free");
});
