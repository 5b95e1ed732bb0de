// Measures how fast pages open with a small and a large state, and how much an open console slows
// `conclave bench lock`. `bench/run console` passes it the endpoints of two empty clusters.

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { chromium } from "@playwright/test";
import config from "../playwright.config.js";
import { BINARY, base64, Cluster } from "./cluster.js";

const ROUNDS = 7;
/** Each page, and what shows that it has loaded. */
const PAGES = {
  overview: ".findings li",
  locks: "tbody tr",
  "lock?name=lock-7": "tbody tr",
  sessions: "tbody tr",
  queues: "tbody tr",
  "queue?name=mail": "tbody tr",
  "queue?name=mail&state=delayed": "tbody tr",
  keys: "tbody tr",
  "keys?prefix=users/": "tbody tr",
  "key?key=users/7/profile": "tbody tr",
  services: ".empty",
  "keys?search=users/999/": "tbody tr",
};

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];
const range = (from, count) => Array.from({ length: count }, (_, n) => from + n);

/** Calls `write(first, count)` for batches of `total` items, some at a time. */
async function inBatches(total, size, write) {
  let next = 0;
  const work = async () => {
    while (next < total) {
      const first = next;
      next += size;
      await write(first, Math.min(size, total - first));
    }
  };
  await Promise.all(range(0, 8).map(work));
}

/** Each key is in a folder of its own, and each session holds ten locks: the worst case for both. */
async function fill(cluster, items, locks) {
  const put = (n) => ({ request_put: { key: base64(`users/${n}/profile`), value: base64("value") } });
  await inBatches(items, 128, (first, count) => cluster.call("v3/kv/txn", { success: range(first, count).map(put) }));
  const job = (n) => ({ queue: "mail", body: base64(`job ${n}`), delay_ms: n >= items - 100 ? 3_600_000 : 0 });
  await inBatches(items, 1000, (first, count) => cluster.call("v1/queue/put", { jobs: range(first, count).map(job) }));
  await inBatches(locks, 10, async (first, count) => {
    const session = await cluster.session(`holder-${first}`);
    for (const n of range(first, count)) await cluster.lock(`lock-${n}`, session);
  });
}

async function open(tab, cluster, page) {
  await tab.goto("about:blank");
  const began = performance.now();
  await tab.goto(`${cluster.url}/ui/#/${page}`);
  await tab.waitForFunction((selector) => document.querySelector(selector), PAGES[page]);
  return performance.now() - began;
}

async function lockRate(cluster) {
  const endpoints = cluster.members.map((it) => it.url).join();
  const line = `bench lock --clients 64 --seconds 6 -o json --endpoints ${endpoints}`;
  const { stdout } = await promisify(execFile)(BINARY, line.split(" "));
  return JSON.parse(stdout.trim().split("\n").at(-1)).ops_s;
}

const [small, large] = process.argv.slice(2).map(Cluster.at);
const browser = await chromium.launch(config.use.launchOptions);
try {
  await fill(small, 1000, 1000);
  await fill(large, 1_000_000, 10_000);
  const tab = await browser.newPage();
  for (const page of Object.keys(PAGES)) {
    const times = [[], []];
    for (let round = 0; round < ROUNDS; round++) {
      for (const [at, cluster] of [small, large].entries()) times[at].push(await open(tab, cluster, page));
    }
    console.log(`${page}: ${times.map((it) => median(it).toFixed()).join(" and ")} ms`);
  }
  for (const page of ["overview", "locks"]) {
    const ratios = [];
    for (let round = 0; round < ROUNDS; round++) {
      await tab.goto("about:blank");
      const closed = await lockRate(large);
      await open(tab, large, page);
      ratios.push((await lockRate(large)) / closed);
    }
    console.log(
      `bench lock with ${page} open: ${median(ratios).toFixed(2)} of its rate (${ratios.map((it) => it.toFixed(2))})`,
    );
  }
} finally {
  await browser.close();
}
