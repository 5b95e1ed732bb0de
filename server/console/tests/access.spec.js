import { once } from "node:events";
import { createServer } from "node:http";
import { base64 } from "./cluster.js";
import { expect, test } from "./fixtures.js";

test("root sets up a user, who then sees only its own prefix", async ({ ui, cluster }) => {
  await cluster.enableAuth();
  const session_id = await cluster.session("of-root");
  for (const name of ["teams/ann/x", "teams/hidden/x"]) {
    await cluster.put(`${name}-key`, "value");
    await cluster.call("v1/election/campaign", { name, session_id });
  }
  for (const name of ["ann's mail", "hidden"]) {
    await cluster.putJob(name, "");
    await cluster.call("v1/counter/add", { name, amount: 1 });
  }
  ui.expectsFailedRequests = true;
  await ui.open("users");
  await ui.logIn("root", "wrong");
  await expect(ui.page.getByRole("alert")).toContainText("Authentication failed");
  await ui.audit();
  await ui.logIn("root");
  await ui.act("Add user", "user", { Name: "ann", Password: "first", Repeat: "first" });
  await ui.act("Password of ann", "ann", { Password: "ann", Repeat: "ann" });
  await ui.act("Add role", "role", { Name: "team" });
  await ui.act("Grant permission to team", "team", { Access: "Read and write", "Name, key": "teams/ann/" });
  await ui.act("Grant permission to team", "team", { Resource: "A queue", "Name, key": "ann's mail" });
  await expect(ui.row("Grant permission")).toContainText("read and write the prefix teams/ann/");
  await ui.act("Grant role to ann", "ann", { Role: "team" });
  await ui.audit();
  await ui.page.getByRole("button", { name: "Log out" }).click();
  await expect(ui.page.getByLabel("Password")).toBeVisible();
  expect(await ui.page.evaluate(() => sessionStorage.length)).toBe(0);

  await ui.logIn("ann");
  await expect(ui.main).toContainText("ermission denied");
  expect(await ui.page.evaluate(() => localStorage.length + document.cookie.length)).toBe(0);
  await expect(ui.page.getByRole("link", { name: "Users" })).toHaveCount(0);
  for (const [page, params, own] of [
    ["locks", {}, "teams/ann/x"],
    ["elections", {}, "teams/ann/x"],
    ["queues", {}, "ann's mail"],
    ["overview", {}, "ann's mail has no worker"],
    ["counters", {}, "No counters"],
    ["sessions", {}, "No sessions"],
    ["keys", {}, "teams/"],
    ["keys", { prefix: "teams/" }, "ann/"],
    ["keys", { search: "-key" }, "teams/ann/x-key"],
    ["lock", { name: "teams/ann/x" }, "of-root"],
  ]) {
    await ui.open(page, params);
    await expect(ui.main).toContainText(own);
    await expect(ui.main).not.toContainText(/hidden|Force release/);
  }
  await ui.open("key", { key: "teams/hidden/x-key" });
  await expect(ui.main).toContainText("ermission denied");

  await ui.open("key", { key: "teams/ann/x-key" });
  await ui.act("Edit", "x-key", { Value: "a secret" });
  await expect(ui.main).toContainText("a secret");
  await cluster.call("v3/auth/user/revoke", { name: "ann", role: "team" });
  await expect(ui.main).not.toContainText("a secret");
  await cluster.call("v3/auth/user/delete", { name: "ann" });
  await expect(ui.page.getByRole("alert")).toHaveText("Your login has ended.");
});

test("a user is offered only the changes that it may make", async ({ ui, cluster }) => {
  const queue = "ann's mail";
  const number = await cluster.putJob(queue, "");
  await cluster.call("v1/queue/finish", { nacks: [{ claim: await cluster.claim(queue), dead: true }] });
  await cluster.call("v1/queue/configure", { queue, settings: { paused: true } });
  await cluster.call("v1/queue/schedule", { name: "nightly", every_ms: 9_000_000, job: { queue } });
  await cluster.call("v1/counter/add", { name: "visits", amount: 1 });
  for (const value of ["old", "new"]) await cluster.put("config/color", value);
  await cluster.enableAuth();
  await cluster.addUser("ann", { READ: ["_conclave/", "config/"], WRITE: ["_conclave/counter/visit/"] });
  ui.expectsFailedRequests = true;
  await ui.open("overview");
  await ui.logIn("ann");
  await expect(ui.main).toContainText("is paused");

  const pages = [
    ["overview", {}, "is paused", ["Resume", "Redrive all"]],
    ["queues", {}, queue, ["Put job"]],
    ["queue", { name: queue }, "is paused", ["Purge", "Put job", "Resume", "Redrive all", "Redrive", "Cancel"]],
    ["find", { name: queue }, "Searched all", ["Redrive 1 dead job", "Cancel 1 job"]],
    ["job", { number }, "dead", ["Redrive", "Cancel"]],
    ["schedules", {}, "nightly", ["Run now", "Delete"]],
    ["counters", {}, "visits", ["Set", "Delete"]],
    ["keys", { prefix: "config/" }, "color", ["New key"]],
    ["key", { key: "config/color" }, "Version 1", ["Delete", "Edit", "Roll back"]],
    ["key", { key: "config/size" }, "does not exist", ["Create"]],
  ];
  const changes = ui.main.getByRole("button").filter({ hasNotText: /Download|Search/ });
  for (const [page, params, text] of pages) {
    await ui.open(page, params);
    await expect(ui.main).toContainText(text);
    await expect(changes).toHaveText([]);
  }
  for (const prefix of ["queue/ann%27s%20mail/", "schedule/", "counter/visits/"]) {
    await cluster.grant("ann", "WRITE", `_conclave/${prefix}`);
  }
  await cluster.grant("ann", "READWRITE", "config/");
  // Without a reload.
  await expect(changes).toHaveText(["Create"]);
  for (const [page, params, , buttons] of pages) {
    await ui.open(page, params);
    await expect(changes).toHaveText(buttons);
  }
});

test("permissions, roles and users are taken away", async ({ ui, cluster }) => {
  await cluster.call("v3/auth/user/add", { name: "ann", password: "ann" });
  await cluster.call("v3/auth/role/add", { name: "team" });
  await cluster.call("v3/auth/role/grant", { name: "team", perm: { key: base64("k") } });
  await cluster.call("v3/auth/user/grant", { user: "ann", role: "team" });
  await ui.open("users");
  await expect(ui.main).toContainText("Authentication is disabled");
  await ui.act("Revoke read the key k from team", "from team");
  expect((await cluster.call("v3/auth/role/get", { role: "team" })).perm).toBeUndefined();
  await ui.act("Revoke team from ann", "team from ann");
  expect((await cluster.call("v3/auth/user/get", { name: "ann" })).roles).toBeUndefined();
  await ui.act("Delete role team", "team");
  await ui.act("Delete user ann", "ann");
  await expect(ui.main).toContainText(/No users.*No roles/s);
});

test("a page from another origin can neither read, write nor frame", async ({ page, cluster }) => {
  await cluster.put("secret", "value");
  const foreign = createServer((_, response) => response.setHeader("Content-Type", "text/html").end("<p>foreign"));
  await once(foreign.listen(0, "127.0.0.1"), "listening");
  const statuses = [];
  page.on("response", (response) => response.request().method() === "POST" && statuses.push(response.status()));
  await page.goto(`http://127.0.0.1:${foreign.address().port}/`);
  const read = await page.evaluate(
    async ([url, body]) => {
      await fetch(`${url}/v3/kv/put`, { method: "POST", mode: "no-cors", body }).catch(() => {});
      await fetch(`${url}/v1/counter/add`, { method: "POST", mode: "no-cors", body: '{"name":"c","amount":1}' }).catch(
        () => {},
      );
      const frame = Object.assign(document.createElement("iframe"), { src: `${url}/ui/` });
      await new Promise((loaded) => document.body.appendChild(frame).addEventListener("load", loaded));
      const reads = ["v3/kv/range", "v1/inspect/keys"].map((path) => fetch(`${url}/${path}`, { method: "POST", body }));
      return (await Promise.allSettled(reads)).map((it) => it.status);
    },
    [cluster.url, JSON.stringify({ key: base64("secret"), value: base64("overwritten") })],
  );
  expect(read).toEqual(["rejected", "rejected"]);
  expect(new Set(statuses)).toEqual(new Set([403]));
  expect(String(await cluster.get("secret"))).toBe("value");
  expect((await cluster.call("v1/counter/list")).counters).toEqual([]);
  expect(page.frames()[1].url()).not.toContain("/ui/");
  foreign.close();
});

test.describe("with --enable-console=false", () => {
  test.use({ flags: "--enable-console=false" });

  test("there is no console, but the API works", async ({ cluster }) => {
    for (const path of ["/", "/ui/", "/ui/main.js"]) expect((await fetch(cluster.url + path)).status).toBe(404);
    await cluster.call("v1/oracle/get");
  });
});

test("at a host name that the member does not know, the console says what to do", async ({ ui, cluster }) => {
  // Browsers resolve this to the loopback address.
  const origin = cluster.url.replace("127.0.0.1", "conclave.localhost");
  ui.expectsFailedRequests = true;
  await ui.page.goto(`${origin}/ui/`);
  await expect(ui.main).toContainText(`--cors ${origin}`);
});
