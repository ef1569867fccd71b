/** Three Jeton nodes, one per region. Two regions also run servers, and the third is a tiebreaker. */

import { execFile } from "node:child_process";
import { realpathSync } from "node:fs";
import { promisify } from "node:util";

import type { Border } from "./border.js";
import type { Processes } from "./processes.js";
import { until } from "./until.js";

export const REGIONS = ["west", "east", "north"] as const;
export type Region = (typeof REGIONS)[number];

interface Status {
  readonly members: readonly { readonly node_id: number; readonly client_address: string }[];
}

const run = promisify(execFile);

export class Cluster {
  /** The client address of each region's node. */
  readonly endpoints: Readonly<Record<Region, string>>;
  readonly #jeton: string;
  readonly #folder: string;

  private constructor(jeton: string, folder: string, [west, east, north]: readonly string[]) {
    this.#jeton = jeton;
    this.#folder = folder;
    this.endpoints = { west: west ?? "", east: east ?? "", north: north ?? "" };
  }

  /** Starts the nodes. Each node needs a client port, a peer port and a relay port. */
  static async start(
    processes: Processes,
    border: Border,
    jeton: string,
    ports: readonly number[],
  ): Promise<Cluster> {
    const { folder } = processes;
    const addresses = ports.map((port) => `127.0.0.1:${String(port)}`);
    const relays = addresses.slice(6);
    for (const [index, region] of REGIONS.entries()) {
      await border.relay(region, ports[index + 6] ?? 0, ports[index + 3] ?? 0);
      const args = ["server", "--config", realpathSync("jeton.toml")];
      args.push("--client-listen", addresses[index] ?? "");
      args.push("--peer-listen", addresses[index + 3] ?? "");
      args.push("--peer-advertise", relays[index] ?? "");
      args.push("--bootstrap-expect", "3", "--join", relays.join(","));
      const env = { JETON_ENDS_WITH_STDIN: "1", cwd: `${folder}/${region}` };
      const node = processes.start(`${region}-node`, jeton, args, env);
      border.settle(region, node.pid ?? 0);
    }
    return new Cluster(jeton, folder, addresses);
  }

  /** Waits for the cluster, creates the tenant, and grants the servers access to it. */
  async admit(...servers: readonly Region[]): Promise<void> {
    await until("a node answers", async () => {
      return await this.#operate("cluster", "status").then(
        () => true,
        () => false,
      );
    });
    await this.#operate("tenant", "create", "default");
    for (const region of servers) {
      const certificate = `${region}.example.com`;
      const role = ["auth-server", "--tenant", "default", "--certificate", certificate];
      await this.#operate("access", "grant", region, ...role);
    }
  }

  /** Transfers leadership to a region's node. */
  async lead(region: Region): Promise<void> {
    const status = JSON.parse(await this.#operate("cluster", "status", "-o", "json")) as Status;
    const node = status.members.find((member) => member.client_address === this.endpoints[region]);
    await this.#operate("cluster", "transfer-leader", String(node?.node_id));
  }

  /** Runs a command as the operator. */
  async #operate(...command: readonly string[]): Promise<string> {
    const admin = `${this.#folder}/admin`;
    const env = {
      JETON_ENDPOINTS: Object.values(this.endpoints).join(","),
      JETON_TIMEOUT: "30s",
      JETON_TLS_CA: `${admin}/ca.pem`,
      JETON_TLS_CERT: `${admin}/cert.pem`,
      JETON_TLS_KEY: `${admin}/key.pem`,
    };
    return (await run(this.#jeton, command, { env })).stdout;
  }
}
