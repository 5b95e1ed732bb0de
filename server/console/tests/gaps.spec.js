// What the history does not know must read as unknown, and an empty answer must not hide anything.

import { setTimeout as sleep } from "node:timers/promises";
import { expect, test } from "./fixtures.js";

const BETWEEN = "that time lies between a backup and its restore";
const hex = (id) => BigInt(id).toString(16);

/** A time whose whole second lies within this call, for a URL. */
async function pause(cluster) {
  await sleep(1100);
  const time = await cluster.time();
  await sleep(1100);
  return new Date(time).toISOString();
}

/** Restores a backup in which ann holds and runs everything, though bob had the lock afterwards. */
async function restoreBusy(cluster) {
  const ann = await cluster.session("ann");
  const token = await cluster.lock("deploy", ann);
  await cluster.call("v1/election/campaign", { name: "primary", session_id: ann });
  await cluster.join("shards", 1, "cat", "host-1");
  await expect.poll(async () => (await cluster.election("shards/0"))?.leader).toBeTruthy();
  await cluster.call("v3/lease/grant", { ID: 7, TTL: 600 });
  await cluster.put("leased/7", "", { lease: 7 });
  const [running, waiting] = [await cluster.putJob("mail", ""), await cluster.putJob("mail", "")];
  await cluster.claim("mail", ann);
  const before = await pause(cluster);
  await cluster.call("v1/queue/schedule", { name: "often", every_ms: 1000, job: { queue: "reports" } });
  await cluster.backUp();
  await cluster.call("v1/lock/release", { name: "deploy", session_id: ann, token });
  await cluster.lock("deploy", await cluster.session("bob"));
  await sleep(1000);
  const lost = await pause(cluster);
  await cluster.restore();
  return { ann, running, waiting, before, lost, after: await pause(cluster) };
}

async function expectAnswer(ui, page, name, at, answer) {
  await ui.open(page, { name, at });
  await expect(ui.main.getByRole("status")).toContainText(answer);
}

test("after a restore, holders are unknown since the backup, and known before it", async ({ ui, cluster }) => {
  const { before, lost, after } = await restoreBusy(cluster);
  for (const [page, name, holder] of [
    ["election", "primary", "ann"],
    ["election", "shards/0", "cat"],
    ["lock", "deploy", "ann"],
  ]) {
    await expectAnswer(ui, page, name, before, new RegExp(`it was held by ${holder}\\.$`));
    await expect(ui.main).not.toContainText("may be missing");
    await expectAnswer(ui, page, name, after, "it was free");
    await expectAnswer(ui, page, name, lost, `its holder is unknown: ${BETWEEN}`);
    const cells = ui.row(holder, "Timeline").getByRole("cell");
    await expect(cells).toHaveText([/./, /unknown$/, /^unknown, at least \d+ s/, /\d/, /^unknown\s*Unknown from/]);
  }
  const width = async (shape) => (await ui.main.locator(`.span ${shape}`).boundingBox()).width;
  expect(await width("rect")).toBeLessThan(0.8 * (await width(".unknown")));
  await ui.audit();
  await expectAnswer(ui, "lock", "never-held", lost, "its holder is unknown");

  // An etcd client's lock survives the restore.
  await expectAnswer(ui, "lock", "leased", lost, "its holder is unknown");
  await expectAnswer(ui, "lock", "leased", after, /it was held by 7\.$/);
  await expect(ui.row("held", "Timeline").last()).toContainText(/now\s*unknown, at least.*held\s*Unknown from/s);
  await expect(ui.main.locator(".span rect")).toHaveCount(2);
});

test("after a restore, sessions, attempts and runs do not claim an outcome", async ({ ui, cluster }) => {
  const { ann, running, waiting, before, lost, after } = await restoreBusy(cluster);
  await ui.open("session", { id: hex(ann) });
  await expect(ui.main).toContainText("When this session ended is unknown");
  await expect(ui.main).not.toContainText(/revoked|held for/);
  await ui.audit();

  await ui.open("job", { number: running });
  await expect(ui.row("ann", "Attempts")).toContainText(/1 unknown.*It may have succeeded/s);
  await ui.audit();
  await ui.open("job", { number: waiting });
  await expect(ui.card("Attempts")).toContainText(BETWEEN);
  await ui.open("job", { number: await cluster.putJob("mail", "later") });
  await expect(ui.main).not.toContainText(BETWEEN);
  await ui.open("queue", { name: "mail" });
  await expect(ui.card("Recent changes")).toContainText(BETWEEN);

  await ui.open("schedule", { name: "often" });
  await expect(ui.card("Runs")).toContainText(BETWEEN);
  await expect(ui.row("It may have run before a restore").first().locator(".badge")).toHaveText("unknown");
  await ui.audit();

  await ui.open("history", { since: lost, until: lost });
  await expect(ui.main).toContainText(BETWEEN);
  await expect(ui.row("deploy")).toContainText(/^\s*unknown.*perhaps held by ann/s);
  await ui.audit();
  for (const interval of [{ until: before }, { since: after }]) {
    await ui.open("history", interval);
    await expect(ui.row("leased")).toBeVisible();
    await expect(ui.main).not.toContainText("may be missing");
  }
});

test("a schedule shows the runs that an outage has cost", async ({ ui, cluster }) => {
  await cluster.call("v1/queue/schedule", { name: "often", every_ms: 1000, job: { queue: "reports" } });
  await expect.poll(async () => (await cluster.queue("reports"))?.ready).toBeTruthy();
  await cluster.kill(0);
  // Longer than the 32 run times that were computed in advance.
  await sleep(37_000);
  cluster.spawn(0);
  await cluster.ready();
  await ui.open("schedule", { name: "often" });
  await expect(ui.row("missed", "Runs")).toContainText(/All runs that were due from .* on, except the latest/);
  await expect(ui.row("skipped", "Runs").first()).toContainText("Due at");
  await expect(ui.card("Changes")).not.toContainText("missed");
  await ui.audit();
});

test("grants that are still held are in the history, which says when there are more", async ({ ui, cluster }) => {
  const ann = await cluster.session("ann");
  await cluster.call("v1/lock/acquire_set", { locks: [{ name: "left" }, { name: "right" }], session_id: ann });
  const at = await pause(cluster);
  for (const [page, params] of [
    ["history", { subject: "lock" }],
    ["history", { since: at, until: at }],
    ["session", { id: hex(ann) }],
  ]) {
    await ui.open(page, params);
    await expect(ui.row("granted")).toHaveText([/left.*held now by ann/s, /right.*held now by ann/s]);
    await expect(ui.main).not.toContainText("Further grants");
  }
  for (let n = 0; n < 100; n++) await cluster.lock(`many-${n}`, ann);
  await ui.open("history", { subject: "lock" });
  await expect(ui.main).toContainText("Further grants may be held now");
});

test("a purge of several jobs only may have deleted one of them", async ({ ui, cluster }) => {
  const numbers = [];
  for (const queue of ["mail", "other", "mail", "alone", "other"]) numbers.push(await cluster.putJob(queue, ""));
  const worker = await cluster.session("worker");
  for (const _ of [1, 4]) await cluster.call("v1/queue/finish", { acks: [await cluster.claim("other", worker)] });
  for (const queue of ["mail", "alone"]) await cluster.call("v1/queue/purge", { queue });

  await ui.open("job", { number: numbers[1] });
  await expect(ui.main).toContainText(/What became of this job is unknown.*may have been purged/s);
  await expect(ui.row("perhaps purged")).toContainText("only other jobs of mail");
  await expect(ui.main.getByRole("navigation").getByRole("link")).toHaveText(["Queues"]);
  await ui.audit();
  await ui.open("job", { number: numbers[3] });
  await expect(ui.main).toContainText("This job has left its queue");
  await expect(ui.row("purged").locator(".badge")).toHaveText("purged");
  await ui.open("job", { number: numbers[4] });
  await expect(ui.main).toContainText(/What became of this job is unknown.*if it succeeds at once/s);
});
