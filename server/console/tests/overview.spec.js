import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { BINARY, freePort } from "./cluster.js";
import { Console, expect, test } from "./fixtures.js";

const SECTIONS = [
  "Overview",
  "History",
  "Locks",
  "Elections",
  "Slots",
  "Sessions",
  "Queues",
  "Schedules",
  "Keys",
  "Services",
  "Counters",
  "Timestamps",
  "Users",
];

test.describe("with three members", () => {
  // A loaded machine must not change the leader.
  test.use({ size: 3, flags: "--election-timeout=1500" });

  test("it says what is wrong while members go away, and recovers with them", async ({ ui, cluster }) => {
    await ui.page.goto(cluster.url);
    await expect(ui.main).toContainText("Nothing needs attention");
    await expect(ui.main).toContainText("3 of 3");
    await expect(ui.main.locator("figcaption").last()).toContainText(/Median [\d.]+ m?s/);
    await ui.audit();

    ui.expectsFailedRequests = true;
    await cluster.kill(2);
    await expect(ui.main).toContainText("node2 is unreachable");
    await cluster.kill(1);
    await expect(ui.main).toContainText("No leader");
    await ui.page.reload();
    await expect(ui.main.getByRole("listitem").first()).toContainText(/No leader.*cannot reach node\d, node\d/s);
    await expect(ui.main).toContainText("1 of 3");
    await ui.audit();
    await ui.page.getByRole("link", { name: "Queues" }).click();
    await expect(ui.main).toContainText("The cluster has no leader");

    await cluster.kill(0);
    await expect(ui.main).toContainText("This member does not respond");
    await expect(ui.main.getByRole("link", { name: "node1" })).toHaveAttribute(
      "href",
      `${cluster.members[1].url}/ui/#/queues`,
    );
    for (const n of [0, 1, 2]) cluster.spawn(n);
    await cluster.ready();
    await cluster.putJob("mail", "");
    await expect(ui.row("mail")).toBeVisible();
    await expect(ui.main).not.toContainText(/does not respond|no leader/);
  });

  test("it shows each member's version, and an unfinished upgrade", async ({ ui, cluster }) => {
    await ui.open("overview");
    const { version } = await cluster.call("v1/cluster/status");
    for (const { name } of cluster.members) await expect(ui.row(name)).toContainText(version);
    await expect(ui.main).toContainText("Nothing needs attention");
    const { apply_version } = await cluster.call("v1/cluster/status");
    await expect(ui.main).not.toContainText(/apply version|accepts/);

    await ui.page.route("**/v1/inspect/member", async (route) => {
      const json = await (await route.fetch()).json();
      const upgraded = json.status.members.find((it) => it.name === "node2");
      Object.assign(upgraded, { version: "9.0.0", apply_version_max: 99 });
      await route.fulfill({ json });
    });
    await expect(ui.main).toContainText(`An upgrade is unfinished: apply version ${apply_version} is in force`);
    await expect(ui.row("node2")).toContainText("9.0.0 (accepts 99)");
    await ui.audit();
    await ui.page.unrouteAll({ behavior: "ignoreErrors" });
  });

  test("the leader's console shows a hung member, and how far it is behind", async ({ ui, cluster }) => {
    const { header, members } = await cluster.call("v1/cluster/status");
    const leader = cluster.members.find((it) => it.name === members.find(({ id }) => id === header.leader_id).name);
    const hung = cluster.members.slice(1).find((it) => it !== leader);
    ui.url = leader.url;
    await ui.open("overview");
    await expect(ui.row(hung.name)).toContainText("up to date");
    hung.process.kill("SIGSTOP");
    for (let n = 0; n < 20; n++) await cluster.put("k", "v");
    await expect(ui.row(hung.name)).toContainText(/unreachable\s*[\d,]+ behind/);
    await expect(ui.main).toContainText("2 of 3");
  });

  test("a follower's console shows the others' load and lag, and who did not report", async ({ ui, cluster }) => {
    const { header, members } = await cluster.call("v1/cluster/status");
    const leader = cluster.members.find((it) => it.name === members.find(({ id }) => id === header.leader_id).name);
    const [follower, other] = cluster.members.filter((it) => it !== leader);
    ui.url = follower.url;
    await ui.open("overview");
    await expect(ui.row("node", "Members")).toHaveText(Array(3).fill(/up to date/));
    const read = () => fetch(`${other.url}/v1/counter/list`, { method: "POST", body: "{}" }).then((it) => it.text());
    await expect(async () => {
      await Promise.all(Array.from({ length: 50 }, read));
      await expect(ui.row(other.name)).toContainText(/[1-9][\d.]+\/s/, { timeout: 200 });
      await expect(ui.card("Throughput")).toContainText(/Requests [1-9]\d[\d.]*\/s/, { timeout: 200 });
    }).toPass({ intervals: [500], timeout: 60_000 });

    other.process.kill("SIGSTOP");
    await expect(ui.main.getByRole("note")).toContainText(`The figures leave out ${other.name}, which did not`);
    await expect(ui.card("Busiest callers")).toContainText(`${other.name}, which did not report`);
    await expect(ui.row(other.name)).toContainText(/unreachable\s*unknown\s*unknown/);
    await ui.audit();
  });

  test("without a majority, the login says so", async ({ ui, cluster }) => {
    await cluster.enableAuth();
    await Promise.all([cluster.kill(1), cluster.kill(2)]);
    await expect.poll(async () => (await fetch(`${cluster.url}/health`)).text()).toContain("NO LEADER");
    ui.expectsFailedRequests = true;
    await ui.open("overview");
    await ui.logIn("root");
    await expect(ui.page.getByRole("alert")).toContainText("no leader");
  });
});

test.describe("with a small quota", () => {
  test.use({ flags: "--quota-backend-bytes=4000000" });

  test("a NOSPACE alarm is shown and repaired", async ({ ui, cluster }) => {
    await cluster.put("small", "");
    const fill = async () => {
      for (let n = 0; n < 20; n++) await cluster.put(`big/${n}`, Buffer.alloc(500_000));
    };
    await expect(fill()).rejects.toThrow("space");
    await ui.open("overview");
    await expect(ui.main).toContainText("NOSPACE alarm");
    await cluster.call("v3/kv/deleterange", { key: btoa("big/"), range_end: btoa("big0") });
    // The cluster compacts that much history by itself, but not the next deletion.
    await expect(ui.main).toContainText(/Storage\s*[\d.]+ (Ki)?B/);
    await cluster.call("v3/kv/deleterange", { key: btoa("small") });
    await expect(ui.main).toContainText(/Keys\s*0/);
    await ui.act("Compact", "Discard the history before revision");
    await ui.act("Clear alarm", "NOSPACE");
    await expect(ui.main).toContainText("Nothing needs attention");
  });
});

test("empty pages teach a command, and wrong URLs say what is wrong", async ({ ui }) => {
  for (const section of SECTIONS.slice(1)) {
    await ui.open(section.toLowerCase());
    await expect(ui.main.locator(".command").first()).toContainText("conclave ");
  }
  await ui.audit();
  for (const [page, message] of Object.entries({
    constructor: "no such page",
    session: "hex digits",
    job: "positive integer",
    lock: "names no lock",
    "slot-map": "names no slots",
  })) {
    await ui.open(page);
    await expect(ui.main).toContainText(message);
  }
});

test("it works by keyboard, and updates keep the focus", async ({ ui, cluster }) => {
  await cluster.call("v1/counter/add", { name: "visits", amount: 1 });
  await ui.open("overview");
  const tabTo = async (target) => {
    await expect(target).toBeVisible();
    for (let n = 0; n < 30 && !(await target.evaluate((it) => it === document.activeElement)); n++) {
      await ui.page.keyboard.press("Tab");
    }
    await expect(target).toBeFocused();
  };
  await tabTo(ui.page.getByRole("link", { name: "Counters" }));
  await ui.page.keyboard.press("Enter");
  const set = ui.page.getByRole("button", { name: "Set visits" });
  await tabTo(set);
  await cluster.call("v1/counter/add", { name: "visits", amount: 76 });
  await expect(ui.row("visits")).toContainText("77");
  await ui.page.keyboard.press("Enter");
  await ui.page.keyboard.press("Control+A");
  await ui.page.keyboard.type("42\n");
  await expect(ui.row("visits")).toContainText("42");
  await expect(set).toBeFocused();

  const background = () => ui.page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await ui.page.getByRole("button", { name: "light and dark" }).press("Enter");
  await ui.page.reload();
  await ui.loaded();
  expect(await background()).not.toBe(light);
});

test("conclave dev --demo fills every page, from its own files alone", async ({ page }) => {
  const dev = spawn(BINARY, ["dev", "--demo", "--nodes=1", `--port=${await freePort()}`], { timeout: 170_000 });
  try {
    let url;
    for await (const line of createInterface(dev.stdout)) {
      url = /^Console: (.*)\/ui\/$/.exec(line)?.[1];
      if (url) break;
    }
    const ui = new Console(page, url);
    page.on("request", (request) => request.url().startsWith(url) || ui.errors.push(request.url()));
    await ui.open("overview");
    await expect(ui.main).toContainText(/Deadlock.*thumbnails has \d+ dead job/s);
    // The demo has neither safe points nor users.
    for (const section of SECTIONS.slice(0, -2)) {
      await ui.open(section.toLowerCase());
      await expect(ui.main.locator("tbody tr").first()).toBeVisible();
      await ui.audit();
    }
    await ui.open("queue", { name: "exports" });
    await expect(ui.row("running").first()).toContainText(/export_orders.*\d+%.*exporter-\d/s);
    expect(ui.errors).toEqual([]);
  } finally {
    if (dev.kill()) await once(dev, "exit");
  }
});
