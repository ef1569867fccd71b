/** A round-robin load balancer that can drop responses. */

import { once } from "node:events";
import { createServer, request as ask, type Server } from "node:http";
import type { AddressInfo } from "node:net";

/** An HTTP proxy in front of the servers on `ports`. */
export class Balancer implements AsyncDisposable {
  readonly ports: number[] = [];
  /** The balancer drops every nth response, where n is this value. With 0, it drops no response. */
  dropEveryNth = 0;
  readonly #server: Server;
  #requests = 0;

  private constructor(server: Server) {
    this.#server = server;
    server.on("request", (request, response) => {
      const requestIndex = this.#requests++;
      const port = this.ports[requestIndex % this.ports.length];
      const isLost = this.dropEveryNth > 0 && requestIndex % this.dropEveryNth === 0;
      const { method, url: path, headers } = request;
      const host = "127.0.0.1";

      const forwarded = ask({ host, port, method, path, headers }, (result) => {
        if (isLost) {
          result.resume().on("end", () => response.destroy());
          return;
        }
        response.writeHead(result.statusCode ?? 502, result.headers);
        result.pipe(response);
      });

      forwarded.on("error", () => response.destroy());
      request.pipe(forwarded);
    });
  }

  /** Starts the balancer. The caller then adds its servers' ports. */
  static async start(): Promise<Balancer> {
    const server = createServer().listen(0, "127.0.0.1");
    await once(server, "listening");
    return new Balancer(server);
  }

  /** The address that clients connect to. */
  get url(): string {
    return `http://127.0.0.1:${String((this.#server.address() as AddressInfo).port)}`;
  }

  /** Stops the server. */
  [Symbol.asyncDispose](): Promise<void> {
    this.#server.close();
    this.#server.closeAllConnections();
    return Promise.resolve();
  }
}
