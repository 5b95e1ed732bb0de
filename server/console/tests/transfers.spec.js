import { expect, test } from "./fixtures.js";

const transferButtons = (ui) => ui.main.getByRole("button", { name: "Transfer" });

test("a transfer goes to the chosen waiter once the leader resigns", async ({ ui, cluster }) => {
  await cluster.campaign("primary", "ann", "host-1", { priority: 5 });
  await cluster.campaign("primary", "bob", "host-2");
  const eve = await cluster.campaign("primary", "eve", "host-3", { priority: 9, preempt_after_ms: 7_200_000 });
  await ui.open("election", { name: "primary" });
  await expect(ui.row("ann", "Leader").getByRole("cell").nth(1)).toHaveText("5");
  const waiters = ui.row("host-", "Successors");
  await expect(waiters).toHaveText([/1eve\s*host-3\s*9\s*after 2 h/, /2bob\s*host-2\s*0\s*never/]);

  await ui.click("Transfer to bob");
  await expect(ui.dialog).toContainText(`term ${(await cluster.election("primary")).leader.term}`);
  for (const Deadline of ["-1", " ", "86401", "soon"]) {
    await ui.submit({ Deadline });
    await expect(ui.dialog.getByRole("alert")).toContainText("The deadline must be");
  }
  expect((await cluster.election("primary")).step_down).toBeUndefined();
  await ui.submit({ Deadline: "3600" });
  // It outlasts the timeout of other calls.
  await expect(ui.dialog.getByRole("status")).toHaveText(/The leader has 59 min ([1-4]?\d) s to resign/);
  await expect(ui.main).toContainText(/ann was asked to step down.*forced out in 59 min.*bob is next/s);
  await expect(waiters).toHaveText([/1bob chosen.*Transfer/s, /2eve(?!.*Transfer)/s]);
  await ui.audit();

  await cluster.resign("primary");
  await expect(ui.dialog).toHaveCount(0);
  await expect(ui.card("Leader")).toContainText(/bob.*A transfer chose this leader/s);
  await expect(ui.row(/ann|bob/, "Timeline")).toHaveText([/bob.*held/s, /ann.*released/s, /ann.*transfer requested/s]);
  await expect(ui.card("Timeline")).not.toContainText("unknown");

  // The request to step down is not a second grant.
  const { events } = await cluster.call("v1/history/list", { subject: "ELECTION" });
  const askedMs = Number(events.find((it) => it.action === "transfer").time_ms);
  await ui.open("election", { name: "primary", at: new Date(askedMs).toISOString() });
  await expect(ui.main.getByRole("status")).toContainText("it was held by ann.");

  await ui.click("Transfer to eve");
  await cluster.call("v1/session/close", { session_id: eve });
  ui.expectsFailedRequests = true;
  await ui.submit();
  await expect(ui.dialog.getByRole("alert")).toHaveText("No candidate has this value.");
});

test("a transfer outlasts its dialog and a proxy's timeout, and forces a leader out", async ({
  ui,
  cluster,
  nginx,
}) => {
  await cluster.campaign("primary", "ann", "host-1");
  await cluster.campaign("primary", "bob", "host-2");
  const inside = `location = /v1/election/transfer {
    proxy_pass http://members; proxy_set_header Host $http_host; proxy_read_timeout 1s;
  }`;
  ui.url = await nginx.start(cluster, { inside });
  ui.expectsFailedRequests = true;
  await ui.open("election", { name: "primary" });
  await ui.click("Transfer to bob");
  await Promise.all([ui.page.waitForResponse((it) => it.status() === 504), ui.submit({ Deadline: "3600" })]);
  await expect(ui.dialog.getByRole("status")).toContainText("to resign");
  await ui.page.keyboard.press("Escape");
  await expect(ui.page.locator("#toasts")).toContainText("A transfer that has begun continues");
  await ui.go("Elections");
  await expect(ui.row("primary")).toContainText("stepping down");

  await ui.follow("primary");
  await ui.click("Transfer to bob");
  const { session_id, term } = (await cluster.election("primary")).leader;
  await ui.submit({ Deadline: "0" });
  await expect(ui.dialog.getByRole("status")).toContainText("The lock-delay ends in");
  await expect(ui.main).toContainText(/A lock-delay blocks this election for.*bob is next/s);
  await cluster.call("v1/election/resign", { name: "primary", session_id, term });
  await expect(ui.dialog).toHaveCount(0);
  await expect(ui.card("Leader")).toContainText("bob");
});

test("a transfer does not hit a later leader", async ({ ui, cluster }) => {
  for (const label of ["ann", "bob", "eve"]) await cluster.campaign("primary", label, label);
  await ui.open("election", { name: "primary" });
  await ui.click("Transfer to eve");
  await cluster.resign("primary");
  ui.expectsFailedRequests = true;
  await ui.submit();
  await expect(ui.dialog.getByRole("alert")).toContainText("another candidate leads instead");
  expect((await cluster.election("primary")).step_down).toBeUndefined();
});

test("a transfer is offered to those who may write, for waiters that it can name", async ({ ui, cluster }) => {
  for (const [label, value] of Object.entries({ one: "x", two: "x", three: "x", four: "y".repeat(2000), five: "" })) {
    await cluster.campaign("primary", label, value);
  }
  await cluster.enableAuth();
  await cluster.addUser("ann", { READ: ["primary/"] });
  await ui.openAs("ann");
  await ui.open("election", { name: "primary" });
  await expect(ui.row("four")).toContainText("not listed");
  await expect(transferButtons(ui)).toHaveCount(0);

  await cluster.grant("ann", "READWRITE", "primary/");
  await expect(ui.row("Transfer")).toHaveText([/two/, /five/]);
  await expect(ui.main).toContainText("to one with a unique value");
  for (const label of ["two", "five"]) {
    await ui.click(`Transfer to ${label}`);
    await ui.submit({ Deadline: "3600" });
    await expect(ui.dialog.getByRole("status")).toContainText("to resign");
    await cluster.resign("primary");
    await expect(ui.dialog).toHaveCount(0);
    await expect(ui.card("Leader")).toContainText(label);
  }
});

test("a candidate that has failed twice is shown as benched", async ({ ui, cluster }) => {
  for (const label of ["failed", "failed again"]) {
    await cluster.campaign("primary", label, "host-2", { priority: 5 });
    const { session_id, term } = (await cluster.election("primary")).leader;
    await cluster.call("v1/election/resign", { name: "primary", session_id, term, failed: true });
  }
  await cluster.campaign("primary", "ann", "host-1");
  await cluster.campaign("primary", "second", "host-2", { priority: 5 });
  const { bench_reason } = (await cluster.election("primary")).candidates.find((it) => it.session_name === "second");
  await ui.open("election", { name: "primary" });
  await expect(ui.row("second", "Successors")).toContainText(/benched for \d/);
  await expect(ui.row("second", "Successors")).toContainText(bench_reason);
  await expect(ui.card("Leader")).not.toContainText("benched");
});
