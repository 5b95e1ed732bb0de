import { base64 } from "./cluster.js";
import { expect, test } from "./fixtures.js";

test("where is the job of customer 42 among 100,000? The 5,000 that timed out are retried", async ({ ui, cluster }) => {
  test.slow();
  for (let thousand = 0; thousand < 100; thousand++) {
    const jobs = Array.from({ length: 1000 }, (_, n) => ({ queue: "mail", body: base64(`order ${thousand}-${n}.`) }));
    if (thousand === 98) jobs[7].headers = { customer: "42" };
    await cluster.call("v1/queue/put", { jobs });
  }
  for (let n = 0; n < 10; n++) {
    await cluster.failJobs("mail", (at) => ({ error: at % 2 ? "Timed out" : "no such mailbox", dead: true }));
  }
  const slowly = { timeout: 150_000 };
  await ui.open("overview");
  await ui.follow("mail");
  await ui.enter({ "Has the header": "customer=42" });
  await expect(ui.main.getByRole("status")).toHaveText("Searched all 100,000 jobs.", slowly);
  await expect(ui.row("order")).toHaveText([/order 98-7\./]);

  await ui.enter({ "Has the header": "", "Error contains": "timed out" });
  await expect(ui.main.getByRole("button", { name: "Retry 5,000 dead jobs" })).toBeVisible(slowly);
  await expect(ui.main).toContainText(/5,000 matching jobs.*And 4,900 more/s);
  await ui.act("Retry 5,000 dead jobs", "5,000 dead jobs of mail");
  expect(await cluster.queue("mail")).toMatchObject({ ready: "95000", dead: "5000" });
  const left = await cluster.call("v1/queue/show", { queue: "mail", which: "DEAD" });
  expect(new Set(left.jobs.map((it) => it.error))).toEqual(new Set(["no such mailbox"]));
});

test("a search is stopped and continued, outlasts polls, and its matches are cancelled", async ({ ui, cluster }) => {
  for (let thousand = 0; thousand < 3; thousand++) {
    const jobs = Array.from({ length: 1000 }, (_, n) => ({ queue: "mail", body: base64(n % 2 ? "Spam" : "ham") }));
    await cluster.call("v1/queue/put", { jobs });
  }
  // The second step waits, so that the search is stopped in the middle on any machine.
  let [steps, release] = [0, undefined];
  const released = new Promise((resolve) => {
    release = resolve;
  });
  await ui.page.route("**/queue/find", async (route) => {
    if (++steps === 2) await released;
    await route.continue();
  });
  await ui.open("queue", { name: "mail" });
  await ui.enter({ "Body contains": "spam" });
  const status = ui.main.getByRole("status");
  await expect(status).toContainText(/Searched 1,0\d\d of 3,000 jobs/);
  await ui.click("Stop");
  release();
  for (let n = 0; n < 2; n++) await ui.page.waitForResponse("**/inspect/member");
  await expect(status).toContainText(/Stopped after 1,0\d\d of 3,000 jobs/);
  expect(steps).toBe(2);

  await ui.click("Continue");
  await expect(status).toHaveText("Searched all 3,000 jobs.");
  await ui.audit();
  await ui.act("Cancel 1,500 jobs", "1,500 jobs of mail");
  await expect(ui.main).toContainText(/Searched all 1,500 jobs.*No job matches/s);

  await cluster.call("v1/queue/finish", { nacks: [{ claim: await cluster.claim("mail"), dead: true }] });
  await ui.main.getByLabel("Only dead jobs").check();
  await ui.enter({ "Body contains": "ham" });
  await expect(ui.row("ham")).toHaveText([/dead/]);
});

test("a job that no longer matches is not cancelled", async ({ ui, cluster }) => {
  await cluster.call("v1/queue/put", { jobs: [{ queue: "mail" }, { queue: "mail" }] });
  await cluster.failJobs("mail", () => ({ error: "no", dead: true }));
  await ui.open("find", { name: "mail", dead: "on" });
  await expect(ui.main.getByRole("status")).toHaveText("Searched all 2 jobs.");
  await cluster.call("v1/queue/reschedule", { numbers: ["1"] });
  await ui.click("Cancel 2 jobs");
  await expect(ui.dialog).toContainText("It is dead");
  await ui.submit();
  await expect(ui.dialog).toHaveCount(0);
  expect(await cluster.queue("mail")).toMatchObject({ ready: "1", dead: "0" });
});

test("a job that has finished since the search keeps its result", async ({ ui, cluster }) => {
  const job = { queue: "mail", body: btoa("order"), result_kept_ms: "600000" };
  await cluster.call("v1/queue/submit", { jobs: [job, job] });
  await ui.open("find", { name: "mail" });
  await expect(ui.main.getByRole("status")).toHaveText("Searched all 2 jobs.");
  const [{ number, token }] = (await cluster.call("v1/queue/take", { queue: "mail" })).jobs;
  await cluster.call("v1/queue/complete", { results: [{ claim: { number, token }, result: btoa("sent") }] });
  await ui.click("Cancel 2 jobs");
  await ui.submit();
  await expect(ui.dialog).toHaveCount(0);
  expect(await cluster.queue("mail")).toMatchObject({ ready: "0" });
  expect(await cluster.call("v1/queue/wait", { number })).toMatchObject({ outcome: "DONE", result: btoa("sent") });
});

test("a job's group, batch and key lead to the jobs with exactly that one", async ({ ui, cluster }) => {
  const jobs = [
    { body: base64("body-1"), group: "a&b c", batch: "day" },
    { body: base64("body-2"), group: "a&b c", key: "k" },
    { body: base64("body-3"), group: "a&b cd", batch: "day" },
    { body: base64("body-4"), key: "k2" },
  ];
  const { numbers } = await cluster.call("v1/queue/put", { jobs: jobs.map((it) => ({ queue: "mail", ...it })) });
  for (const [at, label, value, found] of [
    [1, "Key", "k", [/body-2/]],
    [0, "Batch", "day", [/body-1/, /body-3/]],
    [0, "Group", "a&b c", [/body-1/, /body-2/]],
  ]) {
    await ui.open("job", { number: numbers[at] });
    await ui.main.getByRole("link", { name: value, exact: true }).click();
    await expect(ui.row("body-")).toHaveText(found);
    await expect(ui.main.getByLabel(label, { exact: true })).toHaveValue(value);
  }
  await ui.enter({ Batch: "day" });
  await ui.click("Cancel 1 job");
  await expect(ui.dialog.getByRole("listitem")).toHaveText(["It is in the group a&b c", "It is in the batch day"]);
  await ui.submit();
  await expect(ui.main).toContainText(/Searched all 3 jobs.*No job matches/s);
});

/** Makes the member reject what 0.1.3 does not know, in its own words. */
async function pretendOldMember(ui) {
  ui.expectsFailedRequests = true;
  await ui.page.route("**/queue/rank", (route) => route.continue({ url: `${route.request().url()}_unknown` }));
  for (const [method, fields] of [
    ["find", /"(group|batch|key)":/],
    ["delete", /"(dead_only)":/],
  ]) {
    await ui.page.route(`**/queue/${method}`, (route) =>
      route.continue({ postData: route.request().postData().replace(fields, '"$1_unknown":') }),
    );
  }
}

/** Lets a worker take what it can after each call that cancels jobs. Returns the list of what it gets. */
async function workBetweenCancels(ui, cluster, queue) {
  const started = [];
  await ui.page.route("**/queue/cancel", async (route) => {
    const response = await route.fetch();
    const { jobs } = await cluster.call("v1/queue/take", { queue, max: 1000, wait_ms: 300 });
    started.push(...jobs.map((it) => it.number));
    await route.fulfill({ response });
  });
  return started;
}

for (const isOld of [false, true]) {
  test(`cancelling a halted group starts none of its jobs${isOld ? ", on 0.1.3" : ""}`, async ({ ui, cluster }) => {
    await cluster.call("v1/queue/set_policy", { queue: "ledger", ordering: { halt_on_dead: true } });
    const jobs = Array(700).fill({ queue: "ledger", group: "ann" });
    for (let n = 0; n < 3; n++) await cluster.call("v1/queue/put", { jobs });
    await cluster.failJobs("ledger", () => ({ dead: true }));
    if (isOld) await pretendOldMember(ui);
    const started = await workBetweenCancels(ui, cluster, "ledger");
    await ui.open("find", { name: "ledger" });
    await ui.click("Cancel 2,100 jobs");
    await expect(ui.dialog).toContainText("This lifts the halt of 1 group.");
    await ui.submit();
    await expect(ui.page.getByText("Cancelled 2,100 jobs.")).toBeVisible();
    expect(started).toEqual([]);
  });
}

test("cancelling a batch starts none of its waiters, older or newer, despite a failure", async ({ ui, cluster }) => {
  const member = { queue: "books", batch: "book", delay_ms: 3_600_000 };
  const waiters = Array(1000).fill({ queue: "books", after: ["book"] });
  const [first] = (await cluster.call("v1/queue/put", { jobs: [member] })).numbers;
  for (const jobs of [waiters, [member], waiters]) await cluster.call("v1/queue/put", { jobs });
  await cluster.call("v1/queue/cancel", { numbers: [first] });
  const started = await workBetweenCancels(ui, cluster, "books");
  let calls = 0;
  await ui.page.route("**/queue/cancel", (route) => (++calls === 2 ? route.abort() : route.fallback()));
  ui.expectsFailedRequests = true;
  await ui.open("find", { name: "books" });
  await ui.click("Cancel 2,001 jobs");
  await ui.submit();
  await expect(ui.dialog.getByRole("alert")).toContainText("does not respond");
  await ui.submit();
  await expect(ui.page.getByText("Cancelled 2,001 jobs.")).toBeVisible();
  expect(started).toEqual([]);
});

test("a job that is retried or finishes just before the call is spared", async ({ ui, cluster }) => {
  const job = { queue: "mail", result_kept_ms: "600000" };
  const { numbers } = await cluster.call("v1/queue/submit", { jobs: [job, job] });
  await cluster.failJobs("mail", () => ({ dead: true }));
  await ui.page.route("**/queue/delete", async (route) => {
    await cluster.call("v1/queue/reschedule", { numbers: [numbers[0]] });
    await route.continue();
  });
  await ui.open("find", { name: "mail", dead: "on" });
  await ui.act("Cancel 2 jobs", "mail");
  await expect(ui.page.getByText("Cancelled 1 job. 1 had finished or changed meanwhile.")).toBeVisible();

  await ui.page.route("**/queue/cancel", async (route) => {
    await cluster.call("v1/queue/complete", { acks: [await cluster.claim("mail")] });
    await route.continue();
  });
  await ui.open("find", { name: "mail" });
  await ui.act("Cancel 1 job", "mail");
  await expect(ui.page.getByText("Cancelled 0 jobs. 1 had finished or changed meanwhile.")).toBeVisible();
  expect(await cluster.call("v1/queue/wait", { number: numbers[0] })).toMatchObject({ outcome: "DONE" });
});

test("a member that runs 0.1.3 cancels dead jobs, but cannot search by group", async ({ ui, cluster }) => {
  await cluster.putJob("mail", "");
  await cluster.failJobs("mail", () => ({ dead: true }));
  await pretendOldMember(ui);
  await ui.open("find", { name: "mail", dead: "on", group: "", batch: "", key: "" });
  await ui.act("Cancel 1 job", "mail");
  expect((await cluster.queue("mail")).dead).toBe("0");
  await ui.enter({ Group: "ann" });
  await expect(ui.main).toContainText("needs a member that runs 0.1.4 or later");
});
