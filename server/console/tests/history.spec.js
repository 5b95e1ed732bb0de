// Questions about the past. Each is answered within three clicks from the overview.

import { setTimeout as sleep } from "node:timers/promises";
import { base64 } from "./cluster.js";
import { expect, test } from "./fixtures.js";

const TOKYO_MS = 9 * 3_600_000;
/** As a user in Tokyo enters it. Browsers omit zero seconds. */
const inTokyo = (unixMillis) => new Date(unixMillis + TOKYO_MS).toISOString().slice(0, 19).replace(/:00$/, "");

test.use({ timezoneId: "Asia/Tokyo" });

test("who held this lock at that time, and who forced it?", async ({ ui, cluster }) => {
  await cluster.enableAuth();
  const [ann, bob] = [await cluster.session("ann"), await cluster.session("bob")];
  /** A time whose whole second lies within this call. */
  const pause = async () => {
    await sleep(1100);
    const time = await cluster.time();
    await sleep(1100);
    return time;
  };
  const token = await cluster.lock("deploy", ann);
  const ofAnn = await pause();
  await cluster.call("v1/lock/force_release", { name: "deploy", token, reason: "it was stuck", skip_delay: true });
  const ofNobody = await pause();
  const next = await cluster.lock("deploy", bob);
  const ofBob = await pause();
  await cluster.call("v1/lock/release", { name: "deploy", session_id: bob, token: next });

  await ui.openAs("root");
  await ui.go("Locks");
  await ui.enter({ "Name prefix": "deploy" });
  await ui.follow("Timeline of deploy");
  await expect(ui.main).toContainText("This lock is free");
  await expect(ui.row(/ann|bob/)).toHaveText([/bob.*released/s, /ann.*forced by root at 127.0.0.1\s*it was stuck/s]);
  for (const [time, answer] of [
    [ofBob, "it was held by bob."],
    [ofNobody, "it was free"],
    [ofAnn + 86_400_000, "in the future"],
    [ofAnn, "it was held by ann."],
  ]) {
    await ui.enter({ "Who held it at": inTokyo(time) });
    await expect(ui.main.getByRole("status")).toContainText(answer);
  }
  await expect(ui.main.getByLabel("Who held it at").last()).toHaveValue(inTokyo(ofAnn));
  await ui.audit();
});

test("who led this election, and who ended its session?", async ({ ui, cluster }) => {
  await cluster.enableAuth();
  const [ann, bob] = [await cluster.session("ann"), await cluster.session("bob")];
  await cluster.call("v1/election/campaign", { name: "primary", session_id: ann });
  await cluster.waitFor("primary", bob, "election/campaign");
  await cluster.call("v3/lease/revoke", { ID: ann });

  await ui.openAs("root");
  await ui.go("Elections");
  await ui.follow("primary");
  await expect(ui.row(/ann|bob/, "Timeline")).toHaveText([/bob.*now.*held/s, /ann.*revoked by root/s]);
  await ui.follow("ann");
  await expect(ui.main).toContainText(/This session ended at.*revoked by root at 127.0.0.1/s);
  await expect(ui.main.getByRole("heading", { level: 1 })).toHaveText("ann");
  await expect(ui.row("primary")).toContainText("revoked");
  await ui.audit();
});

test("a session that expired says so", async ({ ui, cluster }) => {
  const id = await cluster.session("crashed", { ttl_ms: 500 });
  await ui.open("session", { id: BigInt(id).toString(16) });
  await expect(ui.main).toContainText(/This session ended at.*It expired/s);
});

test("who purged this queue, even before a flood of failures?", async ({ ui, cluster }) => {
  await cluster.enableAuth();
  await cluster.addUser("ann", { READWRITE: ["_conclave/queue/"] });
  await cluster.logIn("ann");
  await cluster.putJob("mail", "");
  await cluster.call("v1/queue/purge", { queue: "mail" });
  await cluster.logIn("root");
  for (let n = 0; n < 3; n++) {
    await cluster.call("v1/queue/put", { jobs: Array(1000).fill({ queue: "mail" }) });
    await cluster.failJobs("mail", () => ({ error: "timeout", dead: true }));
  }
  await ui.openAs("root");
  await ui.go("Queues");
  await ui.follow("mail");
  const changes = ui.card("Recent changes").locator("tbody tr");
  await expect(changes).toHaveText([/purged 1 job \(number 1\)\s*ann\s*127.0.0.1/]);
  await ui.act("Pause", "mail");
  await expect(changes).toHaveText([/paused\s*root/, /purged/]);
  await ui.audit();

  await ui.follow("All events");
  await expect(ui.row("died")).toHaveCount(49);
  await ui.main.getByLabel("Only administrative calls").check();
  await ui.click("Filter");
  await expect(ui.main.locator("tbody tr")).toHaveText([/paused/, /purged/]);
});

test("who deleted this prefix, or changed this role? Others do not see it", async ({ ui, cluster }) => {
  await cluster.enableAuth();
  await cluster.addUser("ann", { READWRITE: ["teams/ann/"] });
  const deletePrefix = async (folder) => {
    for (const key of ["a", "b"]) await cluster.put(`${folder}/${key}`, "");
    await cluster.call("v3/kv/deleterange", { key: base64(`${folder}/`), range_end: base64(`${folder}0`) });
  };
  await deletePrefix("hidden");
  await cluster.logIn("ann");
  await deletePrefix("teams/ann");

  await ui.openAs("root");
  await ui.go("History");
  await expect(ui.row("hidden/")).toContainText("root");
  await ui.audit();
  const rows = ui.main.locator("tbody tr");
  await ui.main.getByLabel("Subject").selectOption("Deleted keys");
  await ui.enter({ Name: "teams/" });
  await expect(rows).toHaveText([/deleted 2 keys.*teams\/ann\/.*ann\s*127.0.0.1/s]);
  await ui.main.getByLabel("Subject").selectOption("Roles");
  await ui.enter({ Name: "ann" });
  await expect(rows).toHaveText([/changed.*teams\/ann\/.*root/s, /added.*root/s]);
  await ui.open("history");
  await ui.enter({ "By user": "ann" });
  await expect(rows).toHaveText([/teams\/ann\//]);

  await ui.page.getByRole("button", { name: "Log out" }).click();
  await expect(ui.page.getByLabel("Password")).toBeVisible();
  await ui.openAs("ann");
  await ui.go("History");
  await expect(ui.row("deleted 2 keys")).toHaveText([/teams\/ann\//]);
  await expect(ui.main).not.toContainText("hidden");
});

test("the history is paged, and limited in time", async ({ ui, cluster }) => {
  for (let n = 0; n < 60; n++) await cluster.call("v3/auth/role/add", { name: `role-${n}` });
  await ui.open("history", { subject: "role" });
  await expect(ui.row("role-")).toHaveCount(50);
  await ui.follow("Next page");
  await expect(ui.row("role-")).toHaveCount(10);
  await expect(ui.row("role-").last()).toContainText("role-0");

  const boundary = Math.ceil((await cluster.time()) / 1000 + 1) * 1000;
  await expect.poll(() => cluster.time()).toBeGreaterThan(boundary + 1000);
  await cluster.call("v3/auth/role/add", { name: "role-late" });
  await ui.enter({ Since: inTokyo(boundary) });
  await expect(ui.row("role-")).toHaveText([/role-late/]);
  await ui.enter({ Since: "", Until: inTokyo(boundary - 1000) });
  await expect(ui.row("role-").first()).toContainText("role-59");

  ui.expectsFailedRequests = true;
  await ui.enter({ Since: inTokyo(boundary) });
  await expect(ui.main).toContainText("must not be after");
  await expect(ui.main.getByLabel("Since")).toBeVisible();

  await ui.open("history", { since: "yesterday" });
  await expect(ui.main).toContainText("A time is written as");
});

test("pages say when older events were dropped", async ({ ui, cluster }) => {
  const at = new Date(await cluster.time()).toISOString();
  await ui.open("history", { until: at });
  await expect(ui.main).not.toContainText("may be missing");
  // `until` includes a whole second, and a page full of events would not reach back to the gap.
  await expect.poll(() => cluster.time()).toBeGreaterThan(Date.parse(at) + 1000);
  // Forced releases share their space with changes to roles, and names like `deploy/7` count as `deploy`.
  for (let n = 0; (await cluster.call("v1/history/list", { limit: 1 })).complete_since_ms === "0"; n++) {
    const add = (_, at) =>
      cluster.call("v3/auth/role/add", { name: `deploy/${String(50 * n + at).padStart(990, "0")}` });
    await Promise.all(Array.from({ length: 50 }, add));
  }
  await expect(ui.main).toContainText(/may be missing.*were dropped/);
  await ui.open("history", { since: new Date((await cluster.time()) + 1).toISOString() });
  await expect(ui.main).toContainText("No matching events");
  await expect(ui.main).not.toContainText("may be missing");
  await ui.open("lock", { name: "deploy", at });
  await expect(ui.main.getByRole("status")).toContainText("its holder is unknown");
  await ui.open("lock", { name: "quiet", at });
  await expect(ui.main.getByRole("status")).toContainText("it was free");
});

test("why did attempt 2 of this job fail, and where?", async ({ ui, cluster }) => {
  const number = await cluster.putJob("mail", "");
  for (const [worker, error] of [
    ["host-1", "timeout"],
    ["host-2", "no such mailbox"],
  ]) {
    const claim = await cluster.claim("mail", await cluster.session(worker));
    await cluster.call("v1/queue/finish", { nacks: [{ claim, error, delay_ms: 600_000 }] });
    await cluster.call("v1/queue/reschedule", { numbers: [number] });
  }
  await cluster.call("v1/queue/finish", { acks: [await cluster.claim("mail", await cluster.session("host-3"))] });

  await ui.open("overview");
  await ui.go("Queues");
  await ui.enter({ "Job number": number });
  await expect(ui.main).toContainText("This job has left its queue");
  await expect(ui.row("host-")).toHaveText([
    /3 done\s*host-3/,
    /2 failed\s*host-2.*ago\s*no such mailbox/s,
    /1 failed\s*host-1.*timeout/s,
  ]);
  await expect(ui.main.getByRole("navigation").getByRole("link")).toHaveText(["Queues", "mail"]);
  await ui.audit();
});

test("did the schedule run? It can be run now", async ({ ui, cluster }) => {
  await cluster.call("v1/queue/schedule", { name: "nightly", every_ms: 1000, job: { queue: "reports", key: "one" } });
  await expect.poll(async () => (await cluster.queue("reports"))?.ready).toBe("1");
  await cluster.call("v1/queue/schedule", { name: "nightly", cron: "0 3 1 1 *", job: { queue: "reports" } });
  const worker = await cluster.session("reporter");
  const claim = await cluster.claim("reports", worker);
  await cluster.call("v1/queue/finish", { nacks: [{ claim, error: "disk full", dead: true }] });

  await ui.open("overview");
  await ui.go("Schedules");
  await ui.act("Run now nightly", "Run nightly now");
  await expect(ui.row("nightly").locator(".badge").first()).toHaveText("enqueued");
  await cluster.call("v1/queue/finish", { acks: [await cluster.claim("reports", worker)] });
  await expect(ui.row("nightly").locator(".badge").first()).toHaveText("done");
  await ui.audit();
  await ui.follow("nightly");
  await expect(ui.row("reporter", "Runs")).toHaveText([/done.*Run on demand/s, /died.*disk full/s]);
  await expect(ui.row("died", "Runs")).not.toContainText("on demand");
  await ui.audit();
});

test("which client is hammering the cluster?", async ({ ui, cluster }) => {
  await cluster.enableAuth();
  await cluster.addUser("ann", { READWRITE: ["k"] });
  await cluster.logIn("ann");
  await cluster.session("importer");
  await ui.openAs("root");
  await expect(async () => {
    await Promise.all(Array.from({ length: 50 }, () => cluster.get("k")));
    const busiest = ui.card("Busiest callers").locator("tbody tr").first();
    await expect(busiest).toContainText(/ann\s*127.0.0.1.*Range/s, { timeout: 1000 });
  }).toPass();
  await expect(ui.card("Busiest callers")).toContainText("All members have reported");
  await ui.go("Sessions");
  await expect(ui.row("importer")).toContainText(/ann\s*127.0.0.1/);
  await ui.follow("importer");
  await expect(ui.main).toContainText(/User\s*ann\s*Address\s*127.0.0.1/);
});
