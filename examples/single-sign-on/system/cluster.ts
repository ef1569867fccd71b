/** Three Jeton nodes on this machine, run by `jeton dev --control`. */

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import type { Writable } from "node:stream";

import type { Processes } from "./processes.js";
import { until } from "./until.js";

interface ControlResponse {
  readonly nodes: readonly { readonly address: string; readonly log: string }[];
  readonly leader?: string;
}

export class Cluster {
  readonly #commands: Writable;
  readonly #responses: AsyncIterator<string>;
  #nodes: ControlResponse["nodes"] = [];

  constructor(processes: Processes, jeton: string) {
    const args = ["dev", "--control", "--nodes=3", "--listen=127.0.0.1:0", "--log-filter=info"];
    const env = { TMPDIR: processes.folder };
    const { stdin, stdout } = processes.start("jeton", jeton, args, env, "pipe");
    assert(stdin !== null && stdout !== null);
    this.#commands = stdin;
    this.#responses = createInterface(stdout)[Symbol.asyncIterator]();
  }

  /** The nodes' client addresses. Empty until `ready` has returned. */
  get endpoints(): string[] {
    return this.#nodes.map(({ address }) => address);
  }

  /** Waits until the nodes and the tenant `default` are ready. Call it once. */
  async ready(): Promise<void> {
    this.#nodes = (await this.#readResponse()).nodes;
    // A user may enter five wrong mailed codes in ten minutes.
    const attempts = { missesPerGuesser: 5, missesPerTenant: 1_000, windowMs: "600000" };
    const requestId = Buffer.from(crypto.getRandomValues(new Uint8Array(16))).toString("base64");
    const request = { tenant: "default", requestId, kind: { kind: "mailed-code", attempts } };
    const url = `http://${this.endpoints[0] ?? ""}/admin/v1/TenantService/SetRecordKind`;
    const headers = { "content-type": "application/json" };
    await until("the limit for mailed codes is set", async () => {
      return (await fetch(url, { method: "POST", headers, body: JSON.stringify(request) })).ok;
    });
  }

  /** Kills the leader with SIGKILL. */
  async killLeader(): Promise<void> {
    this.#commands.write("leader\n");
    const { leader = "" } = await this.#readResponse();
    this.#commands.write(`kill ${leader}\n`);
    await this.#readResponse();
  }

  /** Returns the logs of all nodes. */
  logs(): string {
    const paths = this.#nodes.map(({ log }) => log).filter(existsSync);
    return paths.map((path) => `== ${path}\n${readFileSync(path, "utf8")}\n`).join("");
  }

  async #readResponse(): Promise<ControlResponse> {
    const line = await this.#responses.next();
    assert(line.done !== true, "jeton dev has exited");
    return JSON.parse(line.value) as ControlResponse;
  }
}
