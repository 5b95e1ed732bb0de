// A queue's groups: whose backlog it is, why they wait, and pausing them.

import { expect, test } from "./fixtures.js";

const QUEUE = "hooks";
const HOSTILE = "<img src=x onerror=alert(1)> & co";

const putJobs = async (cluster, groups) =>
  (await cluster.call("v1/queue/put", { jobs: groups.map((group) => ({ queue: QUEUE, group })) })).numbers;

const configure = (cluster, group, changes) =>
  cluster.call("v1/queue/configure_group", { queue: QUEUE, group, ...changes });

/** The cells of a column in the table of groups. */
const column = (ui, label) => ui.main.locator(`.groups td[data-label="${label}"]`);

test("the tab lists the largest groups on demand, and pauses and resumes them", async ({ ui, cluster }) => {
  const small = Array.from({ length: 50 }, (_, at) => `small-${at}`);
  await putJobs(cluster, [HOSTILE, HOSTILE, HOSTILE, "bolt", "bolt", ...small]);
  await configure(cluster, "bolt", { rate: { rate_max: 50 }, concurrency: 16 });
  await configure(cluster, "idle", { paused: true });
  let loads = 0;
  ui.page.on("request", (request) => {
    if (request.url().endsWith("/list_groups")) loads++;
  });
  await ui.open("queue", { name: QUEUE });
  await ui.follow(/^Groups/);
  await expect(ui.main).toContainText("The 50 largest of 53 groups.");
  await expect(column(ui, "Group").first()).toHaveText(HOSTILE);
  await expect(column(ui, "Own limits").nth(1)).toHaveText(/50 per 1 s\s*16 at a time/);

  await putJobs(cluster, ["bolt", "bolt"]);
  await expect(ui.main.getByRole("link", { name: "All 57" })).toBeVisible();
  expect(loads).toBe(1);
  await ui.click("Reload");
  await expect(column(ui, "Group").first()).toHaveText("bolt");

  await ui.click("Pause the group bolt");
  await ui.submit({ Duration: "0" });
  await expect(ui.dialog).toContainText("must be positive");
  await ui.submit({ Duration: "600" });
  await expect(column(ui, "Trouble").first()).toHaveText(/paused for (9|10) min.* more/);
  await ui.act(`Pause the group ${HOSTILE}`, HOSTILE);
  await expect(ui.main).toContainText("has 3 paused groups");
  await ui.follow("Show groups");
  await expect(column(ui, "Group")).toHaveText(["bolt", HOSTILE, "idle"]);
  await expect(column(ui, "Trouble")).toContainText(["more", "until resumed", "until resumed"]);
  await ui.audit();
  await ui.act("Resume the group bolt", "bolt");
  await expect(column(ui, "Group")).toHaveText([HOSTILE, "idle"]);
  await expect(ui.row("bolt", "Recent changes")).toContainText([
    /ago\s*group resumed\s+bolt/,
    /ago\s*group paused\s+bolt/,
    /ago\s*group configured\s+bolt/,
  ]);

  await ui.main.getByLabel("Only paused groups").uncheck();
  await ui.enter({ "Name of a group": "small-9" });
  await expect(column(ui, "Group")).toHaveText(["small-9"]);
  await ui.follow("small-9");
  await expect(ui.main).toContainText("1 matching job");
});

test("a job and its queue say that it waits for its group's rate or pause", async ({ ui, cluster }) => {
  await cluster.call("v1/queue/set_policy", { queue: QUEUE, group_rate: { rate_max: 1, rate_period_ms: 3_600_000 } });
  const [, number] = await putJobs(cluster, ["acme", "acme"]);
  await cluster.call("v1/queue/finish", { results: [{ claim: await cluster.claim(QUEUE) }] });
  await ui.open("queue", { name: QUEUE });
  await expect(ui.main).toContainText("has 1 rate-limited group");
  await expect(ui.card("Settings")).toContainText(/Rate limit of each group\s*1 per 1 h/);
  await expect(ui.row("acme").first()).toContainText("Its group is at its rate of 1 per 1 h");

  await configure(cluster, "acme", { paused: true });
  await ui.go("Queues");
  await expect(ui.row(QUEUE)).toContainText(/groups paused\s*1 paused group/);
  await ui.open("job", { number });
  await expect(ui.main).toContainText("Its group is paused until resumed");
  await ui.act("Resume the group acme", "acme");
  await expect(ui.main).toContainText(/at its rate of 1 per 1 h.*The next may start in 5\d min/s);

  await cluster.enableAuth();
  await cluster.addUser("ann", { READ: ["_conclave/"] });
  await ui.openAs("ann");
  await ui.open("queue", { name: QUEUE, state: "groups" });
  await expect(column(ui, "Trouble")).toHaveText(["rate limit"]);
  await expect(ui.row("acme").getByRole("button")).toHaveCount(0);
});
