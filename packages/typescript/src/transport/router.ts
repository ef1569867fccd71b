/**
 * Decides which node to use, and when to leave it.
 *
 * One node is *current*, and gets all operations on one stream. If the stream breaks or the node can't serve, the
 * next endpoint or member becomes current; working connections are kept for later. Only operations whose failure
 * names the leader are sent there. Once a second, a scout learns the members, and may make the leader current.
 */

import { now, sleep, within } from "../clock.js";
import { GetStatusRequest, GetStatusResponse } from "../generated/jeton/admin/v1/admin.js";
import { origin, type Settings } from "../settings.js";
import { unlimited } from "./call-options.js";
import { Connection, wordsOf } from "./connection.js";
import type { NodeFailure } from "./failure.js";
import { Hints } from "./hints.js";
import { Pipe, wordsOfEnd } from "./pipe.js";

const STATUS = "/jeton.admin.v1.ClusterService/GetStatus";

/** A node that can be talked to. */
export interface Node {
  readonly connection: Connection;
  readonly pipe: Pipe;
}

/** A node that accepts no operations, and why: it waits for its cluster, or rejects this client. */
interface Closed {
  readonly says: NodeFailure;
}

/** How often the scout looks up the leader. */
const SCOUT_EVERY_MS = 1_000;
/** How often the log may report one node. */
const LOG_EVERY_MS = 5_000;

/** The reasons of nodes that accept no operations. */
const CLOSED = ["NOT_STARTED", "UNAUTHENTICATED", "PERMISSION_DENIED"];

/** The connections of one client, and the choice among them. */
export class Router {
  readonly settings: Settings;
  readonly hints: Hints;
  /** All that are connected: also those that are closing, but may still have answers. */
  readonly #nodes = new Set<Node>();
  /** The connections that are being made, by their addresses. */
  readonly #opening = new Map<string, Promise<Node | Closed>>();
  /** When the log last reported each node. */
  readonly #loggedAt = new Map<string, number>();
  #current: Node | undefined;
  #switching: Promise<Node | Closed | string> | undefined;
  readonly #closed = new AbortController();

  constructor(settings: Settings) {
    this.settings = settings;
    unlimited(this.closed);
    this.hints = new Hints(settings);
    if (settings.preferLeader !== false || settings.reach === "members") {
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
  connect(): Promise<Node | Closed | string> {
    this.#switching ??= this.#switch().finally(() => (this.#switching = undefined));
    return this.#switching;
  }

  /** Returns the node at the leader's address, or nothing if it doesn't answer within `ms`. */
  async leader(address: string, ms: number): Promise<Node | undefined> {
    if (this.hints.judge(address, now()) !== "follow") {
      return undefined;
    }
    const opened = this.#open(address).catch(() => undefined);
    // A timeout here doesn't mean that the leader is down: `#open` records real failures.
    const node = (await within(opened, ms))?.value;
    return node !== undefined && "pipe" in node ? node : undefined;
  }

  /** Where the leader is that a failure of `from` names, if one may go there. */
  async follow(address: string, from: Node, ms: number): Promise<string | undefined> {
    const leader = origin(address, this.settings.tls !== undefined).origin;
    // A node that names itself may be about to step down: asking it again needs a pause.
    if (leader === "" || leader === from.connection.origin) {
      return undefined;
    }
    let verdict = this.hints.judge(leader, now());
    if (verdict === "ask") {
      await this.askForMembers(from.connection, ms);
      verdict = this.hints.judge(leader, now());
    }
    return verdict === "follow" ? leader : undefined;
  }

  /** Switches to another node, if `node` is the current one. */
  leave(node: Node, why: string): void {
    if (this.#current === node) {
      this.#current = undefined;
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
    this.#closed.abort();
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

  async #switch(): Promise<Node | Closed | string> {
    const broken = this.#current;
    if (broken !== undefined) {
      this.leave(broken, broken.connection.why ?? broken.pipe.why ?? "");
    }
    const whys: string[] = [];
    let closed: Closed | undefined;
    for (const origin of this.hints.candidates(now())) {
      if (this.closed.aborted) {
        break;
      }
      try {
        const node = await this.#open(origin);
        if ("pipe" in node) {
          this.#current = node;
          return node;
        }
        // Used if there is no better node: it has at least a reason.
        closed = node;
      } catch (error) {
        whys.push(`${origin}: ${wordsOf(error)}`);
      }
    }
    return closed ?? whys.join("; ");
  }

  async #open(origin: string): Promise<Node | Closed> {
    const open = [...this.#nodes].find((it) => it.connection.origin === origin && isOpen(it));
    if (open !== undefined) {
      return open;
    }
    const opening = this.#opening.get(origin) ?? this.#openAnew(origin);
    this.#opening.set(origin, opening);
    try {
      return await opening;
    } catch (error) {
      this.missed(origin, wordsOf(error));
      throw error;
    } finally {
      this.#opening.delete(origin);
    }
  }

  async #openAnew(origin: string): Promise<Node | Closed> {
    // A connection that is only closing still has answers to bring.
    for (const { connection, pipe } of this.#nodes) {
      if (pipe.why !== undefined) {
        connection.close("its stream has ended");
      }
    }
    const connection = await Connection.open(origin, this.settings);
    const pipe = await Pipe.open(connection, this.settings.connectTimeoutMs);
    if (pipe instanceof Pipe && !this.closed.aborted) {
      const node = { connection, pipe };
      this.#nodes.add(node);
      connection.onGone(() => this.#nodes.delete(node));
      return node;
    }
    connection.close("it is of no use");
    if (pipe instanceof Pipe) {
      throw new Error("the client was closed");
    }
    if (pipe.how === "failed" && CLOSED.includes(pipe.failure.reason)) {
      return { says: pipe.failure };
    }
    throw new Error(wordsOfEnd(pipe));
  }

  /** Learns the members and follows the leader while the client is open. Doesn't keep the process running. */
  async #scout(): Promise<void> {
    while (!this.closed.aborted) {
      const from = this.current;
      if (from !== undefined) {
        const leader = await this.askForMembers(from.connection, SCOUT_EVERY_MS);
        const node =
          leader !== undefined && this.#prefers(leader, from)
            ? await this.leader(leader, SCOUT_EVERY_MS)
            : undefined;
        // Unless the client has left it meanwhile, for a reason that this status doesn't know.
        if (node !== undefined && this.#current === from) {
          this.#current = node;
        }
      }
      const pauseMs = from === undefined ? SCOUT_EVERY_MS / 20 : SCOUT_EVERY_MS;
      await sleep(pauseMs, { signal: this.closed, background: true });
    }
  }

  #prefers(leader: string, from: Node): boolean {
    const { preferLeader, endpoints } = this.settings;
    return leader !== from.connection.origin && (preferLeader ?? endpoints.includes(leader));
  }

  /** Learns the members' addresses, and returns the leader's. */
  async askForMembers(connection: Connection, ms: number): Promise<string | undefined> {
    const question = GetStatusRequest.encode({}).finish();
    const answer = await connection.unary(STATUS, question, ms);
    if (!(answer instanceof Uint8Array)) {
      return undefined;
    }
    const { members, leaderId } = GetStatusResponse.decode(answer);
    const encrypted = this.settings.tls !== undefined;
    const named = members.map(({ nodeId, clientAddress }) => {
      return { nodeId, origin: origin(clientAddress, encrypted).origin };
    });
    this.hints.nameMembers(named.map(({ origin }) => origin).filter((origin) => origin !== ""));
    return named.find(({ nodeId }) => nodeId === leaderId)?.origin;
  }
}

function isOpen({ connection, pipe }: Node): boolean {
  return connection.why === undefined && pipe.why === undefined;
}
