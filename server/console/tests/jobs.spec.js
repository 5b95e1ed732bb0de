// What the console says about a job: its task, progress, worker and times, also once it has finished.

import { base64 } from "./cluster.js";
import { expect, test } from "./fixtures.js";

const KEPT = { result_kept_ms: 600_000 };
const BIG = "9007199254740993";

const task = (name, args = {}) => JSON.stringify({ task: name, args });

/** The cells of a column in the table of jobs. */
const column = (ui, label) => ui.main.locator(`.jobs td[data-label="${label}"]`);

test("rows name the task and its arguments, and show other bodies as they are", async ({ ui, cluster }) => {
  const celery = JSON.stringify({ body: `[[2, 3], {"round": true}, {"callbacks": "${"x".repeat(300)}"}]` });
  const cases = [
    [`{"task":"send","args":{"to":"\\u00e5sa","id":${BIG}}}`, `send to: "åsa", id: ${BIG}`],
    ['{"args": {"ids": [1, 2], "x": {}}, "task": "from_jsonb"}', "from_jsonb ids: [1, 2], x: {}"],
    ['{"task":"shop.clean","args":{"a":1},"positional":["x,y"],"secret":"s"}', 'shop.clean "x,y", a: 1'],
    ['{"task":"no_args"}', "no_args"],
    // A list loads 200 bytes, which end inside a character here.
    [task("cut", { text: `a${"é".repeat(200)}` }), /^\s*cut\s+text: "aé+…\s*$/],
    [celery, "tasks.add 2, 3, round: true…", { headers: { task: "tasks.add" } }],
    ['{"id":7,"task":"buy milk"}', '{"id":7,"task":"buy milk"}'],
    ['{"task":7}', '{"task":7}'],
    ["uploads/4.jpg", "uploads/4.jpg"],
    [Buffer.of(0xff, 0x41), "\\xffA"],
  ];
  for (const [body, , more] of cases) await cluster.putJob("mail", body, more);
  await ui.open("queue", { name: "mail" });
  await expect(column(ui, "Task")).toHaveText(cases.map(([, shown]) => shown));
});

test("a long task name keeps its end, where the tasks of one module differ", async ({ ui, cluster }) => {
  await cluster.putJob("mail", task("shop.billing.tasks.generate_monthly_invoices"), { group: "acme" });
  await ui.open("queue", { name: "mail" });
  const [cell, name] = [column(ui, "Task"), column(ui, "Task").getByText("invoices")];
  const right = (it) => it.getBoundingClientRect().right;
  expect(await name.evaluate(right)).toBeLessThanOrEqual(await cell.evaluate(right));
});

test("a job shows its progress, its worker and its times, from its start to its death", async ({ ui, cluster }) => {
  await cluster.call("v1/queue/configure", { queue: "exports", settings: { attempts_max: 5 } });
  const worker = await cluster.session("exporter-1");
  const number = await cluster.putJob("exports", `{"task":"export","args":{"id":${BIG},"tags":[]}}`, { group: "acme" });
  await ui.open("queue", { name: "exports" });
  await expect(column(ui, "Time")).toHaveText(/enqueued \d.* ago/);

  let claim = await cluster.claim("exports", worker);
  await cluster.setProgress(claim, '{"done":14500,"total":50000}');
  await expect(column(ui, "Details")).toHaveText("29% 14,500 of 50,000 exporter-1");
  await expect(column(ui, "Time")).toHaveText(/running for \d/);
  await expect(ui.main.getByRole("progressbar")).toHaveJSProperty("position", 0.29);
  await ui.audit();
  await cluster.call("v1/queue/finish", { nacks: [{ claim, error: "disk full", delay_ms: 600_000 }] });
  await expect(column(ui, "Details")).toHaveText(/29%.*disk full/s);
  await expect(column(ui, "Time")).toHaveText(/retry in \d+ min/);

  await cluster.call("v1/queue/reschedule", { numbers: [number] });
  claim = await cluster.claim("exports", worker);
  await cluster.setProgress(claim, `{"done":49999,"total":50000,"cursor":${BIG}}`);
  await ui.open("job", { number });
  await expect(ui.main.getByRole("heading", { level: 1 })).toHaveText(`export, job ${number}`);
  await expect(ui.main).toContainText(/Attempt\s*2 of 5\s*Worker\s*exporter-1/);
  await expect(ui.card("Progress")).toContainText(new RegExp(`99%.*"cursor": ${BIG}`, "s"));
  const times = ui.main.getByRole("list", { name: "Times" }).getByRole("listitem");
  await expect(times).toHaveText([/Enqueued.*later/s, /Last started.*running for/s, "Finished"]);
  await expect(ui.row("exporter-1", "Attempts")).toHaveText([/2 running/, /1 failed.*disk full/s]);
  expect(await ui.main.getByRole("region", { name: "Body" }).textContent()).toBe(
    `{\n  "task": "export",\n  "args": {\n    "id": ${BIG},\n    "tags": []\n  }\n}`,
  );
  await ui.audit();

  await cluster.call("v1/queue/finish", { nacks: [{ claim, dead: true }] });
  await expect(times.last()).toHaveText(/Died.*\d:\d\d/s);
  await expect(ui.card("Progress")).toContainText(/99%.*The next attempt receives/s);
  await ui.follow("acme");
  await expect(column(ui, "Time")).toHaveText(/died \d.* ago/);
});

test("a bar's percentage is rounded down, but not by the error of a fraction", async ({ ui, cluster }) => {
  for (const value of ['{"done":0.29,"total":1}', '{"done":999999,"total":1000000}', '{"done":5,"total":4}']) {
    await cluster.putJob("mail", "");
    await cluster.setProgress(await cluster.claim("mail"), value);
  }
  await ui.open("queue", { name: "mail" });
  await expect(column(ui, "Details")).toContainText(["29% 0.29 of 1", "99% 999,999 of", "100% 5 of 4"]);
});

test("other progress is shown as text, and snoozes are counted", async ({ ui, cluster }) => {
  const values = [
    BIG,
    "null",
    '"uploading"',
    '{"done":"3","total":4}',
    '{"done":0,"total":0}',
    '{"done":-1,"total":4}',
  ];
  for (const value of values) {
    await cluster.putJob("mail", "");
    await cluster.setProgress(await cluster.claim("mail"), value);
  }
  await cluster.putJob("mail", "");
  for (const delay_ms of [1, 1, 600_000])
    await cluster.call("v1/queue/finish", { snoozes: [{ claim: await cluster.claim("mail"), delay_ms }] });
  await ui.open("queue", { name: "mail" });
  await expect(column(ui, "Details")).toContainText([...values, "snoozed 3 times"]);
  await expect(ui.main.getByRole("progressbar")).toHaveCount(0);
});

test("finished jobs are listed in pages, the last first, and are searched", async ({ ui, cluster }) => {
  const queue = "exports";
  const first = await cluster.putJob(queue, task("first", { text: "é".repeat(200) }), { group: "acme", ...KEPT });
  const slow = await cluster.claim(queue);
  await ui.open("queue", { name: queue });
  await expect(ui.main.getByRole("link", { name: "Finished" })).toHaveCount(0);

  // More than one step of a search examines.
  for (const length of [1000, 100]) {
    const jobs = Array(length).fill({ queue, body: base64(task("filler")), ...KEPT });
    await cluster.call("v1/queue/put", { jobs });
    const taken = await cluster.call("v1/queue/take", { queue, max: length, timeout_ms: 600_000 });
    await cluster.call("v1/queue/finish", { acks: taken.jobs.map(({ number, token }) => ({ number, token })) });
  }
  const cancelled = await cluster.putJob(queue, task("unwanted"), KEPT);
  await cluster.call("v1/queue/cancel", { numbers: [cancelled] });
  await ui.follow("Finished 1,101");
  await expect(column(ui, "Time").first()).toHaveText(/cancelled at .*\d:\d\d/);
  await cluster.call("v1/queue/finish", { results: [{ claim: slow, result: base64(`{"id":${BIG}}`) }] });
  await expect(column(ui, "Task")).toHaveText([/first\s+text: "é+…\s*$/, "unwanted", ...Array(48).fill("filler")]);
  await expect(column(ui, "Time").first()).toHaveText(/took \d.*, at .*\d:\d\d/);
  await ui.audit();
  const firstPage = await column(ui, "Job").allInnerTexts();
  await ui.follow("Next page");
  await expect(column(ui, "Task")).toHaveText(Array(50).fill("filler"));
  expect(new Set([...firstPage, ...(await column(ui, "Job").allInnerTexts())]).size).toBe(100);

  await ui.enter({ "Body contains": "filler" });
  await expect(ui.main).toContainText(/1,100 matching jobs.*Searched all 1,102 jobs/s);
  await expect(ui.main.getByRole("button", { name: /Cancel|Redrive/ })).toHaveCount(0);
  ui.expectsFailedRequests = true;
  await ui.enter({ "Error contains": "timeout" });
  await expect(ui.main).toContainText("The search failed");

  await ui.open("job", { number: first });
  await expect(ui.main.getByRole("list", { name: "Times" })).toHaveText(/waited \d.*Started.*ran \d.*Finished/s);
  await expect(ui.main.getByRole("region", { name: "Result" })).toHaveText(`{ "id": ${BIG} }`);
  await expect(ui.card("Body")).toContainText(/"text":"é+….*Only the first 100 B of 435 B/s);
  await ui.follow("acme");
  await expect(column(ui, "Job")).toHaveText([`${first} done`]);
});

test("a job that ran before the upgrade to 0.1.7 is not shown as waiting", async ({ ui, cluster }) => {
  await ui.page.route(/queue\/show$/, async (route) => {
    const unknown = (field, value) => (["started_ms", "finished_ms"].includes(field) ? "0" : value);
    await route.fulfill({ json: JSON.parse(await (await route.fetch()).text(), unknown) });
  });
  const running = await cluster.putJob("mail", "");
  await cluster.claim("mail");
  const cancelled = await cluster.putJob("mail", "", KEPT);
  await cluster.call("v1/queue/cancel", { numbers: [cancelled] });
  for (const number of [running, cancelled]) {
    await ui.open("job", { number });
    await expect(ui.main).not.toContainText("waiting for");
    await expect(ui.main).toContainText(/Age\s*\d/);
  }
  await ui.open("job", { number: await cluster.putJob("mail", "") });
  await expect(ui.main).toContainText("waiting for");
  await ui.page.unrouteAll({ behavior: "wait" });
});
