/** Starts Jeton for tests of programs that use it. */

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";

const BINARY = fileURLToPath(new URL("jeton", import.meta.url));

/** See index.d.ts. */
export async function startJeton({ binary = BINARY, args = [] } = {}) {
  // The tests' JETON variables must not configure the node. The node exits when its standard input is closed.
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("JETON"));
  const env = { ...Object.fromEntries(inherited), JETON_ENDS_WITH_STDIN: "1" };
  const stdio = ["pipe", "ignore", "pipe"];
  const node = spawn(binary, ["dev", "--listen", "127.0.0.1:0", ...args], {
    env,
    stdio,
  });
  const ended = new Promise((resolve) => {
    node.once("exit", (code) => resolve(`exit code ${code}`)).once("error", resolve);
  });
  const stop = async () => {
    node.ref();
    node.kill("SIGTERM");
    await ended;
  };
  // Read the address from the startup message, because binaries before 0.4 print no JSON.
  const lines = [];
  for await (const line of createInterface(node.stderr)) {
    const [address] = /127\.0\.0\.1:\d+/u.exec(line) ?? [];
    if (address !== undefined) {
      node.stderr.resume();
      // The node must not keep a finished test process alive.
      for (const handle of [node, node.stdin, node.stderr]) {
        handle.unref();
      }
      return {
        endpoints: [address],
        stop,
        [Symbol.asyncDispose ?? Symbol("stop")]: stop,
      };
    }
    lines.push(line);
  }
  throw new Error(`jeton has not started: ${[...lines, await ended].join("\n")}`);
}
