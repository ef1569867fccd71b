/** Gives requests to several servers by turns, and may lose what they answer. */

import { once } from "node:events";
import { createServer, request as ask, type Server } from "node:http";
import type { AddressInfo } from "node:net";

/** An HTTP proxy before the servers on `ports`. */
export class Balancer implements AsyncDisposable {
  readonly ports: number[] = [];
  /** Of so many answers one is lost. 0: none. */
  losesEach = 0;
  readonly #server: Server;
  #requests = 0;

  private constructor(server: Server) {
    this.#server = server;
    server.on("request", (request, response) => {
      const turn = this.#requests++;
      const port = this.ports[turn % this.ports.length];
      const isLost = this.losesEach > 0 && turn % this.losesEach === 0;
      const { method, url: path, headers } = request;
      const host = "127.0.0.1";
      const forwarded = ask({ host, port, method, path, headers }, (answer) => {
        if (isLost) {
          answer.resume().on("end", () => response.destroy());
          return;
        }
        response.writeHead(answer.statusCode ?? 502, answer.headers);
        answer.pipe(response);
      });
      forwarded.on("error", () => response.destroy());
      request.pipe(forwarded);
    });
  }

  /** Starts one; the caller that has the servers adds their ports. */
  static async start(): Promise<Balancer> {
    const server = createServer().listen(0, "127.0.0.1");
    await once(server, "listening");
    return new Balancer(server);
  }

  /** Where clients go. */
  get url(): string {
    return `http://127.0.0.1:${String((this.#server.address() as AddressInfo).port)}`;
  }

  /** Ends it. */
  [Symbol.asyncDispose](): Promise<void> {
    this.#server.close();
    this.#server.closeAllConnections();
    return Promise.resolve();
  }
}
