/** Runs three nodes, two authorization servers and a load balancer as local processes. */

import type { Server } from "node:http";

import { Border } from "./border.js";
import { makeCertificates } from "./certificates.js";
import { Cluster, type Region } from "./cluster.js";
import { serveLinks } from "./links.js";
import { freePorts } from "./ports.js";
import { Processes } from "./processes.js";
import { until } from "./until.js";

export class System implements AsyncDisposable {
  /** A temporary folder that is deleted when the system stops. */
  readonly folder: string;
  /** The public URL, which the load balancer routes to either region. */
  readonly balancer: string;
  /** The URLs that reach one specific region. */
  readonly west: string;
  readonly east: string;
  /** The URL of the API that partitions regions. */
  readonly links: string;
  readonly #ports: readonly number[];
  readonly #processes = new Processes();
  readonly #border = new Border();
  #cluster: Cluster | undefined;
  #linkServer: Server | undefined;

  private constructor(ports: readonly number[]) {
    const [balancer, west, east, links] = ports.map((port) => `http://127.0.0.1:${String(port)}`);
    this.balancer = balancer ?? "";
    this.west = west ?? "";
    this.east = east ?? "";
    this.links = links ?? "";
    this.folder = this.#processes.folder;
    this.#ports = ports;
  }

  /** Starts the system with the binary that `JETON` names, and waits until it is ready. */
  static async start(): Promise<System> {
    const system = new System(await freePorts(15));
    try {
      await system.#start(process.env["JETON"] ?? "jeton");
      return system;
    } catch (error) {
      console.error(system.#processes.logs());
      await system[Symbol.asyncDispose]();
      throw error;
    }
  }

  /** Transfers leadership to a region's node. */
  async lead(region: Region): Promise<void> {
    await this.#cluster?.lead(region);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#linkServer?.close();
    await this.#processes[Symbol.asyncDispose]();
    this.#border[Symbol.dispose]();
  }

  async #start(jeton: string): Promise<void> {
    const [balancer = 0, westAlone = 0, eastAlone = 0, links = 0, ...ports] = this.#ports;
    const [west = 0, east = 0, ...nodes] = ports;
    this.#linkServer = serveLinks(this.#border, links);
    await makeCertificates(jeton, this.folder);
    const cluster = await Cluster.start(this.#processes, this.#border, jeton, nodes);
    this.#cluster = cluster;
    await cluster.admit("west", "east");
    this.#serve("west", west, cluster);
    this.#serve("east", east, cluster);
    // Send the host as SNI, as HAProxy 3.3 does by default. Stop when standard input closes.
    const script = `
      sed 's/^ *default-server /&sni req.hdr(host),field(1,:) /' haproxy.cfg > "$CONFIG"
      haproxy -db -f "$CONFIG" & cat; kill $!; wait`;
    this.#processes.start("balancer", "sh", ["-c", script], {
      CONFIG: `${this.folder}/haproxy.cfg`,
      CA: `${this.folder}/servers/ca.pem`,
      PORT: String(balancer),
      WEST: `127.0.0.1:${String(west)}`,
      EAST: `127.0.0.1:${String(east)}`,
      WEST_PORT: String(westAlone),
      EAST_PORT: String(eastAlone),
    });
    for (const url of [this.west, this.east, this.balancer]) {
      await until(`${url} answers`, async () => {
        const answer = await fetch(`${url}/health`).catch(() => undefined);
        return answer?.ok === true;
      });
    }
  }

  #serve(region: Region, port: number, cluster: Cluster): void {
    const args = ["--import", "./build/system/ends-with-stdin.js", "./build/src/server.js"];
    this.#processes.start(`${region}-server`, process.execPath, args, {
      NODE_ENV: "production", // Hides stack traces from clients.
      PORT: String(port),
      REGION: region,
      TLS: `${this.folder}/${region}/server-tls`,
      SIGNING_KEY: `${this.folder}/signing-key.pem`,
      JETON_ENDPOINT: cluster.endpoints[region],
    });
  }
}
