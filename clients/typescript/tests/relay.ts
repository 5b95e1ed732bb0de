import { once } from "node:events";
import { type AddressInfo, createConnection, createServer, type Server, type Socket } from "node:net";
import type { TestContext } from "node:test";

/** A TCP relay in front of a server, for outages. */
export class Relay {
  endpoint = "";
  /** What the server has sent on HTTP/2 connections. */
  http2 = "";
  #isUp = true;
  #server?: Server;
  readonly #sockets = new Set<Socket>();
  readonly #http2Clients: Socket[] = [];

  static async start(t: TestContext, target: string): Promise<Relay> {
    const [relay, port] = [new Relay(), Number(target.split(":").at(-1))];
    const server = createServer((client) => relay.#forward(client, port)).listen(0, "127.0.0.1");
    await once(server, "listening");
    relay.#server = server;
    relay.endpoint = `127.0.0.1:${(server.address() as AddressInfo).port}`;
    t.after(() => relay.close());
    return relay;
  }

  down(): void {
    this.#isUp = false;
    for (const socket of this.#sockets) socket.destroy();
  }

  /** Unlike after `down`, new connections are refused. */
  close(): void {
    this.down();
    this.#server?.close();
  }

  /** Forwards no more requests on the present HTTP/2 connections, like a gateway that has forgotten them. */
  forgetHttp2(): void {
    for (const client of this.#http2Clients) client.unpipe();
  }

  up(): void {
    this.#isUp = true;
  }

  #forward(client: Socket, port: number): void {
    if (!this.#isUp) {
      client.destroy();
      return;
    }
    const server = createConnection(port, "127.0.0.1");
    client.once("data", (preface) => {
      if (!preface.toString().startsWith("PRI ")) return;
      this.#http2Clients.push(client);
      server.on("data", (chunk) => {
        this.http2 += chunk;
      });
    });
    for (const [from, to] of [
      [client, server],
      [server, client],
    ]) {
      this.#sockets.add(from.setNoDelay());
      from.on("error", () => {}).on("close", () => this.#sockets.delete(from) && to.destroy());
      from.pipe(to);
    }
  }
}
