/**
 * One HTTP/2 connection to one node, and gRPC streams on it.
 *
 * The connection doesn't keep the process running; callers have timers that do. It is probed regularly. If a probe
 * isn't answered, the connection and all its streams end.
 */

import * as http2 from "node:http2";
import * as net from "node:net";
import { unescape } from "node:querystring";
import * as tls from "node:tls";

import { now, patiently, within, type SleepOptions } from "../clock.js";
import { authorization, isLocal, secureContext } from "../credentials.js";
import type { Settings } from "../settings.js";
import { ofStatus, type NodeFailure } from "./failure.js";
import { FrameReader, framed } from "./frames.js";

/** What a node may send before it has to wait: more than its largest message. */
const WINDOW_BYTES = 4 * 1024 * 1024;
/** A timer may be early by a little. */
const TIMER_PART = 0.95;

/** HTTP/2's error 12, as streams and connections have it. */
const TLS_ONLY = /closed with error code (NGHTTP2_INADEQUATE_SECURITY|12)$/u;

/** How a stream ended. It is thrown where more was expected. */
export class StreamEnd extends Error {
  /** Missing: the node named none. */
  readonly failure: NodeFailure | undefined;

  constructor(why: string, failure?: NodeFailure) {
    super(why);
    this.failure = failure;
  }
}

/** The end of a stream that the node has ended properly. */
const DONE = new StreamEnd("the node ended the stream");
/** The end of a stream whose caller has stopped waiting. */
export const LATE = new StreamEnd("no answer in time");

/** Reads messages of one type, as the generated code does. */
export interface Decoder<T> {
  decode(bytes: Uint8Array): T;
}

/** Who listens to a stream. */
export interface Listener {
  /** The node has accepted it. */
  accepted?(): void;
  /** One whole message. Keep no part of it: copy. If this throws, the stream ends with that error. */
  message(bytes: Buffer): void;
  /** Nothing more comes. Called once. */
  end(end: StreamEnd): void;
}

/** A gRPC stream, both ways. */
export interface Stream {
  /** Sends what {@link framed} made. */
  send(frame: Buffer): void;
  /** Says that no more messages will be sent. */
  finish(): void;
  /** Ends the stream. Its listener gets no further calls. */
  cancel(): void;
}

/** An HTTP/2 connection to one node. */
export class Connection {
  readonly origin: string;
  readonly #session: http2.ClientHttp2Session;
  /** What shows who calls. */
  readonly #authorization: string | undefined;
  /** The id of the cluster that the node must belong to. Empty: any. */
  #cluster = "";
  /** Why it is of no more use, once so. */
  #why: string | undefined;
  #receivedAt = now();

  private constructor(origin: string, session: http2.ClientHttp2Session, shown?: string) {
    this.origin = origin;
    this.#session = session;
    this.#authorization = shown;
    session.on("error", (error) => (this.#why ??= wordsOf(error)));
    session.on("goaway", () => (this.#why ??= "the node is closing the connection"));
    session.on("close", () => (this.#why ??= "the connection was closed"));
  }

  /**
   * Connects. In the `background`, it lets the process end meanwhile.
   *
   * @throws Error with the reason, if the node doesn't answer in time.
   */
  static async open(
    origin: string,
    settings: Settings,
    background = false,
    cluster = "",
  ): Promise<Connection> {
    const shown = authorization(settings);
    if (shown !== undefined && settings.tls === undefined && !isLocal(origin)) {
      throw new Error("the API key would be sent unencrypted: set tls, too");
    }
    const socket = dial(new URL(origin), settings).unref();
    const session = http2.connect(origin, {
      settings: { enablePush: false, initialWindowSize: WINDOW_BYTES },
      // In MB. While more than this waits to be sent, Node.js drops the status that refuses it.
      maxSessionMemory: 4_096,
      createConnection: () => socket,
    });
    const connection = new Connection(origin, session, shown);
    connection.#cluster = cluster;
    const ms = settings.connectTimeoutMs;
    let stop = ignore;
    await new Promise<void>((resolve) => {
      const late = (): void => {
        connection.close(`no answer within ${String(ms)} ms`);
        resolve();
      };
      stop = patiently(ms, late, background);
      // Only an HTTP/2 server sends its settings.
      session.once("remoteSettings", resolve).once("error", resolve).once("close", resolve);
    });
    stop();
    if (connection.why !== undefined) {
      session.destroy();
      socket.destroy();
      throw new Error(connection.why);
    }
    session.setLocalWindowSize(WINDOW_BYTES);
    connection.#probe(settings.keepAliveMs);
    return connection;
  }

  /** Why no more streams can begin. Missing while they can. */
  get why(): string | undefined {
    return this.#why;
  }

  /** Whether it shows an API key that was replaced since. */
  showsOldKey(settings: Settings): boolean {
    try {
      return authorization(settings) !== this.#authorization;
    } catch {
      // Nothing there that could be shown instead.
      return false;
    }
  }

  /** Calls `notify` when the connection is gone, and all its streams with it. */
  onGone(notify: () => void): void {
    this.#session.once("close", notify);
  }

  /** Opens a stream. The node gets `timeoutMs`; without it, the stream has no time limit. */
  stream(path: string, listener: Listener, timeoutMs?: number): Stream {
    const headers: http2.OutgoingHttpHeaders = {
      ":method": "POST",
      ":path": path,
      "content-type": "application/grpc",
      te: "trailers",
      ...(this.#cluster !== "" && { "jeton-cluster": this.#cluster }),
    };
    if (timeoutMs !== undefined) {
      headers["grpc-timeout"] = `${String(Math.max(1, Math.floor(timeoutMs)))}m`;
    }
    if (this.#authorization !== undefined) {
      headers.authorization = this.#authorization;
    }
    const frames = new FrameReader();
    let status: StreamEnd | undefined;
    let listens = true;
    const end = (how: StreamEnd): void => {
      if (listens) {
        listens = false;
        listener.end(how);
      }
    };
    let request: http2.ClientHttp2Stream;
    try {
      request = this.#session.request(headers, { endStream: false });
    } catch (error) {
      // Reported later, as everything else is.
      process.nextTick(end, new StreamEnd(this.#why ?? wordsOf(error)));
      return { send: ignore, finish: ignore, cancel: () => (listens = false) };
    }
    const breakOff = (why: string): void => {
      end(new StreamEnd(why));
      request.close(http2.constants.NGHTTP2_CANCEL);
    };
    request.on("response", (answer) => {
      this.#receivedAt = now();
      status = statusOf(answer);
      if (answer[":status"] !== 200) {
        breakOff(`HTTP status ${String(answer[":status"])}`);
      } else if (status === undefined && listens) {
        listener.accepted?.();
      }
    });
    request.on("data", (piece: Buffer) => {
      this.#receivedAt = now();
      try {
        for (const message of frames.take(piece)) {
          if (listens) {
            listener.message(message);
          }
        }
      } catch (error) {
        breakOff(wordsOf(error));
      }
    });
    request.on("trailers", (trailers: http2.IncomingHttpHeaders) => {
      status = statusOf(trailers);
    });
    // The stream wouldn't close while this side is open, or has a message that the node no longer reads.
    request.on("end", () => {
      if (status !== undefined) {
        end(status);
      }
      request.end();
    });
    let broken: string | undefined;
    request.on("error", (error) => (broken = wordsOf(error)));
    request.on("close", () => {
      end(status ?? new StreamEnd(broken ?? this.#why ?? "the stream ended without a status"));
    });
    return {
      send: (frame) => {
        if (!request.destroyed && !request.writableEnded) {
          request.write(frame);
        }
      },
      finish: () => request.end(),
      cancel: () => {
        listens = false;
        request.close(http2.constants.NGHTTP2_CANCEL);
      },
    };
  }

  /**
   * Sends one question, and returns all messages of its answer.
   *
   * @throws StreamEnd if the answer is empty, or not complete in time.
   */
  async ask<T>(
    path: string,
    question: Uint8Array,
    decoder: Decoder<T>,
    timeoutMs: number,
    options: SleepOptions,
  ): Promise<[T, ...T[]]> {
    const answers: T[] = [];
    let stream: Stream | undefined;
    const ended = new Promise<StreamEnd>((end) => {
      const message = (bytes: Buffer): number =>
        answers.push(decoder.decode(Uint8Array.from(bytes)));
      stream = this.stream(path, { message, end }, timeoutMs);
      stream.send(framed(question));
      stream.finish();
    });
    const end = (await within(ended, timeoutMs, options))?.value;
    if (end !== DONE || answers.length === 0) {
      stream?.cancel();
      throw end ?? LATE;
    }
    return answers as [T, ...T[]];
  }

  /** Ends it, and all its streams. */
  close(why: string): void {
    this.#why ??= why;
    this.#session.destroy();
  }

  /** Asks for a sign of life as long as the connection stands. */
  #probe(everyMs: number): void {
    let askedAt: number | undefined;
    const timer = setInterval(() => {
      if (this.#session.destroyed) {
        return;
      }
      if (askedAt === undefined) {
        askedAt = now();
        this.#session.ping((error) => {
          askedAt = undefined;
          this.#receivedAt = error === null ? now() : this.#receivedAt;
        });
        return;
      }
      // A process that was busy finds its timers before what has arrived meanwhile.
      setImmediate(() => {
        // What came after the question, and before its answer, only puts the end off.
        const quietMs = askedAt === undefined ? 0 : now() - Math.max(askedAt, this.#receivedAt);
        if (quietMs >= everyMs * TIMER_PART) {
          this.close(`no sign of life for ${String(everyMs)} ms`);
        }
      });
    }, everyMs);
    timer.unref();
    this.#session.once("close", () => {
      clearInterval(timer);
    });
  }
}

function dial(url: URL, { tls: options }: Settings): net.Socket {
  const host = url.hostname.replace(/^\[|\]$/gu, "");
  const port = Number(url.port || (options === undefined ? 80 : 443));
  if (options === undefined) {
    return net.connect({ host, port, noDelay: true });
  }
  const name = options.serverName ?? host;
  const socket = tls.connect({
    host,
    port,
    secureContext: secureContext(options),
    // An IP address can't be sent as server name (RFC 6066), but the certificate must name it.
    ...(net.isIP(name) === 0 ? { servername: name } : {}),
    // Even if the environment turns this check off for Node.js.
    rejectUnauthorized: true,
    checkServerIdentity: (_, certificate) => tls.checkServerIdentity(name, certificate),
    ALPNProtocols: ["h2"],
  });
  return socket.setNoDelay(true);
}

/** The status that headers or trailers carry, if there is one. */
function statusOf(headers: http2.IncomingHttpHeaders): StreamEnd | undefined {
  const code = headers["grpc-status"];
  if (typeof code !== "string") {
    return undefined;
  }
  if (code === "0") {
    return DONE;
  }
  // Unlike `decodeURIComponent`, this also takes what is encoded badly.
  const message = unescape(String(headers["grpc-message"] ?? ""));
  const failure = ofStatus(Number(code), message, String(headers["grpc-status-details-bin"] ?? ""));
  return new StreamEnd(`${DONE.message}: ${message}`, failure);
}

/** The node's failure, if that is what was thrown. */
export function failureIn(error: unknown): NodeFailure | undefined {
  return error instanceof StreamEnd ? error.failure : undefined;
}

/** An error in one line. */
export function wordsOf(error: unknown): string {
  if (error instanceof AggregateError && error.errors.length > 0) {
    return error.errors.map(wordsOf).join("; ");
  }
  const words = error instanceof Error ? error.message || error.name : String(error);
  // The message of a node that requires TLS, to a client without it.
  return TLS_ONLY.test(words) ? "it speaks TLS only: set tls, too" : words;
}

function ignore(): void {
  // Nobody is there to take it.
}
