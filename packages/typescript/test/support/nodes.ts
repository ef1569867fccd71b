/**
 * Starts nodes on loopback, with temporary data.
 *
 * Every process exits when its standard input is closed, so no node outlives the tests.
 */

import { spawn, type ChildProcessByStdio } from "node:child_process";
import { once } from "node:events";
import * as net from "node:net";
import { dirname } from "node:path";
import { createInterface } from "node:readline";
import type { Readable, Writable } from "node:stream";

import { connect, type Client, type ConnectOptions } from "../../src/index.js";
import { until } from "./until.js";

/** Returns the path of the binary under test. */
export function binary(): string {
  const path = process.env["JETON"];
  if (path === undefined) {
    throw new Error("set JETON to the jeton binary");
  }
  return path;
}

/** Settings of a tenant, as the API names them. */
export type TenantSettings = Readonly<Record<string, string | number | boolean>>;

/** One line of the output of `jeton dev --control`. */
interface ControlResponse {
  readonly nodes: readonly { readonly address: string; readonly log: string }[];
  readonly leader?: string;
  readonly tls_ca: string | null;
  readonly tls_cert?: string;
  readonly tls_key?: string;
}

interface RunningNodes {
  readonly endpoints: readonly string[];
  readonly dir: string;
  readonly credentials: NodeJS.ProcessEnv;
  readonly control: (command: string) => Promise<ControlResponse>;
  readonly stop: () => Promise<void>;
}

/** A cluster of node processes. */
export class Cluster implements AsyncDisposable {
  /** The directory with the nodes' data and logs. */
  readonly dir: string;
  readonly #nodes: RunningNodes;
  readonly #clients: Client[] = [];

  private constructor(nodes: RunningNodes) {
    this.dir = nodes.dir;
    this.#nodes = nodes;
  }

  /** Starts `count` nodes with further `flags` of `jeton dev`, and waits until all are ready. */
  static async start(count = 3, flags: readonly string[] = []): Promise<Cluster> {
    return new Cluster(await startDev(count, flags));
  }

  /** The `JETON_TLS_*` variables with which `jeton` reaches the nodes as their operator. */
  get credentials(): NodeJS.ProcessEnv {
    return this.#nodes.credentials;
  }

  /** The client addresses of all nodes. */
  get endpoints(): string[] {
    return [...this.#nodes.endpoints];
  }

  /** Connects a client to all nodes. The client is closed with the cluster. */
  async client(options: Partial<ConnectOptions> = {}): Promise<Client> {
    const client = await connect({ endpoints: this.endpoints, timeoutMs: 20_000, ...options });
    this.#clients.push(client);
    return client;
  }

  /** Creates a tenant without a rate limit for rotations, and returns its name. */
  async tenant(name: string, settings: TenantSettings = {}): Promise<string> {
    const body = JSON.stringify({
      tenant: name,
      requestId: Buffer.from(crypto.getRandomValues(new Uint8Array(16))).toString("base64"),
      settings: { rotationBurst: 1_000_000, rotationsPerS: 0, ...settings },
    });

    await until(`tenant ${name} is created`, async () => {
      for (const address of this.endpoints) {
        const response = await fetch(`http://${address}/admin/v1/TenantService/CreateTenant`, {
          method: "POST",
          headers: { "content-type": "application/json" },
          body,
          signal: AbortSignal.timeout(2_000),
        }).catch(() => undefined);
        if (response?.ok === true) {
          return true;
        }
      }

      return false;
    });

    return name;
  }

  /** Waits until a majority agrees on a leader, and returns its index in `endpoints`. */
  async leader(): Promise<number> {
    const { leader = "" } = await this.#nodes.control("leader");
    return this.endpoints.indexOf(leader);
  }

  /** Kills a node with SIGKILL, and waits until it has exited. */
  async kill(index: number): Promise<void> {
    await this.#nodes.control(`kill ${this.endpoints[index] ?? ""}`);
  }

  /** Restarts the killed nodes, and waits until all nodes are ready. */
  async revive(): Promise<void> {
    await this.#nodes.control("restart");
  }

  /** Closes the clients, stops the nodes, and deletes their data. */
  async [Symbol.asyncDispose](): Promise<void> {
    for (const client of this.#clients) {
      client.close();
    }
    await this.#nodes.stop();
  }
}

/** Starts one node with the tenant `default`. */
export async function dev(): Promise<{ address: string; stop: () => Promise<void> }> {
  const { endpoints, stop } = await startDev(1);
  return { address: endpoints[0] ?? "", stop };
}

async function startDev(count: number, extraFlags: readonly string[] = []): Promise<RunningNodes> {
  const flags = ["--listen=127.0.0.1:0", `--nodes=${String(count)}`, "--log-filter=info"];
  const child = spawnJeton("dev", "--control", ...flags, ...extraFlags);
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const readResponse = async (): Promise<ControlResponse> => {
    const line = await lines.next();
    if (line.done === true) {
      throw new Error("jeton dev has exited: see its standard error");
    }
    return JSON.parse(line.value) as ControlResponse;
  };

  const { nodes, tls_ca: ca, tls_cert: cert, tls_key: key } = await readResponse();
  return {
    endpoints: nodes.map(({ address }) => address),
    dir: dirname(dirname(nodes[0]?.log ?? "")),
    credentials: { JETON_TLS_CA: ca ?? undefined, JETON_TLS_CERT: cert, JETON_TLS_KEY: key },
    control: async (command) => {
      child.stdin.write(`${command}\n`);
      return await readResponse();
    },
    stop: async () => {
      await stopProcess(child);
    },
  };
}

type JetonProcess = ChildProcessByStdio<Writable, Readable, null>;

/** Starts the binary without the tests' `JETON*` variables, which would configure the nodes. */
function spawnJeton(...args: string[]): JetonProcess {
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("JETON"));
  const env = Object.fromEntries(inherited);
  return spawn(binary(), args, { env, stdio: ["pipe", "pipe", "inherit"] });
}

async function stopProcess(child: JetonProcess): Promise<void> {
  if (child.exitCode === null && child.signalCode === null) {
    child.stdin.end();
    await once(child, "exit");
  }
}

/** Returns free ports below the ephemeral range, where no outgoing connection can take them. */
export async function freePorts(count: number): Promise<number[]> {
  const ports: number[] = [];
  let port = 15_000 + ((process.pid * 331) % 16_000);
  while (ports.length < count) {
    port = port >= 31_000 ? 15_000 : port + 1;
    if (await isFree(port)) {
      ports.push(port);
    }
  }
  return ports;
}

async function isFree(port: number): Promise<boolean> {
  const server = net.createServer();
  return await new Promise((resolve) => {
    server.once("error", () => {
      resolve(false);
    });
    server.listen(port, "127.0.0.1", () => {
      server.close(() => {
        resolve(true);
      });
    });
  });
}
