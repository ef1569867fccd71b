/**
 * The whole system, as processes of this machine: three Jeton nodes, two instances of the provider,
 * two services.
 */

import { randomBytes } from "node:crypto";

import { balance } from "./balancer.js";
import { Cluster } from "./cluster.js";
import { Mailbox } from "./mailbox.js";
import { freePorts } from "./ports.js";
import { Processes } from "./processes.js";
import { until } from "./until.js";

export type ServiceName = "wiki" | "payroll";

export interface Options {
  /** The rotation interval of the signing keys. */
  readonly keyPeriodMs: number;
}

export class System implements AsyncDisposable {
  readonly cluster: Cluster;
  readonly mailbox: Mailbox;
  readonly wiki: string;
  readonly payroll: string;
  /** The URL of the load balancer in front of the provider's instances. */
  readonly issuer: string;
  readonly instances: readonly string[];
  readonly #processes = new Processes();
  readonly #secrets = { wiki: secret(), payroll: secret() };
  readonly #mailUrl: string;

  private constructor(jeton: string, ports: readonly number[]) {
    const urls = ports.map((port) => `http://127.0.0.1:${String(port)}`);
    const [issuer = "", wiki = "", payroll = "", mailUrl = "", ...instances] = urls;
    this.issuer = issuer;
    this.wiki = wiki;
    this.payroll = payroll;
    this.#mailUrl = mailUrl;
    this.instances = instances;
    this.mailbox = new Mailbox(portOf(mailUrl));
    balance(portOf(issuer), instances);
    this.cluster = new Cluster(this.#processes, jeton);
  }

  /** Starts the system with the binary that `JETON` names, and waits until it is ready. */
  static async start(options: Options): Promise<System> {
    const system = new System(process.env["JETON"] ?? "jeton", await freePorts(6));
    try {
      await Promise.all([
        system.cluster.ready().then(async () => {
          await system.#startProvider(options);
        }),
        system.startService("wiki"),
        system.startService("payroll"),
      ]);
      return system;
    } catch (error) {
      console.error(system.logs());
      await system[Symbol.asyncDispose]();
      throw error;
    }
  }

  /** Starts a service, and waits until it serves. */
  async startService(name: ServiceName): Promise<void> {
    await this.#serve(name, `service/${name}`, this[name], {
      ISSUER: this.issuer,
      CLIENT_ID: name,
      CLIENT_SECRET: this.#secrets[name],
    });
  }

  async stopService(name: ServiceName): Promise<void> {
    await this.#processes.stop(name);
  }

  /** Returns the log of the named process, or the logs of all processes. */
  logs(name?: string): string {
    return (name === undefined ? this.cluster.logs() : "") + this.#processes.logs(name);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#processes[Symbol.asyncDispose]();
  }

  async #startProvider({ keyPeriodMs }: Options): Promise<void> {
    const env = {
      ISSUER: this.issuer,
      JETON_ENDPOINTS: this.cluster.endpoints.join(","),
      STORAGE_SECRET: secret(),
      KEY_PERIOD_MS: String(keyPeriodMs),
      MAIL_URL: this.#mailUrl,
      WIKI_URL: this.wiki,
      WIKI_SECRET: this.#secrets.wiki,
      PAYROLL_URL: this.payroll,
      PAYROLL_SECRET: this.#secrets.payroll,
    };
    await Promise.all(
      this.instances.map(async (url, place) => {
        await this.#serve(`provider-${String(place + 1)}`, "provider/main", url, env);
      }),
    );
  }

  async #serve(name: string, file: string, url: string, env: object): Promise<void> {
    const args = ["--import", "./build/system/ends-with-stdin.js", `./build/src/${file}.js`];
    const server = this.#processes.start(name, process.execPath, args, {
      ...env,
      PORT: String(portOf(url)),
      NODE_ENV: "production", // Hides stack traces from clients.
    });
    await until(`${name} answers`, async () => {
      if (server.exitCode !== null) {
        throw new Error(`${name} has ended`);
      }
      return await fetch(url, { redirect: "manual" }).then(
        () => true,
        () => false,
      );
    });
  }
}

function portOf(url: string): number {
  return Number(new URL(url).port);
}

function secret(): string {
  return randomBytes(32).toString("base64url");
}
