import { once } from "node:events";
import { createServer, request } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import type { TestContext } from "node:test";

/**
 * `unrouted` responds with 404, and `hung` never. `cut` forwards the request, and closes the connection
 * instead of responding. A number also forwards it, and is the status of an empty response. An object is sent as a
 * member's rejection, and an array as the lines of a stream, which `hung` leaves open. A function delays the response
 * until it resolves.
 */
type Fault = "unrouted" | "hung" | "cut" | number | Rejection | (object | "hung")[] | (() => Promise<void>) | undefined;
type Rejection = { code: number; reason: string; message: string };
export type FaultFor = (path: string, body: string) => Fault | Promise<Fault>;

/** Starts an HTTP/1.1 proxy in front of a server, and returns its endpoint. */
export async function proxy(t: TestContext, target: string, faultFor: FaultFor): Promise<string> {
  const port = Number(target.split(":").at(-1));
  const server = createServer(async (incoming, outgoing) => {
    const { method, url: path = "", headers } = incoming;
    const body = await text(incoming).catch(() => undefined);
    const fault = body === undefined ? "hung" : await faultFor(path, body);
    if (fault === "hung" || outgoing.destroyed) return;
    if (fault === "unrouted") return outgoing.writeHead(404).end("no route");
    if (Array.isArray(fault)) {
      for (const line of fault) if (line !== "hung") outgoing.write(`${JSON.stringify(line)}\n`);
      return fault.includes("hung") || outgoing.end();
    }
    if (typeof fault === "object") return outgoing.writeHead(400).end(JSON.stringify(fault));
    const forwarded = request({ host: "127.0.0.1", port, method, path, headers, agent: false }, async (response) => {
      if (typeof fault === "function") await fault();
      if (fault === "cut") outgoing.destroy();
      else if (typeof fault === "number") outgoing.writeHead(fault).end();
      else response.pipe(outgoing.writeHead(response.statusCode ?? 502));
    });
    outgoing.on("close", () => forwarded.destroy());
    return forwarded.on("error", () => outgoing.destroy()).end(body);
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}
