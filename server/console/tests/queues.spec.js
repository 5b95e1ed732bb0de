import { base64 } from "./cluster.js";
import { expect, test } from "./fixtures.js";

test("a job is put, held back by a pause, and cancelled", async ({ ui, cluster }) => {
  await ui.open("queues");
  await expect(ui.main).toContainText("conclave queue put");
  await ui.click("Put job");
  await ui.submit({ Queue: "mail", Body: "to ann", Priority: "high" });
  await expect(ui.dialog.getByRole("alert")).toContainText("must be an integer");
  await ui.submit({ Priority: "7" });
  await ui.follow("mail");
  await expect(ui.main).toContainText("mail has no worker");
  await ui.audit();

  await ui.act("Pause", "Pause mail");
  await expect(ui.main).toContainText("mail is paused");
  expect((await cluster.queue("mail")).settings.paused).toBe(true);
  await ui.act("Resume mail", "Resume mail");
  await expect(ui.main).not.toContainText("is paused");

  const [{ number, job }] = (await cluster.call("v1/queue/show", { queue: "mail" })).jobs;
  expect(job).toMatchObject({ body: base64("to ann"), priority: 7 });
  await ui.act(`Cancel job ${number}`, `job ${number} of mail`);
  await expect(ui.row("to ann")).toHaveCount(0);
  expect((await cluster.queue("mail")).totals.cancelled).toBe("1");
});

test("jobs are listed by state, with their error and result, and are redriven", async ({ ui, cluster }) => {
  const worker = await cluster.session("worker");
  const numbers = {};
  for (const [body, report] of Object.entries({
    dead: (claim) => ({ nacks: [{ claim, error: "no such mailbox", dead: true }] }),
    retrying: (claim) => ({ nacks: [{ claim, error: "timeout", delay_ms: 600_000 }] }),
    done: (claim) => ({ results: [{ claim, result: base64("sent at noon") }] }),
    running: undefined,
  })) {
    numbers[body] = await cluster.putJob("mail", `body-${body}`, { result_kept_ms: 600_000 });
    const claim = await cluster.claim("mail", worker);
    if (report) await cluster.call("v1/queue/finish", report(claim));
  }
  await cluster.putJob("mail", "body-delayed", { delay_ms: 600_000 });
  await cluster.putJob("mail", "body-ready");

  await ui.open("queue", { name: "mail" });
  for (const state of ["Ready", "Running", "Delayed", "Retrying", "Dead"]) {
    await ui.follow(`${state} 1`);
    await expect(ui.row("body-")).toHaveText([new RegExp(`body-${state.toLowerCase()}`)]);
  }
  await ui.row("body-dead").getByRole("link").click();
  await expect(ui.main).toContainText(/Attempts\s*1.*no such mailbox/s);
  await ui.audit();
  await ui.act(`Redrive job ${numbers.dead}`, `job ${numbers.dead} of mail`);
  await expect(ui.main).toContainText(/State\s*ready/);

  await ui.open("job", { number: numbers.retrying });
  await ui.act(`Run now job ${numbers.retrying}`, `job ${numbers.retrying} of mail`);
  await expect(ui.main).toContainText(/State\s*ready/);

  await ui.open("queues");
  await ui.main.getByRole("searchbox", { name: "Job number" }).fill(numbers.done);
  await ui.page.keyboard.press("Enter");
  await expect(ui.main.getByRole("region", { name: "Result" })).toHaveText("sent at noon");
});

test("all dead jobs are redriven, and a queue is purged, in several batches", async ({ ui, cluster }) => {
  await cluster.call("v1/queue/configure", { queue: "mail", settings: { waiting_ms_max: 1 } });
  for (let n = 0; n < 5; n++) await cluster.call("v1/queue/put", { jobs: Array(1000).fill({ queue: "mail" }) });
  await ui.open("overview");
  await expect(ui.main).toContainText("mail has 5,000 dead jobs");
  await cluster.call("v1/queue/configure", { queue: "mail", settings: { waiting_ms_max: 0 } });
  await ui.act("Redrive all dead jobs of mail", "mail");
  expect(await cluster.queue("mail")).toMatchObject({ ready: "5000", dead: "0" });

  await ui.open("queue", { name: "mail" });
  await ui.act("Purge", "Purge mail");
  expect((await cluster.queue("mail")).ready).toBe("5000");
  await ui.act("Purge", "Purge mail", { Delete: "All jobs that are not running" });
  await expect(ui.page.getByText("Deleted 5,000 jobs.")).toBeVisible();
  expect((await cluster.queue("mail")).ready).toBe("0");
});

test("a queue says which limit holds it back, and charts its depth and rates", async ({ ui, cluster }) => {
  await cluster.call("v1/queue/set_policy", {
    queue: "mail",
    policy: { concurrency_max: 1 },
    settings: { jobs_max: 3 },
  });
  await cluster.putJob("mail", "");
  await cluster.claim("mail");
  await ui.open("queue", { name: "mail" });
  await cluster.putJob("mail", "");
  await cluster.putJob("mail", "");
  await expect(ui.main.getByRole("listitem")).toHaveText([/mail is full/, /only 1 job at a time/]);
  await expect(ui.main.locator("figcaption").first()).toContainText("Ready 2");
  // A curve that rises above its baseline.
  await expect(ui.main.locator(".chart").last().locator(".info .line").first()).toHaveAttribute("d", /,(?!100)\d/);
});

test("a job says which dead job, batch or earlier job it waits for", async ({ ui, cluster }) => {
  const put = async (queue, body, more) =>
    (await cluster.call("v1/queue/put", { jobs: [{ queue, body: base64(body), ...more }] })).numbers[0];
  await cluster.call("v1/queue/set_policy", { queue: "ledger", ordering: { halt_on_dead: true, fair: true } });
  await put("ledger", "body-open", { batch: "<b>day</b>" });
  const credit = await put("ledger", "body-credit", { group: "ann", batch: "<b>day</b>" });
  await put("ledger", "body-debit", { group: "ann" });
  await put("reports", "body-report", { after: ["<b>day</b>"] });
  await cluster.call("v1/queue/finish", { acks: [await cluster.claim("ledger")] });
  await cluster.call("v1/queue/finish", { nacks: [{ claim: await cluster.claim("ledger"), dead: true }] });

  await ui.open("queues");
  await expect(ui.row("ledger")).toContainText(/halts on dead jobs, fair\s*halted/);
  await expect(ui.row("ledger")).toContainText("1 halted group");
  await expect(ui.row("reports")).toContainText("1 held job");
  await ui.audit();

  await ui.follow("reports");
  await expect(ui.main).toContainText("reports has 1 job held for a batch");
  await expect(ui.main).not.toContainText("others in their group");
  await expect(ui.row("body-report")).toContainText("Held for the batch <b>day</b>: 1 of 2 finished, 1 dead");
  await ui.row("body-report").getByRole("link").click();
  await expect(ui.main).toContainText(`redrive or cancel its dead jobs, starting with job ${credit}`);
  await ui.audit();

  await ui.open("queue", { name: "ledger" });
  await expect(ui.main).toContainText(/ledger has 1 halted group.*Ordering\s*halts on dead jobs, fair/s);
  await expect(ui.row("body-debit")).toContainText(`Halted by dead job ${credit}`);
  await ui.audit();
  await ui.follow(`job ${credit}`);
  await expect(ui.main).toContainText("Halts the group ann");
  await ui.act(`Redrive job ${credit}`, `job ${credit} of ledger`);
  await ui.open("queue", { name: "ledger" });
  await expect(ui.row("body-debit")).toContainText(`Behind job ${credit}`);
  await expect(ui.main).not.toContainText("halted group");
});

test("a waiter that tolerates failures names the dead job that still holds it", async ({ ui, cluster }) => {
  await cluster.call("v1/queue/set_policy", { queue: "pages", ordering: { halt_on_dead: true } });
  const page = { queue: "pages", group: "ann", batch: "book" };
  const jobs = [page, page, { queue: "books", after: ["book"], even_if_failed: true }];
  const [dead, stuck, number] = (await cluster.call("v1/queue/put", { jobs })).numbers;
  await cluster.failJobs("pages", () => ({ dead: true }));
  await ui.open("job", { number });
  await expect(ui.main).toContainText(`job ${stuck} cannot start until you redrive or cancel dead job ${dead}.`);
});

test("an unordered queue says what its jobs wait for, and a waiter how its batch ended", async ({ ui, cluster }) => {
  await cluster.call("v1/queue/set_policy", { queue: "pages", ordering: { fair: true }, unordered: true });
  const page = { queue: "pages", group: "ann", batch: "book" };
  const waiter = { queue: "books", after: ["book"], even_if_failed: true };
  const { numbers } = await cluster.call("v1/queue/put", { jobs: [...Array(6).fill(page), waiter] });
  await cluster.failJobs("pages", () => ({ dead: true }));
  const claim = await cluster.claim("pages");
  await ui.open("queue", { name: "pages" });
  await expect(ui.main).toContainText(/only a limited number of jobs at a time.*Ordering\s*fair, unordered/s);
  await ui.open("job", { number: numbers[2] });
  await expect(ui.main).toContainText(`Behind job ${claim.number}`);
  await expect(ui.main).not.toContainText("in order");

  await ui.open("job", { number: numbers[6] });
  await expect(ui.main).toContainText("Unless this job was put with --even-if-failed");
  await expect(ui.card("Awaited batches")).toHaveCount(0);
  await cluster.call("v1/queue/cancel", { numbers: numbers.slice(3, 6) });
  await cluster.call("v1/queue/finish", { acks: [claim] });
  await cluster.call("v1/queue/finish", { acks: [await cluster.claim("pages")] });
  await expect(ui.row("book", "Awaited batches").getByRole("cell")).toHaveText([/book/, /2/, /1/, /3/]);
  await ui.audit();
});

test("a redrive says how many jobs it has skipped", async ({ ui, cluster }) => {
  for (const [page, button] of [
    ["queue", "Redrive all dead jobs of queue"],
    ["find", "Redrive 3 dead jobs"],
  ]) {
    for (const key of ["a", "b", "c"]) await cluster.putJob(page, "", { key });
    await cluster.failJobs(page, () => ({ dead: true }));
    await cluster.putJob(page, "", { key: "b" });
    await ui.open(page, { name: page });
    await ui.act(button, page);
    await expect(ui.page.getByText("Requeued 2 jobs. 1 stayed dead, because another job has")).toBeVisible();
  }
});

test("deleting dead jobs warns of the halts that it lifts, even of one that is new", async ({ ui, cluster }) => {
  for (const page of ["queue", "find", "job"]) {
    await cluster.call("v1/queue/set_policy", { queue: page, ordering: { halt_on_dead: true } });
    const job = { queue: page, group: "ann" };
    const [number] = (await cluster.call("v1/queue/put", { jobs: [job, job] })).numbers;
    const button = { queue: "Purge", find: "Cancel 2 jobs", job: `Cancel job ${number}` }[page];
    await ui.open(page, { name: page, number });
    await ui.click(button);
    await expect(ui.dialog).not.toContainText("halt");
    await cluster.failJobs(page, () => ({ dead: true }));
    await ui.submit();
    await expect(ui.dialog.getByRole("alert")).toContainText("This lifts the halt of 1 group.");
    expect((await cluster.queue(page)).halted_groups).toBe("1");
    await ui.submit();
    await expect(ui.dialog).toHaveCount(0);
    expect((await cluster.queue(page)).halted_groups).toBe("0");
  }
  await cluster.failJobs("queue", () => ({ dead: true }));
  const [{ number }] = (await cluster.call("v1/queue/show", { queue: "queue", which: "DEAD" })).jobs;
  for (const button of ["Purge", `Cancel job ${number}`]) {
    await ui.open("queue", { name: "queue" });
    await ui.click(button);
    await expect(ui.dialog).toContainText("This lifts the halt of 1 group.");
  }
  await ui.audit();
});

test("cancelling a job that has finished meanwhile says so, and keeps its result", async ({ ui, cluster }) => {
  const number = await cluster.putJob("mail", "", { result_kept_ms: 600_000 });
  await ui.open("job", { number });
  await ui.click(`Cancel job ${number}`);
  await cluster.call("v1/queue/finish", { acks: [await cluster.claim("mail")] });
  await ui.submit();
  await expect(ui.dialog.getByRole("alert")).toContainText("already finished, so nothing was cancelled");
  expect(await cluster.call("v1/queue/wait", { number })).toMatchObject({ outcome: "DONE" });
});

test.describe("in another time zone", () => {
  test.use({ timezoneId: "Asia/Tokyo", locale: "en-GB" });

  test("a schedule shows its next run, and can be deleted", async ({ ui, cluster }) => {
    await cluster.call("v1/queue/schedule", { name: "new-year", cron: "0 3 1 1 *", job: { queue: "reports" } });
    await ui.open("schedules");
    await expect(ui.row("new-year")).toContainText(/1 Jan \d+, 12:00:00 GMT\+9/);
    await ui.act("Delete new-year", "new-year");
    await expect(ui.main).toContainText("conclave queue schedule");
  });
});

test("counters are set and deleted, and services are listed", async ({ ui, cluster }) => {
  await cluster.call("v1/counter/add", { name: "visits", amount: 1 });
  await ui.open("counters");
  await ui.act("Set visits", "visits", { "New value": "-5" });
  await expect(ui.row("visits")).toContainText("-5");
  await ui.act("Delete visits", "visits");
  await expect(ui.main).toContainText("No counters");

  const instance = JSON.stringify({ Op: 0, Addr: "10.0.0.7:80", Metadata: { zone: "a" } });
  await cluster.put("services/web/10.0.0.7:80", instance, { lease: await cluster.session("web") });
  await cluster.put("services/notes", "not an instance");
  await ui.open("services");
  await expect(ui.main.getByRole("heading", { level: 2 })).toHaveText("services/web");
  await expect(ui.row("10.0.0.7:80")).toContainText('{"zone":"a"}');
});

test("suspects that wait beside an idle worker are explained", async ({ ui, cluster }) => {
  const queue = "mail";
  const { numbers } = await cluster.call("v1/queue/put", { jobs: [{ queue }, { queue }] });
  const take = (session_id) => cluster.call("v1/queue/take", { queue, session_id, max: 2, wait_ms: 60_000 });
  for (const label of ["release", "rollback"]) {
    const ID = await cluster.session(label);
    await take(ID);
    await cluster.call("v3/lease/revoke", { ID });
  }
  await expect.poll(async () => (await cluster.queue(queue)).suspects, { timeout: 30_000 }).toBe("2");
  const worker = await cluster.session("worker");
  await take(worker);
  take(worker).catch(() => {});
  await ui.open("queue", { name: queue });
  await expect(ui.main).toContainText("has 1 suspect waiting");
  await ui.open("job", { number: numbers[1] });
  await expect(ui.main).toContainText("Suspect: at most 1 per worker");
});

test("a queue that keeps finished jobs opens on the others, and counts blocked ones", async ({ ui, cluster }) => {
  const queue = "outbox";
  const put = (length, body, group) => {
    const job = (_, at) => ({ queue, body: base64(body), group, key: `${body}-${at}`, key_kept_ms: 600_000 });
    return cluster.call("v1/queue/put", { jobs: Array.from({ length }, job) });
  };
  const finish = async (length, body) => {
    await put(length, body);
    const { jobs } = await cluster.call("v1/queue/take", { queue, max: length, timeout_ms: 600_000 });
    await cluster.call("v1/queue/finish", { acks: jobs.map(({ number, token }) => ({ number, token })) });
  };
  await cluster.call("v1/queue/set_policy", { queue, ordering: { halt_on_dead: true } });
  await finish(1000, "old");
  await put(1, "credit", "ann");
  await cluster.failJobs(queue, () => ({ dead: true, error: "refused\n  at send" }));
  await finish(100, "recent");
  await put(10, "debit", "ann");

  await ui.open("queue", { name: queue });
  const rows = ui.row(/\d+ (done|dead|blocked|ready)/);
  await expect(rows).toHaveText([/credit/, ...Array(10).fill(/debit.*Halted by dead job/s)]);
  await expect(ui.card("Depth")).toContainText(/Blocked 10\s*Dead 1/);
  await expect(ui.main).not.toContainText("not listed here");
  await ui.audit();
  await ui.follow("All 1,111");
  await ui.follow("Next page");
  await expect(rows).toHaveText(Array(50).fill(/done/));

  await finish(1000, "new");
  await put(1, "distant", "ann");
  await put(1, "deposit", "bob");
  await ui.follow("Unfinished 13");
  await expect(rows.last()).toContainText("deposit");
  await expect(ui.main).toContainText("Some unfinished jobs are not listed here");
  await ui.go("Queues");
  await expect(ui.row(queue)).toContainText("11 blocked jobs");
});
