// Starts the console: follows the URL, polls the member and the page, and draws them.

import { ApiError, isLoggedIn, messageOf } from "./api.js";
import { html, render } from "./html.js";
import { loginView } from "./login.js";
import { isLeaderless, loadMember } from "./member.js";
import { pageNamed } from "./pages.js";
import { Poller } from "./poller.js";
import { current } from "./route.js";
import { otherMembers, shell } from "./shell.js";
import { visible } from "./text/bytes.js";
import { clipped } from "./text/format.js";
import { name, prose } from "./widgets/basics.js";
import { closeDialogs } from "./widgets/dialog.js";
import { empty, findings, header, panel } from "./widgets/layout.js";

const root = document.getElementById("app") ?? document.body;
const member = new Poller(loadMember, draw);

/** @type {{page: Page<unknown>, params: Params, poller: Poller<unknown>} | undefined} */
let shown;

function draw() {
  if (member.error instanceof ApiError && member.error.status === 401) {
    closePage();
    member.data = undefined;
    // Further requests would only fill the member's log with rejections.
    member.stop();
    render(loginView(isLoggedIn()), root);
  } else if (member.data) {
    shown ??= openPage();
    render(shell(shown.page.section, member.error === undefined, content(shown)), root);
  } else if (member.error) {
    render(html`<main class="alone">${findings([cannotStart(member.error)])}</main>`, root);
  }
}

function openPage() {
  const { page: id, params } = current();
  const page = pageNamed(id);
  document.title = `${visible(clipped(page.title(params), 80))} · Conclave`;
  return { page, params, poller: new Poller(async (previous) => page.load(params, previous), draw) };
}

function closePage() {
  closeDialogs();
  shown?.poller.stop();
  shown = undefined;
}

/** @type {(open: NonNullable<typeof shown>) => View} */
const content = ({ page, params, poller: { data, error } }) => {
  const isRefused = error !== undefined && !(error instanceof ApiError && (error.status === 0 || error.status >= 429));
  const heading = () => header({ title: name(page.title(params)) });
  // Data that the user may no longer see must not stay on the screen.
  if (isRefused) return [heading(), panel(empty("This cannot be shown", prose(messageOf(error))))];
  const outage = findings(outages(page, error));
  const known = data ?? page.initial;
  if (known !== undefined) return [outage, page.view(known, params)];
  return [outage, heading(), error === undefined ? html`<p class="loading muted">Loading…</p>` : undefined];
};

/** @type {(page: Page<unknown>, error: unknown) => Finding[]} */
const outages = (page, error) => {
  const stale = "What you see may be out of date. The console keeps trying.";
  if (member.error) return [{ tone: "danger", title: "This member does not respond", detail: [stale, otherMembers()] }];
  if (isLeaderless()) {
    if (page.section === "overview") return [];
    return [
      {
        tone: "danger",
        title: "The cluster has no leader",
        detail: stale,
        fix: html`<a class="button" href="#/overview">See why</a>`,
      },
    ];
  }
  return error ? [{ tone: "warning", title: prose(messageOf(error)), detail: stale }] : [];
};

/** @type {(error: unknown) => Finding} */
const cannotStart = (error) => {
  const isForeign = error instanceof ApiError && error.status === 403;
  const advice = html` Open the console by IP address or with TLS, or start the member with <code>--cors ${location.origin}</code>.`;
  return {
    tone: "danger",
    title: "The console cannot reach the cluster",
    detail: [prose(messageOf(error)), isForeign ? advice : ""],
  };
};

addEventListener("hashchange", () => {
  const focused = document.activeElement;
  closePage();
  draw();
  scrollTo(0, 0);
  // The focused link is usually gone, and keyboard users continue in the new page.
  if (!focused?.closest(".sidebar")) document.querySelector("main")?.focus({ preventScroll: true });
});
