import { base64 } from "./cluster.js";
import { expect, test } from "./fixtures.js";

const MARKUP = '<img src=x onerror=alert(1)><b id="injected">&amp;\x1b[31m\n\u202e';
const NAME = MARKUP + "W".repeat(180);
const LONGEST = MARKUP.padEnd(1000, "W");
const MIB = 1 << 20;

/** Checks that the markup is shown as text, with its control characters made visible. */
async function assertText(ui, within = ui.main) {
  await expect(within).toContainText("<img src=x");
  await expect(ui.page.locator("#injected, main img, dialog img")).toHaveCount(0);
  const text = await within.innerText();
  expect(["\x1b", "\u202e"].filter((char) => text.includes(char))).toEqual([]);
  expect(await ui.page.evaluate(() => document.documentElement.scrollHeight)).toBeLessThan(5000);
  await ui.audit();
}

test("names of locks, elections and sessions stay text", async ({ ui, cluster }) => {
  const [one, two] = [await cluster.session(NAME, { metadata: { [MARKUP]: NAME } }), await cluster.session(NAME)];
  await cluster.lock(LONGEST, one);
  await cluster.lock(NAME, two);
  await cluster.lock("owned", two, { owner: NAME });
  await cluster.waitFor(LONGEST, two);
  await cluster.waitFor(NAME, one);
  await cluster.call("v1/election/campaign", { name: `${NAME}e`, session_id: one, value: base64(LONGEST) });
  for (const [page, params] of [
    ["overview"],
    ["locks"],
    ["elections"],
    ["election", { name: `${NAME}e` }],
    ["sessions"],
    ["session", { id: BigInt(one).toString(16) }],
    ["history", { subject: "lock", name: NAME }],
    ["lock", { name: LONGEST }],
  ]) {
    await ui.open(page, params);
    await assertText(ui);
  }
  await ui.main.getByRole("button", { name: "Force release" }).last().click();
  await assertText(ui, ui.dialog);
  await ui.submit({ Reason: MARKUP });
  await expect(ui.page.locator("#toasts")).toContainText("<img src=x");
  await expect(ui.row("forced", "Timeline")).toBeVisible();
  await assertText(ui, ui.card("Timeline"));
  await cluster.call("v3/lease/revoke", { ID: one });
  for (const [page, params] of [
    ["session", { id: BigInt(one).toString(16) }],
    ["election", { name: `${NAME}e` }],
  ]) {
    await ui.open(page, params);
    await expect(ui.main).toContainText("revoked");
    await assertText(ui);
  }
});

test("names and values of candidates and of the members of slots stay text", async ({ ui, cluster }) => {
  await cluster.join(NAME, 2, NAME, LONGEST);
  await cluster.campaign(LONGEST, NAME, NAME);
  await cluster.campaign(LONGEST, NAME, LONGEST);
  await ui.open("slots");
  await assertText(ui);
  await ui.follow("<img");
  const cell = ui.main.getByTitle(/^Slot 1: A, <img src=x.*\\x1b/);
  await expect(cell).toBeVisible();
  await assertText(ui);
  await cell.click();
  await expect(ui.card("Leader")).toBeVisible();
  await assertText(ui);
  await ui.open("election", { name: LONGEST });
  await ui.main.getByRole("button", { name: "Transfer" }).click();
  await assertText(ui, ui.dialog);
  await ui.submit({ Deadline: "3600" });
  await expect(ui.main).toContainText("was asked to step down");
  await ui.page.keyboard.press("Escape");
  await assertText(ui);
});

test("names, bodies and errors of jobs stay text", async ({ ui, cluster }) => {
  const body = Buffer.concat([Buffer.from(MARKUP), Buffer.alloc(MIB - 100, "W")]);
  const number = await cluster.putJob(LONGEST, body, { headers: { [NAME]: LONGEST }, group: NAME, key: NAME });
  await cluster.call("v1/queue/finish", {
    nacks: [{ claim: await cluster.claim(LONGEST), error: LONGEST, dead: true }],
  });
  const binary = await cluster.putJob(LONGEST, Buffer.alloc(MIB, 0xff));
  await cluster.call("v1/queue/schedule", { name: LONGEST, every_ms: 9_000_000, job: { queue: LONGEST } });
  await cluster.call("v1/queue/run_schedule", { name: LONGEST });
  await cluster.call("v1/counter/add", { name: LONGEST, amount: 1 });
  for (const [page, params] of [
    ["overview"],
    ["queues"],
    ["queue", { name: LONGEST }],
    ["job", { number }],
    ["find", { name: LONGEST, error: "<img" }],
    ["history"],
    ["schedules"],
    ["schedule", { name: LONGEST }],
    ["counters"],
    ["job", { number: binary }],
  ]) {
    await ui.open(page, params);
    await assertText(ui);
  }
  await expect(ui.main).toContainText("1 MiB, binary");
});

test("tasks, their arguments, progress and workers stay text", async ({ ui, cluster }) => {
  const worker = await cluster.session(NAME);
  const run = async (body, progress, more) => {
    await cluster.putJob("mail", body, { result_kept_ms: 600_000, ...more });
    const claim = await cluster.claim("mail", worker);
    await cluster.setProgress(claim, JSON.stringify(progress));
    return claim;
  };
  const task = JSON.stringify({ task: MARKUP, args: { [MARKUP]: LONGEST } });
  const done = await run(task, null, { group: NAME, key: NAME });
  await cluster.call("v1/queue/finish", { results: [{ claim: done, result: base64(task) }] });
  const claims = [
    await run(task, NAME, { group: NAME }),
    await run(LONGEST, { done: 1e300, total: 1e301, [MARKUP]: NAME }, { headers: { task: LONGEST } }),
    await run("[".repeat(MIB / 4) + "]".repeat(MIB / 4), { done: MARKUP, total: 5 }),
  ];
  for (const [page, params] of [
    ["queue", { name: "mail" }],
    ["queue", { name: "mail", state: "finished" }],
    ...[done, ...claims].map(({ number }) => ["job", { number }]),
  ]) {
    await ui.open(page, params);
    await assertText(ui);
  }
});

test("an error's line breaks and colors are not shown as escapes", async ({ ui, cluster }) => {
  const number = await cluster.putJob("mail", "");
  await cluster.failJobs("mail", () => ({ dead: true, error: "\x1b[1;31mrefused\x1b[0m\r\n\tat send\n  at main\n" }));
  for (const [page, params] of [
    ["queue", { name: "mail" }],
    ["find", { name: "mail" }],
    ["job", { number }],
    ["history"],
  ]) {
    await ui.open(page, params);
    await expect(ui.main).toContainText("refused at send at main");
    await expect(ui.main).not.toContainText("\\");
  }
});

test("keys, values, services and users stay text", async ({ ui, cluster }) => {
  const huge = MARKUP + "W".repeat(MIB);
  await cluster.put(huge, "of a huge key");
  await cluster.put(`${NAME}/${NAME}`, Buffer.alloc(MIB, 0xfe));
  await cluster.put(`${NAME}/${NAME}`, `${MARKUP}\n`.repeat(MIB / 80));
  await cluster.put(`${NAME}/${NAME}`, huge);
  await cluster.put(`services/${NAME}/a`, JSON.stringify({ Addr: NAME, Metadata: huge }));
  await cluster.call("v3/auth/user/add", { name: NAME, password: "pw" });
  await cluster.call("v3/auth/role/add", { name: NAME });
  await cluster.call("v3/auth/role/grant", { name: NAME, perm: { key: base64(LONGEST) } });
  await cluster.call("v3/auth/user/grant", { user: NAME, role: NAME });
  for (const page of ["users", "services", "keys"]) {
    await ui.open(page);
    await assertText(ui);
  }
  await ui.row("of a huge key").getByRole("link").click();
  await expect(ui.main.getByRole("region", { name: "Value" })).toHaveText("of a huge key");
  await assertText(ui);

  await ui.open("keys");
  await ui.main.locator(".folder").first().click();
  await ui.row("1 MiB").first().getByRole("link").click();
  await expect(ui.main).toContainText("only the beginning is shown");
  await assertText(ui);
  await ui.follow("Version 2");
  await expect(ui.main).toContainText("more lines not shown");
  await assertText(ui);
  await ui.click("Roll back to version 1");
  await assertText(ui, ui.dialog);
  await ui.submit();
  await expect(ui.main).toContainText("1 MiB, binary");
});

test("integers above 2^53 are exact", async ({ ui, cluster }) => {
  for (const [ID, hex] of [
    ["9007199254740993", "20000000000001"],
    ["-9007199254740993", "ffdfffffffffffff"],
  ]) {
    await cluster.call("v3/lease/grant", { ID, TTL: 600 });
    await ui.open("sessions");
    await ui.row(hex).getByRole("link").click();
    await ui.act("End session", hex);
  }
  expect((await cluster.call("v3/lease/leases")).leases).toBeUndefined();

  const { first: timestamp } = await cluster.call("v1/oracle/get");
  await cluster.put("timestamp", `{"at": ${timestamp}}`);
  await ui.open("key", { key: "timestamp" });
  await expect(ui.main).toContainText(timestamp);
  await cluster.call("v1/counter/set", { name: "big", value: "9223372036854775807" });
  await ui.open("counters");
  await expect(ui.main).toContainText("9,223,372,036,854,775,807");
  await ui.act("Set big", "big", { "New value": "-9007199254740993" });
  expect((await cluster.call("v1/counter/get", { name: "big" })).value).toBe("-9007199254740993");

  // No cluster has had that many revisions yet, so the token is replaced on its way.
  const [real, token] = [await cluster.lock("a", await cluster.session("ann")), "18446744073709551613"];
  await ui.page.route("**/lock/list", async (route) => {
    const text = await (await route.fetch()).text();
    await route.fulfill({ body: text.replace(`"token":"${real}"`, `"token":"${token}"`) });
  });
  await ui.open("lock", { name: "a" });
  await expect(ui.row("ann", "Holders")).toContainText(token);
  await ui.click("Force release a");
  ui.expectsFailedRequests = true;
  const [request] = await Promise.all([ui.page.waitForRequest("**/force_release"), ui.submit({ Reason: "x" })]);
  expect(request.postDataJSON().token).toBe(token);
  await ui.page.unrouteAll({ behavior: "ignoreErrors" });
});
