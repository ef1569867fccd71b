/** A round-robin load balancer, as a substitute for your own. */

import { createServer, request as ask } from "node:http";

/** Listens on a port until the process ends. */
export function balance(port: number, instances: readonly string[]): void {
  let turn = 0;
  const server = createServer((request, response) => {
    const { method, headers, url = "" } = request;
    const instance = instances[turn++ % instances.length] ?? "";
    const asked = ask(instance + url, { method, headers, agent: false }, (answer) => {
      response.writeHead(answer.statusCode ?? 502, answer.headers);
      answer.pipe(response);
    });
    asked.on("error", () => {
      response.writeHead(502).end();
    });
    request.pipe(asked);
  });
  server.listen(port, "127.0.0.1").unref();
}
