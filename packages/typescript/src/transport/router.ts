/**
 * Decides which node to use, and when to leave it.
 *
 * One node is *current*, and gets all operations on one stream. If the stream breaks or the node can't serve, the
 * next endpoint or member becomes current; working connections are kept for later. Only operations whose failure
 * names the leader are sent there. Once a second, a scout learns the members, and may make a nearer endpoint or
 * the leader current.
 */

import { now, sleep, within } from "../clock.js";
import { origin, type Settings } from "../settings.js";
import { hex, NO_BYTES } from "../values.js";
import { unlimited } from "./call-options.js";
import { Connection, failureIn, wordsOf } from "./connection.js";
import { askStatus, Distances } from "./distances.js";
import type { NodeFailure } from "./failure.js";
import { Hints } from "./hints.js";
import type { NoAnswer } from "./operation.js";
import { Pipe } from "./pipe.js";

/** A node that can be talked to. */
export interface Node {
  readonly connection: Connection;
  readonly pipe: Pipe;
}

/** A node, or why there is none. With a failure, it accepts no operations: it has no cluster, or rejects this client. */
type Opened = Node | Extract<NoAnswer, { came: "notSent" | "failure" }>;

/** How often the scout chooses a node. */
const SCOUT_EVERY_MS = 1_000;
/** How often the log may report one node. */
const LOG_EVERY_MS = 5_000;

/** The reasons of nodes that accept no operations. */
const CLOSED = ["NOT_STARTED", "UNAUTHENTICATED", "PERMISSION_DENIED"];

/** The connections of one client, and the choice among them. */
export class Router {
  readonly settings: Settings;
  readonly hints: Hints;
  readonly #distances: Distances;
  /** All that are connected: also those that are closing, but may still have answers. */
  readonly #nodes = new Set<Node>();
  /** The connections that are being made, by their addresses. */
  readonly #opening = new Map<string, Promise<Opened>>();
  /** When the log last reported each node. */
  readonly #loggedAt = new Map<string, number>();
  /** The id that a configured endpoint reported last. */
  #cluster = "";
  #current: Node | undefined;
  #switching: Promise<Opened> | undefined;
  readonly #closed = new AbortController();

  constructor(settings: Settings) {
    this.settings = settings;
    unlimited(this.closed);
    this.hints = new Hints(settings);
    this.#distances = new Distances(settings, this.closed);
    if (settings.endpoints.length > 1 || settings.reach === "members") {
      void this.#scout();
    }
  }

  /** The node to use, if one is connected. */
  get current(): Node | undefined {
    const node = this.#current;
    return node !== undefined && isOpen(node) ? node : undefined;
  }

  /** Aborted when it is closed. */
  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  /** Connects to the next node that answers. If none does, returns the error of each endpoint. */
  connect(): Promise<Opened> {
    this.#switching ??= this.#switch().finally(() => (this.#switching = undefined));
    return this.#switching;
  }

  /** Makes a connection. At a learned address, which may have passed to another cluster, only ours serves it. */
  dial(origin: string, background = false): Promise<Connection> {
    const cluster = this.settings.endpoints.includes(origin) ? "" : this.#cluster;
    return Connection.open(origin, this.settings, background, cluster);
  }

  /** Returns the node at the leader's address, or nothing if it doesn't answer within `ms`. */
  async leader(address: string, ms: number): Promise<Node | undefined> {
    if (!this.hints.allows(address, now())) {
      return undefined;
    }
    // A timeout here doesn't mean that the leader is down: `#open` records real failures.
    const node = (await within(this.#open(address), ms))?.value;
    return node !== undefined && "pipe" in node ? node : undefined;
  }

  /** Where the leader is that a failure of `from` names, if one may go there. */
  async follow(address: string | undefined, from: Node, ms: number): Promise<string | undefined> {
    const leader = this.#originOf(address);
    // A node that names itself may be about to step down: asking it again needs a pause.
    if (leader === "" || leader === from.connection.origin) {
      return undefined;
    }
    if (this.hints.mayConfirm(leader, now())) {
      // The status lets the process end, but the call that waits for it must not.
      await within(this.askForMembers(from.connection), ms);
    }
    return this.hints.allows(leader, now()) ? leader : undefined;
  }

  /** Switches to another node, if `node` is the current one. */
  leave(node: Node, why: string): void {
    if (this.#current === node) {
      this.#current = undefined;
      this.#distances.forget(node.connection.origin);
      this.left(node.connection, why);
    }
  }

  /** Notes that calls or a watch have left a node. */
  left(connection: Connection, why: string): void {
    // A single endpoint may be a load balancer, whose next connection leads to a node that works.
    if (connection.why === undefined || this.settings.endpoints.length > 1) {
      this.hints.putLast(connection.origin);
    }
    this.#report(connection.origin, why);
  }

  /** Notes that no connection to a node could be made. */
  missed(origin: string, why: string): void {
    this.hints.putLast(origin);
    this.hints.unreachable(origin, now());
    this.#distances.forget(origin);
    this.#report(origin, why);
  }

  /** Logs a warning. Text from outside can't begin a line of its own. */
  log(words: string): void {
    (this.settings.log ?? console.warn)(`jeton: ${words}`.replace(/[\p{Cc}\p{Zl}\p{Zp}]+/gu, " "));
  }

  /** Returns whether a node has rejected an old key that was renewed meanwhile: then the client may reconnect. */
  renews(node: Node, { reason }: NodeFailure): boolean {
    if (reason !== "UNAUTHENTICATED" || !node.connection.showsOldKey(this.settings)) {
      return false;
    }
    // Whatever is still outstanding there is answered the same.
    node.pipe.close("its API key was replaced");
    node.connection.close("its API key was replaced");
    return true;
  }

  /** Ends all connections. */
  close(): void {
    this.#closed.abort(new Error("the client was closed"));
    for (const { pipe, connection } of this.#nodes) {
      pipe.close("the client was closed");
      connection.close("the client was closed");
    }
  }

  #report(origin: string, why: string): void {
    if (!this.closed.aborted && now() > (this.#loggedAt.get(origin) ?? -Infinity) + LOG_EVERY_MS) {
      this.#loggedAt.set(origin, now());
      this.log(`leaving the node ${origin}: ${why}`);
    }
  }

  async #switch(): Promise<Opened> {
    const broken = this.#current;
    if (broken !== undefined) {
      this.leave(broken, broken.connection.why ?? broken.pipe.why ?? "");
    }
    const whys: string[] = [];
    let closed: Opened | undefined;
    for (const origin of this.hints.candidates(now())) {
      if (this.closed.aborted) {
        break;
      }
      const node = await this.#open(origin);
      if ("pipe" in node) {
        return this.#use(node);
      } else if (node.came === "failure") {
        // Used if there is no better node: it has at least a reason.
        closed = node;
      } else {
        whys.push(`${origin}: ${node.why}`);
      }
    }
    return closed ?? { came: "notSent", why: whys.join("; ") };
  }

  /** Makes a node current. Watches that connect from now on begin there, too. */
  #use(node: Node): Node {
    this.hints.putFirst(node.connection.origin);
    return (this.#current = node);
  }

  async #open(origin: string): Promise<Opened> {
    const open = [...this.#nodes].find((it) => it.connection.origin === origin && isOpen(it));
    if (open !== undefined) {
      return open;
    }
    const opening = this.#opening.get(origin) ?? this.#openAnew(origin);
    this.#opening.set(origin, opening);
    return await opening.finally(() => this.#opening.delete(origin));
  }

  async #openAnew(origin: string): Promise<Opened> {
    // A connection that is only closing still has answers to bring.
    for (const { connection, pipe } of this.#nodes) {
      if (pipe.why !== undefined) {
        connection.close("its stream has ended");
      }
    }
    let connection: Connection | undefined;
    try {
      connection = await this.dial(origin);
      const pipe = await Pipe.open(connection, this.settings.connectTimeoutMs);
      this.closed.throwIfAborted();
      const node = { connection, pipe };
      this.#nodes.add(node);
      connection.onGone(() => this.#nodes.delete(node));
      return node;
    } catch (error) {
      connection?.close("it is of no use");
      const failure = failureIn(error);
      if (failure !== undefined && CLOSED.includes(failure.reason)) {
        return { came: "failure", failure };
      }
      this.missed(origin, wordsOf(error));
      return { came: "notSent", why: wordsOf(error) };
    }
  }

  /** Learns the members and moves to the best node while the client is open. Doesn't keep the process running. */
  async #scout(): Promise<void> {
    while (!this.closed.aborted) {
      const from = this.current;
      const node = from && (await this.#better(from.connection));
      // Unless the client has left it meanwhile, for a reason that the scout doesn't know.
      if (node !== undefined && "pipe" in node && this.#current === from) {
        this.#use(node);
      }
      const pauseMs = from === undefined ? SCOUT_EVERY_MS / 20 : SCOUT_EVERY_MS;
      await sleep(pauseMs, { signal: this.closed, background: true });
    }
  }

  /** Connects to a node that is better than the current one, if there is any. */
  async #better(current: Connection): Promise<Opened | undefined> {
    const { preferLeader } = this.settings;
    if (preferLeader) {
      const leader = await this.askForMembers(current);
      return leader === current.origin ? undefined : await this.leader(leader, SCOUT_EVERY_MS);
    }
    this.#distances.measure(current.origin);
    const leader = await this.askForMembers(current);
    const best = this.#distances.choose(current.origin, preferLeader === false ? "" : leader);
    return best === current.origin ? undefined : await this.#open(best);
  }

  /** Learns the members' addresses, and returns the leader's. It is empty if the node names none. */
  async askForMembers(connection: Connection): Promise<string> {
    const ms = this.settings.connectTimeoutMs;
    const status = await askStatus(connection, ms, this.closed).catch(() => undefined);
    const { members = [], leaderId, clusterId = NO_BYTES } = status ?? {};
    const isConfigured = this.settings.endpoints.includes(connection.origin);
    if (members.length === 0 || (!isConfigured && hex(clusterId) !== this.#cluster)) {
      return "";
    }
    this.#cluster = hex(clusterId);
    const origins = members.map(({ clientAddress }) => this.#originOf(clientAddress));
    this.hints.nameMembers(origins.filter((origin) => origin !== ""));
    return this.#originOf(members.find(({ nodeId }) => nodeId === leaderId)?.clientAddress);
  }

  /** An address that a node has named, as an origin. It is empty if the address is missing or unusable. */
  #originOf(address = ""): string {
    return origin(address, this.settings.tls !== undefined).origin;
  }
}

function isOpen({ connection, pipe }: Node): boolean {
  return connection.why === undefined && pipe.why === undefined;
}
