import { expect, test } from "./fixtures.js";

const LEASES = 1100;

test("sessions with names or contents come before any number of empty leases", async ({ ui, cluster }) => {
  // The API lists by ID, so these leases come before every session whose ID the server chooses.
  for (let first = 1; first <= LEASES; first += 100) {
    const grant = (_, at) => cluster.call("v3/lease/grant", { ID: first + at, TTL: 600 });
    await Promise.all(Array.from({ length: 100 }, grant));
  }
  await cluster.put("alive", "", { lease: LEASES });
  for (const name of ["worker-b", "worker-a"]) await cluster.session(name);
  const [rows, ids] = [ui.main.locator("tbody tr"), ui.main.locator("tbody td:nth-child(2)")];
  let calls = 0;
  ui.page.on("request", (it) => it.url().endsWith("/session/list") && calls++);

  await ui.page.clock.setFixedTime(Date.now());
  await ui.open("sessions");
  await expect(rows.nth(0)).toContainText("worker-a");
  await expect(rows.nth(1)).toContainText("worker-b");
  await expect(ids.nth(2)).toHaveText(LEASES.toString(16));
  await expect(rows).toHaveCount(50);
  await expect(ui.main).toContainText("1,102 sessions");
  await expect(ui.main).not.toContainText("left out");

  // A poll that comes before the list is due does not read it again.
  const before = calls;
  await ui.page.evaluate(async () => (await import("./poller.js")).refresh());
  expect(calls).toBe(before);

  await ui.follow("Next page");
  await expect(ids.first()).toHaveText((48).toString(16));

  // With shorter responses, the search reaches its limit of calls.
  await ui.page.route("**/session/list", (route, request) =>
    route.continue({ postData: { ...request.postDataJSON(), limit: 100 } }),
  );
  await ui.follow("First page");
  await expect(ui.main).toContainText("Sessions with higher IDs are left out");
  await expect(ui.row("worker-a")).toHaveCount(0);
  await ui.follow("List those");
  await expect(rows.first()).toContainText("worker-a");
  await expect(ui.main).toContainText("Sessions with lower IDs are left out");
});
