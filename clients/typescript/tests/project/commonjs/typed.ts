import { type Client, connect, WaitTimeout } from "conclave-client";
import { instrument } from "conclave-client/otel";
import { Cluster } from "conclave-client/testing";

async function main(client: Client): Promise<void> {
  instrument(client);
  await using lock = await client.lock(`typed-${process.pid}`);
  const error: unknown = await client.lock(lock.name, { waitMs: 0 }).catch((it) => it);
  if (error instanceof WaitTimeout && Cluster.name) console.log("passed");
}

void main(connect());
