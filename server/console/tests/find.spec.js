import { base64 } from "./cluster.js";
import { expect, test } from "./fixtures.js";

test("where is the job of customer 42 among 100,000? The 5,000 that timed out are redriven", async ({
  ui,
  cluster,
}) => {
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
  await expect(ui.main.getByRole("button", { name: "Redrive 5,000 dead jobs" })).toBeVisible(slowly);
  await expect(ui.main).toContainText(/5,000 matching jobs.*And 4,900 more/s);
  await ui.act("Redrive 5,000 dead jobs", "5,000 dead jobs of mail");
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
  await cluster.call("v1/queue/put", { jobs: [job, job] });
  await ui.open("find", { name: "mail" });
  await expect(ui.main.getByRole("status")).toHaveText("Searched all 2 jobs.");
  const [{ number, token }] = (await cluster.call("v1/queue/take", { queue: "mail" })).jobs;
  await cluster.call("v1/queue/finish", { results: [{ claim: { number, token }, result: btoa("sent") }] });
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

test("cancelling a halted group starts none of its jobs", async ({ ui, cluster }) => {
  await cluster.call("v1/queue/set_policy", { queue: "ledger", ordering: { halt_on_dead: true } });
  const jobs = Array(700).fill({ queue: "ledger", group: "ann" });
  for (let n = 0; n < 3; n++) await cluster.call("v1/queue/put", { jobs });
  await cluster.failJobs("ledger", () => ({ dead: true }));
  await ui.open("find", { name: "ledger", group: "ann" });
  await ui.click("Cancel 2,100 jobs");
  await expect(ui.dialog).toContainText("This lifts the halt of 1 group.");
  const taken = cluster.call("v1/queue/take", { queue: "ledger" });
  await expect.poll(() => cluster.queue("ledger")).toMatchObject({ waiting: "1" });
  await ui.submit();
  await expect(ui.page.getByText("Cancelled 2,100 jobs.")).toBeVisible();
  const number = await cluster.putJob("ledger", "");
  expect((await taken).jobs).toMatchObject([{ number }]);
});

test("a cancel that is cut off says so, and its repetition does the rest", async ({ ui, cluster }) => {
  for (let n = 0; n < 3; n++) await cluster.putJob("mail", "spam");
  const cancelOne = async (route) => {
    const request = route.request().postDataJSON();
    const response = await route.fetch({ postData: { ...request, numbers: request.numbers.slice(0, 1) } });
    await route.fulfill({ body: (await response.text()).replace('"done":true', '"done":false') });
  };
  await ui.page.route("**/queue/cancel_matching", cancelOne, { times: 1 });
  await ui.open("find", { name: "mail", body: "spam" });
  await ui.click("Cancel 3 jobs");
  await ui.submit();
  await expect(ui.dialog.getByRole("alert")).toContainText("was cut off");
  expect(await cluster.queue("mail")).toMatchObject({ ready: "2" });
  await ui.submit();
  await expect(ui.page.getByText("Cancelled 3 jobs.")).toBeVisible();
});

test("a job that starts or stops matching just before the call is spared", async ({ ui, cluster }) => {
  const { numbers } = await cluster.call("v1/queue/put", { jobs: Array(3).fill({ queue: "mail" }) });
  await cluster.failJobs("mail", () => ({ dead: true }));
  await cluster.call("v1/queue/reschedule", { numbers: [numbers[1]] });
  await ui.page.route("**/queue/cancel_matching", async (route) => {
    await cluster.failJobs("mail", () => ({ dead: true }));
    await cluster.call("v1/queue/reschedule", { numbers: [numbers[0]] });
    await route.continue();
  });
  await ui.open("find", { name: "mail", dead: "on" });
  await ui.act("Cancel 2 jobs", "mail");
  await expect(ui.page.getByText("Cancelled 1 job. 1 had finished or changed meanwhile.")).toBeVisible();
  expect(await cluster.queue("mail")).toMatchObject({ ready: "1", dead: "1" });
});
