import { readdirSync, rmSync, statfsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "./fixtures.js";

const MIB = 2 ** 20;

async function putJobs(cluster, jobs) {
  const numbers = [];
  while (numbers.length < jobs) numbers.push(await cluster.putJob("videos", Buffer.alloc(MIB / 16)));
  return numbers;
}

test.describe("with little space for job bodies", () => {
  test.use({ flags: `--queue-disk-bytes=${4 * MIB}` });

  test("it shows their size, and warns before jobs are rejected", async ({ ui, cluster }) => {
    await putJobs(cluster, 16);
    await ui.open("overview");
    await expect(ui.main).toContainText(/Bodies on disk\s*1 MiB\s*of 4 MiB/);
    await expect(ui.main).not.toContainText("Disk space");
    await putJobs(cluster, 36);
    await expect(ui.main).toContainText(/running out.*use 3.3 MiB of 4 MiB.*raise --queue-disk-bytes/s);
    await expect(putJobs(cluster, 12)).rejects.toThrow("is full");
    await expect(ui.main).toContainText(/the largest queues are full.*raise --queue-disk-bytes/s);
    await ui.audit();
    await cluster.call("v1/queue/purge", { queue: "videos" });
    await expect(ui.main).toContainText("Nothing needs attention");
  });
});

test.describe("with frequent checkpoints, which write the bodies to files", () => {
  test.use({ flags: "--snapshot-count=1" });

  test("it reports bodies whose files are gone", async ({ ui, cluster }) => {
    await putJobs(cluster, 1);
    await ui.open("overview");
    // The body, and two copies of its file's index.
    await expect(ui.row("node0", "Members")).toContainText(/free\s*72 KiB bodies/);
    const directory = join(cluster.directory, "node0", "payloads");
    for (const file of readdirSync(directory)) if (file.startsWith("pack-")) rmSync(join(directory, file));
    await expect(ui.main).toContainText("Job bodies are missing or corrupt on node0: 1");
    await cluster.call("v1/queue/purge", { queue: "videos" });
    await expect(ui.main).toContainText("Nothing needs attention");
  });
});

test.describe("with three members", () => {
  test.use({ size: 3 });

  test("it names the other member whose disk is nearly full", async ({ ui, cluster }) => {
    const disk = await cluster.moveToDisk(1, 128 * MIB);
    await ui.open("overview");
    await expect(ui.row("node1", "Members")).toContainText(/\d MiB free/);
    await expect(ui.main).toContainText("Nothing needs attention");
    // Its reserve is a quarter of so small a disk, and this leaves less than half of that.
    const { bavail, bsize } = statfsSync(disk);
    writeFileSync(join(disk, "other"), Buffer.alloc(bavail * bsize - 12 * MIB));
    await expect(ui.main).toContainText(/all queues are full.*the disk of node1 is nearly full.*Free or add space/s);
    await ui.audit();
    rmSync(join(disk, "other"));
    await expect(ui.main).toContainText("Nothing needs attention");
  });
});
