/**
 * One HTTP/2 connection to one node, and gRPC streams on it.
 *
 * The connection doesn't keep the process running; callers have timers that do. It is probed regularly. If a probe
 * isn't answered, the connection and all its streams end.
 */

import * as http2 from "node:http2";
import * as net from "node:net";
import * as tls from "node:tls";

import { now, patiently } from "../clock.js";
import { authorization, isNear, secureContext } from "../credentials.js";
import type { Settings } from "../settings.js";
import { codeOf, ofStatus, type NodeFailure } from "./failure.js";
import { FrameReader, framed } from "./frames.js";

/** What a node may send before it has to wait: more than its largest message. */
const WINDOW_BYTES = 4 * 1024 * 1024;
/** A timer may be early by a little. */
const TIMER_PART = 0.95;

/** HTTP/2's error 12, as streams and connections have it. */
const TLS_ONLY = /closed with error code (NGHTTP2_INADEQUATE_SECURITY|12)$/u;

/** How a stream ended. */
export type StreamEnd =
  /** Properly. */
  | { readonly how: "done" }
  /** With the node's own words. */
  | { readonly how: "failed"; readonly failure: NodeFailure }
  /** The connection broke, or something on the way did. */
  | { readonly how: "broken"; readonly why: string };

/** Who listens to a stream. */
export interface Listener {
  /** The node has accepted it. */
  accepted?(): void;
  /** One whole message. Keep no part of it: copy. */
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
  /** Why it is of no more use, once so. */
  #why: string | undefined;
  #receivedAt = now();

  private constructor(
    origin: string,
    session: http2.ClientHttp2Session,
    settings: Settings,
    shown: string | undefined,
  ) {
    this.origin = origin;
    this.#session = session;
    this.#authorization = shown;
    session.on("error", (error) => (this.#why ??= wordsOf(error)));
    session.on("goaway", () => (this.#why ??= "the node is closing the connection"));
    session.on("close", () => (this.#why ??= "the connection was closed"));
    this.#probe(settings.keepAliveMs);
  }

  /** Connects. @throws Error with the reason, if the node doesn't answer in time. */
  static async open(origin: string, settings: Settings): Promise<Connection> {
    const shown = authorization(settings);
    if (shown !== undefined && settings.tls === undefined && !isNear(origin)) {
      throw new Error("the API key would be sent unencrypted: set tls, too");
    }
    const secure = settings.tls && secureContext(settings.tls);
    return await new Promise((resolve, reject) => {
      const session = http2.connect(origin, {
        settings: { enablePush: false, initialWindowSize: WINDOW_BYTES },
        // In MB. While more than this waits to be sent, Node.js drops the status that refuses it.
        maxSessionMemory: 4_096,
        createConnection: (url) => dial(url, secure, settings.tls?.serverName),
      });
      const fail = (why: string): void => {
        stop();
        session.destroy();
        reject(new Error(why));
      };
      const stop = patiently(settings.connectTimeoutMs, () => {
        fail(`no answer within ${String(settings.connectTimeoutMs)} ms`);
      });
      const failed = (error: Error): void => {
        fail(wordsOf(error));
      };
      const closed = (): void => {
        fail("the connection was closed");
      };
      session.once("error", failed);
      session.once("close", closed);
      // Only an HTTP/2 server sends its settings.
      session.once("remoteSettings", () => {
        stop();
        session.off("close", closed);
        session.setLocalWindowSize(WINDOW_BYTES);
        session.unref();
        const connection = new Connection(origin, session, settings, shown);
        session.off("error", failed);
        resolve(connection);
      });
    });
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
      const why = this.#why ?? wordsOf(error);
      queueMicrotask(() => {
        end({ how: "broken", why });
      });
      return { send: ignore, finish: ignore, cancel: () => (listens = false) };
    }
    request.on("response", (answer) => {
      this.#receivedAt = now();
      status = statusOf(answer);
      if (answer[":status"] !== 200) {
        end({ how: "broken", why: `HTTP status ${String(answer[":status"])}` });
        request.close(http2.constants.NGHTTP2_CANCEL);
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
        end({ how: "broken", why: wordsOf(error) });
        request.close(http2.constants.NGHTTP2_CANCEL);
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
      const why = broken ?? this.#why ?? "the stream ended without a status";
      end(status ?? { how: "broken", why });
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
   * One question and one answer.
   *
   * @returns the answer's bytes, or how the stream ended without one.
   */
  async unary(
    path: string,
    question: Uint8Array,
    timeoutMs: number,
    signal?: AbortSignal,
  ): Promise<Buffer | StreamEnd> {
    return await new Promise((resolve) => {
      let answer: Buffer | undefined;
      const settle = (came: Buffer | StreamEnd): void => {
        clearTimeout(timer);
        signal?.removeEventListener("abort", stop);
        resolve(came);
      };
      const stop = (): void => {
        stream.cancel();
        settle({ how: "failed", failure: ofStatus("DEADLINE_EXCEEDED", "no answer in time") });
      };
      const listener: Listener = {
        message: (bytes) => (answer = Buffer.from(bytes)),
        end: (end) => {
          const empty: StreamEnd = { how: "broken", why: "the node answered nothing" };
          settle(end.how === "done" ? (answer ?? empty) : end);
        },
      };
      const stream = this.stream(path, listener, timeoutMs);
      const timer = setTimeout(stop, timeoutMs);
      signal?.addEventListener("abort", stop, { once: true });
      stream.send(framed(question));
      stream.finish();
    });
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

function dial(
  url: URL,
  secureContext: tls.SecureContext | undefined,
  serverName: string | undefined,
): net.Socket {
  const host = url.hostname.replace(/^\[|\]$/gu, "");
  const port = Number(url.port || (secureContext === undefined ? 80 : 443));
  if (secureContext === undefined) {
    return net.connect({ host, port, noDelay: true });
  }
  const name = serverName ?? host;
  const socket = tls.connect({
    host,
    port,
    secureContext,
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
    return { how: "done" };
  }
  const words = headers["grpc-message"];
  const message = typeof words === "string" ? decoded(words) : "";
  const details = headers["grpc-status-details-bin"];
  const failure = ofStatus(
    codeOf(Number(code)),
    message,
    typeof details === "string" ? details : undefined,
  );
  return { how: "failed", failure };
}

function decoded(words: string): string {
  try {
    return decodeURIComponent(words);
  } catch {
    return words;
  }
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
