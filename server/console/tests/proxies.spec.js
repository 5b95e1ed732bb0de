import { base64, freePort } from "./cluster.js";
import { expect, test } from "./fixtures.js";

test.describe("behind basic authentication", () => {
  test.use({ httpCredentials: { username: "oncall", password: "door" } });

  test("the console's own login works too", async ({ ui, cluster, nginx }) => {
    await cluster.put("color", "green");
    await cluster.enableAuth();
    nginx.write("passwords", "oncall:{PLAIN}door\n");
    ui.url = await nginx.start(cluster, { inside: "auth_basic ops; auth_basic_user_file passwords;" });
    ui.expectsFailedRequests = true;
    await ui.open("key", { key: "color" });
    await ui.logIn("root");
    await ui.act("Edit", "color", { Value: "red" });
    expect(String(await cluster.get("color"))).toBe("red");
  });
});

for (const [kind, rejection] of Object.entries({
  "a redirect": (portal) => `302 ${portal}`,
  "status 401": () => `401 '{"message": "no cookie"}'`,
  "status 403": () => "403",
  "a sign-on page": () => "200 '<p>Sign on'",
})) {
  test(`a sign-on that ends with ${kind} is named, and an edit outlasts it`, async ({
    ui,
    cluster,
    nginx,
    context,
  }) => {
    await cluster.put("color", "green");
    const portal = `127.0.0.1:${await freePort()}`;
    ui.url = await nginx.start(cluster, {
      inside: `if ($cookie_signon != valid) { return ${rejection(`http://${portal}/`)}; }`,
      beside: `server { listen ${portal}; default_type text/html; return 200 '<p>Sign on'; }`,
    });
    const signOn = () => context.addCookies([{ name: "signon", value: "valid", url: ui.url }]);
    await signOn();
    await ui.open("key", { key: "color" });
    await ui.click("Edit");

    ui.expectsFailedRequests = true;
    await context.clearCookies();
    await expect(ui.page.locator(".findings")).toContainText("A proxy asks you to sign in again");
    await ui.submit({ Value: "red" });
    const problem = ui.dialog.getByRole("alert");
    await expect(problem.getByRole("link", { name: "Sign in" })).toHaveAttribute("target", "_blank");
    await expect(ui.page.locator("body")).not.toContainText(/does not respond|offline|may have been made/);

    await signOn();
    await expect(ui.page.locator(".findings")).toHaveCount(0);
    await ui.submit();
    await expect(ui.dialog).toHaveCount(0);
    expect(String(await cluster.get("color"))).toBe("red");
  });
}

test("a proxy's own errors are told apart from the member's", async ({ ui, cluster, nginx }) => {
  await cluster.put("color", "green");
  ui.url = await nginx.start(cluster, { inside: "client_max_body_size 1k;" });
  ui.expectsFailedRequests = true;
  await ui.open("key", { key: "color" });
  await ui.click("Edit");
  await ui.submit({ Value: "x".repeat(2000) });
  await expect(ui.dialog.getByRole("alert")).toHaveText("A proxy responded with HTTP 413: the request is too large.");
  await ui.page.keyboard.press("Escape");
  await cluster.kill(0);
  await expect(ui.main).toContainText("This member does not respond");
});

test.describe("behind a proxy that terminates TLS", () => {
  test.use({ ignoreHTTPSErrors: true });

  test("the advice after a rejected origin works", async ({ ui, cluster, nginx }) => {
    ui.url = await nginx.start(cluster, { isTls: true });
    ui.expectsFailedRequests = true;
    await ui.page.goto(`${ui.url}/ui/`);
    await expect(ui.main).toContainText(`--cors ${ui.url}`);
    await expect(ui.main).not.toContainText(/by IP address|with TLS/);

    await cluster.kill(0);
    cluster.flags = (await ui.main.locator("code").innerText()).split(" ");
    cluster.spawn(0);
    await expect(ui.main).toContainText("Nothing needs attention");
  });
});

test.describe("behind a load balancer", () => {
  test.use({ size: 3, flags: "--election-timeout=1500" });

  test("the overview shows the load of all members, whichever responds", async ({ ui, cluster, nginx }) => {
    const body = JSON.stringify({ key: base64("k"), serializable: true });
    const read = ({ url }) => fetch(`${url}/v3/kv/range`, { method: "POST", body }).then((it) => it.text());
    // The counters differ widely, so a rate from those of two members would be far too high.
    for (let n = 0; n < 100; n++) await Promise.all(Array(20).fill(cluster.members[0]).map(read));
    for (let n = 0; n < 7; n++) await Promise.all(cluster.members.map(read));
    // In turn, the console's requests could fall into a cycle that leaves a member out.
    ui.url = await nginx.start(cluster, { balancing: "random;" });
    await ui.open("overview");
    await expect(ui.card("Busiest callers").locator("tbody tr")).toHaveText([/Range 2,021/]);
    await expect(ui.row("node", "Members")).toHaveText(Array(3).fill(/up to date\s*[\d.]+\/s/));
    await expect(ui.card("Throughput").locator("figcaption")).toContainText(/Requests [\d.]+\/s/);
    // The scale covers all samples so far.
    const top = await ui.card("Throughput").locator(".scale span").first().innerText();
    expect(top).toMatch(/^\d\d?\/s$/);
    await expect(ui.main).not.toContainText("did not report");
    await ui.audit();
  });
});
