/** A TCP proxy between a client and a node, which can withhold the node's responses. */

import { once } from "node:events";
import * as net from "node:net";

/**
 * A TCP proxy to a node. Tests can make it discard the node's responses or close its connections.
 */
export class Relay {
  /** Whether the relay discards the data that the node sends. */
  holds = false;
  readonly #server: net.Server;
  readonly #sockets = new Set<net.Socket>();

  private constructor(server: net.Server) {
    this.#server = server;
  }

  /** Starts a relay to an address. */
  static async start(address: string): Promise<Relay> {
    const [host = "", port] = address.split(":");
    const relay = new Relay(net.createServer());
    relay.#server.on("connection", (client) => {
      const node = net.connect({ host, port: Number(port), noDelay: true });
      client.setNoDelay(true);
      for (const [socket, other] of [
        [client, node],
        [node, client],
      ] as const) {
        relay.#sockets.add(socket);
        socket.on("error", () => undefined);
        socket.on("close", () => {
          relay.#sockets.delete(socket);
          other.destroy();
        });
      }

      client.on("data", (bytes) => node.write(bytes));
      node.on("data", (bytes) => relay.holds || client.write(bytes));
    });

    relay.#server.listen(0, "127.0.0.1");
    await once(relay.#server, "listening");
    return relay;
  }

  /** The address that clients connect to. */
  get address(): string {
    return `127.0.0.1:${String((this.#server.address() as net.AddressInfo).port)}`;
  }

  /** Whether a client is connected. */
  get isUsed(): boolean {
    return this.#sockets.size > 0;
  }

  /** Stops the relay, and closes its connections. */
  stop(): void {
    this.#server.close();
    this.#sockets.forEach((socket) => socket.destroy());
  }
}
