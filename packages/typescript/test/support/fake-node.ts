/** A node with scripted responses, for testing the client's behaviour. */

import * as http2 from "node:http2";
import type { AddressInfo, Socket } from "node:net";

import { GetStatusResponse, Member } from "../../src/generated/jeton/admin/v1/admin.js";
import {
  Operation,
  PipelineRequest,
  PipelineResponse,
  type Failure,
  type OperationResult,
} from "../../src/generated/jeton/v1/pipeline.js";
import { encodeFrame, FrameReader } from "../../src/transport/frames.js";
import type { FakeFeed } from "./fake-feed.js";

/** A fake node's reaction to an operation. */
export type Answer =
  | NonNullable<OperationResult["response"]>
  /** Ends the connection. */
  | "break"
  /** Sends no response. */
  | "silence";

type Responder = (operation: Operation, node: FakeNode) => Answer | Promise<Answer>;

/** A gRPC server that stands in for a node. */
export class FakeNode {
  /** The received pipeline messages, each as a list of operations. */
  readonly messages: Operation[][] = [];
  /** How many pipelines were opened. */
  pipelines = 0;
  /** Headers of all streams. */
  readonly headers: http2.IncomingHttpHeaders[] = [];
  /** The members' client addresses in the node's status. */
  members: string[] = [];
  /** The leader's address in the node's status. */
  leader: string | undefined;
  /** Whether the node's status reports it as ready. */
  isReady = true;
  /** The delay of status responses. */
  latencyMs = 0;
  /** The node's revocation feed. */
  feed: FakeFeed | undefined;
  readonly #server: http2.Http2Server | http2.Http2SecureServer;
  readonly #sockets = new Set<Socket>();
  readonly #answer: Responder;

  private constructor(response: Responder, tls?: http2.SecureServerOptions) {
    this.#answer = response;
    this.#server = tls === undefined ? http2.createServer() : http2.createSecureServer(tls);
    this.#server.on(tls === undefined ? "connection" : "secureConnection", (socket: Socket) => {
      this.#sockets.add(socket);
      socket.on("close", () => this.#sockets.delete(socket));
      socket.on("error", () => undefined);
    });

    this.#server.on("sessionError", () => undefined);
    this.#server.on("stream", (stream, headers) => {
      this.#handleStream(stream, headers);
    });
  }

  /** Starts a node on a free loopback port. */
  static async start(response: Responder, tls?: http2.SecureServerOptions): Promise<FakeNode> {
    const node = new FakeNode(response, tls);
    await new Promise<void>((resolve) => node.#server.listen(0, "127.0.0.1", resolve));
    return node;
  }

  /** The node's listen address. */
  get address(): string {
    return `127.0.0.1:${String((this.#server.address() as AddressInfo).port)}`;
  }

  /** Whether a client is connected. */
  get isUsed(): boolean {
    return this.#sockets.size > 0;
  }

  /** The number of open connections. */
  get connections(): number {
    return this.#sockets.size;
  }

  /** All received operations, in order. */
  get operations(): Operation[] {
    return this.messages.flat();
  }

  /** Ends all connections. */
  closeConnections(): void {
    this.#sockets.forEach((socket) => socket.destroy());
  }

  /** Stops the server. */
  async stop(): Promise<void> {
    const closed = new Promise((resolve) => this.#server.close(resolve));
    this.closeConnections();
    await closed;
  }

  #handleStream(stream: http2.ServerHttp2Stream, headers: http2.IncomingHttpHeaders): void {
    this.headers.push(headers);
    stream.on("error", () => undefined);
    stream.respond(
      { ":status": 200, "content-type": "application/grpc" },
      { waitForTrailers: true },
    );
    let trailers: Record<string, string> = { "grpc-status": "0" };
    stream.on("wantTrailers", () => {
      stream.sendTrailers(trailers);
    });
    if (headers[":path"] === "/jeton.admin.v1.ClusterService/GetStatus") {
      setTimeout(() => stream.destroyed || stream.end(encodeFrame(statusOf(this))), this.latencyMs);
      return;
    }

    const frames = new FrameReader();
    const { feed } = this;
    const path = headers[":path"] ?? "";
    if (feed !== undefined && path.startsWith("/jeton.v1.WatchService/")) {
      const reply = {
        say: (message: Uint8Array): void => {
          if (!stream.destroyed) {
            stream.write(encodeFrame(message));
          }
        },
        end: (last = trailers): void => {
          trailers = last;
          stream.end();
        },
      };

      stream.on("data", (piece: Buffer) => {
        frames.take(piece).forEach((message) => {
          feed.take(path, message, reply);
        });
      });

      return;
    }

    this.pipelines++;
    stream.on("data", (piece: Buffer) => {
      for (const message of frames.take(piece)) {
        const { operations } = PipelineRequest.decode(message);
        this.messages.push(operations);
        const results: OperationResult[] = [];
        const send = (results: OperationResult[]): void => {
          stream.write(encodeFrame(PipelineResponse.encode({ results }).finish()));
        };

        for (const operation of operations) {
          const response = this.#answer(operation, this);
          if (response instanceof Promise) {
            void response.then((response) => {
              if (typeof response !== "string") {
                send([{ tag: operation.tag, response }]);
              }
            });
            continue;
          }

          if (response === "break") {
            this.closeConnections();
            return;
          }
          if (response !== "silence") {
            results.push({ tag: operation.tag, response });
          }
        }

        if (results.length > 0) {
          send(results);
        }
      }
    });
  }
}

/** Creates a failure response. */
export function failure(parts: Partial<Failure> & Pick<Failure, "code" | "reason">): Answer {
  const value: Failure = {
    message: parts.reason.toLowerCase(),
    retryAfterMs: undefined,
    notExecuted: false,
    violations: [],
    metadata: new Map(),
    ...parts,
  };
  return { $case: "failure", value };
}

/** Returns the `locks.get` response for a free lock, for tests that need any valid response. */
export function freeLock(): Answer {
  return { $case: "getLock", value: { read: { position: 7n, ageMs: 0n }, outcome: LOCK } };
}

const LOCK = { $case: "lock", value: { held: undefined, waiters: 0 } } as const;

function statusOf({ members, leader, isReady }: FakeNode): Uint8Array {
  const status = GetStatusResponse.decode(new Uint8Array());
  status.ready = isReady;
  status.members = members.map((clientAddress, index) => ({
    ...Member.decode(new Uint8Array()),
    nodeId: BigInt(index + 1),
    clientAddress,
  }));
  status.leaderId = BigInt(members.indexOf(leader ?? "") + 1);
  return GetStatusResponse.encode(status).finish();
}
