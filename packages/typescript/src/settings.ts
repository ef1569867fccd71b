/** Client configuration: endpoints, credentials and timeouts. */

import { isLocal, validateCredentials, type KeyOptions, type TlsOptions } from "./credentials.js";
import { invalid, type Violation } from "./error.js";

/** Options for connecting to a cluster. */
export interface ConnectOptions {
  /**
   * The client addresses (`host:port`) of one or more nodes, as an array or a comma-separated string. If a
   * node fails, the client uses the next.
   */
  readonly endpoints: string | readonly string[];
  /**
   * TLS options for all connections. `{}` enables TLS with the system's CAs, and is the default if
   * an endpoint begins with `https://`.
   */
  readonly tls?: TlsOptions | undefined;
  /** The API key, sent as `Authorization: Bearer`. Requires TLS, except for loopback addresses. */
  readonly apiKey?: string | undefined;
  /** The path of a file with the API key. The file is read for each new connection. */
  readonly apiKeyFile?: string | undefined;
  /** The default time limit for a call, with all retries. Default 5 s, at most 10 min. */
  readonly timeoutMs?: number | undefined;
  /** How long one node may take to accept a connection before the next is tried. Default 1 s. */
  readonly connectTimeoutMs?: number | undefined;
  /**
   * Timeout for the first attempt of a call, which is then retried on another node with the same request id.
   * It doubles after each attempt that times out. Default 3 s.
   */
  readonly attemptTimeoutMs?: number | undefined;
  /** The interval and timeout of keep-alive pings. Default 1 s. */
  readonly keepAliveMs?: number | undefined;
  /**
   * The addresses that the client may connect to. `"members"` (default): its endpoints, and the members that
   * a connected node reports. `"configured"`: only its endpoints.
   */
  readonly reach?: "members" | "configured" | undefined;
  /**
   * Whether to send calls directly to the leader, where a read takes two thirds as long as at a
   * follower. By default, the client uses the leader if it is a configured endpoint with about the
   * lowest latency, and the nearest endpoint otherwise. `true`: always use the leader, even if it
   * is distant or not a configured endpoint. `false`: give the leader no preference.
   */
  readonly preferLeader?: boolean | undefined;
  /** Receives each warning as one line, for example at a failover. Default: `console.warn`. */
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

/** The maximum call timeout. The cluster remembers a request id only for this long. */
export const TIMEOUT_MS_MAX = 600_000;
/** The maximum lifetime of a record. Only a record without roots may be stored without an expiry. */
export const LIFETIME_MAX_MS = 400 * 86_400_000;
/** The maximum number of configured endpoints, and of discovered members. */
export const ENDPOINTS_MAX = 64;

/** Validates the options and applies defaults. Throws one error that lists all violations. */
export function resolveSettings(options: ConnectOptions): Settings {
  const violations: Violation[] = [];
  const { apiKey, apiKeyFile } = options;
  // The value may come from an environment variable, which is a string or unset.
  const { endpoints: addresses = [] } = options as Partial<ConnectOptions>;
  const list: readonly unknown[] = typeof addresses === "string" ? addresses.split(",") : addresses;
  const input = list.map((endpoint) => String(endpoint).trim());
  const hasHttpsEndpoint = input.some((endpoint) => /^https:/iu.test(endpoint));

  // JavaScript callers may pass `false`.
  const tlsOption = options.tls as TlsOptions | false | undefined;
  const tls = tlsOption === false ? undefined : (tlsOption ?? (hasHttpsEndpoint ? {} : undefined));
  const endpoints = input.map((endpoint, index) => {
    const found = origin(endpoint, tls !== undefined);
    if (found.problem !== undefined) {
      violations.push({ field: `endpoints[${String(index)}]`, problem: found.problem });
    }
    return found.origin;
  });
  if (endpoints.length === 0 || endpoints.length > ENDPOINTS_MAX) {
    const problem = `has ${String(endpoints.length)} addresses: give 1 to ${String(ENDPOINTS_MAX)}, host:port`;
    violations.push({ field: "endpoints", problem });
  }

  const remoteEndpoint = endpoints.find((endpoint) => endpoint !== "" && !isLocal(endpoint));
  const keyField = apiKey === undefined ? "apiKeyFile" : "apiKey";
  if (options[keyField] !== undefined && tls === undefined && remoteEndpoint !== undefined) {
    violations.push({ field: keyField, problem: "would travel unencrypted: set tls, too" });
  }

  violations.push(...validateCredentials(tls, { apiKey, apiKeyFile }));
  const duration = (field: keyof ConnectOptions & `${string}Ms`, otherwise: number): number => {
    const input: unknown = options[field] ?? otherwise;
    const ms = Number(input);
    if (!(ms >= 1 && ms <= TIMEOUT_MS_MAX)) {
      const problem = `is ${String(input)}: give 1 to ${String(TIMEOUT_MS_MAX)} milliseconds`;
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

/** Normalizes `host:port` or a URL to an origin, or returns why the address is invalid. */
export function origin(
  address: string,
  encrypted: boolean,
): { origin: string; problem: string | undefined } {
  const scheme = encrypted ? "https:" : "http:";
  const invalidAddress = (problem: string): { origin: string; problem: string } => ({
    origin: "",
    problem,
  });
  const [, input, rest = ""] = /^(?:([a-z]+:)\/\/)?(.*)$/isu.exec(address) ?? [];
  if (input !== undefined && input.toLowerCase() !== scheme) {
    return invalidAddress(
      `has the scheme ${input}: with${encrypted ? "" : "out"} tls it is ${scheme}`,
    );
  }

  const [, host, port] = /^(\[[0-9a-f:.%]+\]|[^\s:/?#@[\]]+):([0-9]{1,5})\/?$/iu.exec(rest) ?? [];
  if (host === undefined || !(Number(port) >= 1 && Number(port) <= 65_535)) {
    const bare = /^[0-9a-f:]*:[0-9a-f:]*:([0-9]+)$/iu.test(rest);
    return invalidAddress(
      bare ? "is an IPv6 address without brackets" : "is not an address: write host:port",
    );
  }

  if (!URL.canParse(`${scheme}//${host}`)) {
    return invalidAddress(`has the host ${host}, which is neither a name nor an IP address`);
  }

  return { origin: `${scheme}//${host.toLowerCase()}:${String(Number(port))}`, problem: undefined };
}
