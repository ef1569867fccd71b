/** How a client is set up: where the nodes are, how it proves who it is, how long it waits. */

import { isLocal, wrongCredentials, type KeyOptions, type TlsOptions } from "./credentials.js";
import { invalid, type Violation } from "./error.js";

/** How to reach a cluster. */
export interface ConnectOptions {
  /**
   * Client addresses of any nodes, `host:port`: a list, or a text with commas. If a node fails, the client uses the
   * next one.
   */
  readonly endpoints: string | readonly string[];
  /**
   * Encrypts all connections. `{}` trusts the system's authorities, and is the default if an endpoint begins with
   * `https://`.
   */
  readonly tls?: TlsOptions | undefined;
  /** Shown with every call, as `Authorization: Bearer`: over TLS, or to nodes on this machine. */
  readonly apiKey?: string | undefined;
  /** The same in a file: a new key in it is shown from the next connection on. */
  readonly apiKeyFile?: string | undefined;
  /** The default time limit for a call, with all retries. Default 5 s, at most 10 min. */
  readonly timeoutMs?: number | undefined;
  /** How long one node may take to accept a connection before the next is tried. Default 1 s. */
  readonly connectTimeoutMs?: number | undefined;
  /**
   * How long the first attempt at a call may take before it is repeated at another node, under the
   * same name. After each that took all its time, the next one may take twice as long. Default 3 s.
   */
  readonly attemptTimeoutMs?: number | undefined;
  /** How often a connection is probed, and how long the answer may take. Default 1 s. */
  readonly keepAliveMs?: number | undefined;
  /**
   * Which addresses the client may connect to. `"members"` (default): its endpoints, and those that
   * the status of a connected node names as members'. `"configured"`: its endpoints alone.
   */
  readonly reach?: "members" | "configured" | undefined;
  /**
   * Whether to use the leader. By default, the client uses its nearest endpoint, and the leader if that is an endpoint
   * and about as near: reads then take two thirds of the time. `true`: the leader, however far it is, and also if
   * only a status names it. `false`: the leader is an endpoint like any other.
   */
  readonly preferLeader?: boolean | undefined;
  /** Gets each warning as one line, for example when the client leaves a node. Default: `console.warn`. */
  readonly log?: ((line: string) => void) | undefined;
}

/** {@link ConnectOptions}, checked, with all defaults. */
export interface Settings extends KeyOptions {
  readonly endpoints: readonly string[];
  readonly tls: TlsOptions | undefined;
  readonly timeoutMs: number;
  readonly connectTimeoutMs: number;
  readonly attemptTimeoutMs: number;
  readonly keepAliveMs: number;
  readonly reach: "members" | "configured";
  readonly preferLeader: boolean | undefined;
  readonly log: ConnectOptions["log"];
}

/** Longest time that a call may take: beyond it, its name is no longer remembered. */
export const TIMEOUT_MS_MAX = 600_000;
/** The longest lifetime of a record. Only records without roots may have none. */
export const LIFETIME_MAX_MS = 400 * 86_400_000;
/** Most endpoints that a client keeps, those that it learned about included. */
export const ENDPOINTS_MAX = 64;

/** Checks the whole, and names all that is wrong with it. */
export function checked(options: ConnectOptions): Settings {
  const violations: Violation[] = [];
  const { apiKey, apiKeyFile } = options;
  // An environment variable is a text, or isn't set.
  const { endpoints: addresses = [] } = options as Partial<ConnectOptions>;
  const list: readonly unknown[] = typeof addresses === "string" ? addresses.split(",") : addresses;
  const given = list.map((endpoint) => String(endpoint).trim());
  const asked = given.some((endpoint) => /^https:/iu.test(endpoint));
  // A program without types may say `false`.
  const wanted = options.tls as TlsOptions | false | undefined;
  const tls = wanted === false ? undefined : (wanted ?? (asked ? {} : undefined));
  const endpoints = given.map((endpoint, place) => {
    const found = origin(endpoint, tls !== undefined);
    if (found.problem !== undefined) {
      violations.push({ field: `endpoints[${String(place)}]`, problem: found.problem });
    }
    return found.origin;
  });
  if (endpoints.length === 0 || endpoints.length > ENDPOINTS_MAX) {
    const problem = `has ${String(endpoints.length)} addresses: give 1 to ${String(ENDPOINTS_MAX)}, host:port`;
    violations.push({ field: "endpoints", problem });
  }
  const far = endpoints.find((endpoint) => endpoint !== "" && !isLocal(endpoint));
  const keyField = apiKey === undefined ? "apiKeyFile" : "apiKey";
  if (options[keyField] !== undefined && tls === undefined && far !== undefined) {
    violations.push({ field: keyField, problem: "would travel unencrypted: set tls, too" });
  }
  violations.push(...wrongCredentials(tls, { apiKey, apiKeyFile }));
  const duration = (field: keyof ConnectOptions & `${string}Ms`, otherwise: number): number => {
    const given: unknown = options[field] ?? otherwise;
    const ms = Number(given);
    if (!(ms >= 1 && ms <= TIMEOUT_MS_MAX)) {
      const problem = `is ${String(given)}: give 1 to ${String(TIMEOUT_MS_MAX)} milliseconds`;
      violations.push({ field, problem });
    }
    return ms;
  };
  const settings: Settings = {
    endpoints,
    tls,
    apiKey,
    apiKeyFile,
    timeoutMs: duration("timeoutMs", 5_000),
    connectTimeoutMs: duration("connectTimeoutMs", 1_000),
    attemptTimeoutMs: duration("attemptTimeoutMs", 3_000),
    keepAliveMs: duration("keepAliveMs", 1_000),
    reach: options.reach ?? "members",
    preferLeader: options.preferLeader,
    log: options.log,
  };
  if (!["members", "configured"].includes(settings.reach)) {
    violations.push({ field: "reach", problem: 'is not "members" or "configured"' });
  }
  if (!["function", "undefined"].includes(typeof (settings.log ?? undefined))) {
    violations.push({ field: "log", problem: "is not a function" });
  }
  if (violations.length > 0) {
    throw invalid(...violations);
  }
  return settings;
}

/** `host:port`, or the same as a URL, in the one form that addresses are compared in. */
export function origin(
  address: string,
  encrypted: boolean,
): { origin: string; problem: string | undefined } {
  const scheme = encrypted ? "https:" : "http:";
  const wrong = (problem: string): { origin: string; problem: string } => ({ origin: "", problem });
  const [, given, rest = ""] = /^(?:([a-z]+:)\/\/)?(.*)$/isu.exec(address) ?? [];
  if (given !== undefined && given.toLowerCase() !== scheme) {
    return wrong(`has the scheme ${given}: with${encrypted ? "" : "out"} tls it is ${scheme}`);
  }
  const [, host, port] = /^(\[[0-9a-f:.%]+\]|[^\s:/?#@[\]]+):([0-9]{1,5})\/?$/iu.exec(rest) ?? [];
  if (host === undefined || !(Number(port) >= 1 && Number(port) <= 65_535)) {
    const bare = /^[0-9a-f:]*:[0-9a-f:]*:([0-9]+)$/iu.test(rest);
    return wrong(bare ? "is an IPv6 address without brackets" : "is no address: write host:port");
  }
  if (!URL.canParse(`${scheme}//${host}`)) {
    return wrong(`has the host ${host}, which is neither a name nor an IP address`);
  }
  return { origin: `${scheme}//${host.toLowerCase()}:${String(Number(port))}`, problem: undefined };
}
