/** Finds free ports. */

import { once } from "node:events";
import { createServer } from "node:net";

/** Returns free ports below the ephemeral range, so that no outgoing connection takes them. */
export async function freePorts(count: number): Promise<number[]> {
  const ports: number[] = [];
  for (let port = 15_000 + ((process.pid * 331) % 16_000); ports.length < count; port++) {
    if (await isFree(port)) {
      ports.push(port);
    }
  }
  return ports;
}

async function isFree(port: number): Promise<boolean> {
  const server = createServer().listen(port, "127.0.0.1");
  try {
    await once(server, "listening");
  } catch {
    return false;
  }
  server.close();
  await once(server, "close");
  return true;
}
