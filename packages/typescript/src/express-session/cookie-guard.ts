/**
 * Delays a response until the store has confirmed the session in its cookie.
 *
 * express-session writes its headers without waiting for the store, and has no hook that may wait.
 * It also captures the response's `write` and `end` before the store sees the request. So this
 * module delays the stream below the response, which then behaves like a slow network.
 *
 * It wraps only documented methods: `respond` of an HTTP/2 stream, and `_write`, `_writev` and
 * `_final`, by which a `Writable` is implemented. Node.js keeps doing the buffering and backpressure.
 */

import type { OutgoingHttpHeaders, ServerResponse } from "node:http";
import type { ServerHttp2Stream } from "node:http2";
import { unescape } from "node:querystring";
import { Writable } from "node:stream";

/** Returns whether a cookie may be sent. It must not reject. */
type CookieCheck = () => Promise<boolean>;
/** The checks of one response. Each key is a substring that identifies the cookie to check. */
type CookieChecks = Map<string, CookieCheck>;

interface PendingWrite {
  chunk: unknown;
  readonly encoding: BufferEncoding;
}

const checksByResponse = new WeakMap<object, CookieChecks>();

/**
 * Calls `check` if the response sets a cookie that contains `value`, and removes that cookie if the
 * result is `false`. Replaces an earlier check of the same value.
 */
export function guardCookie(target: unknown, value: string, check: CookieCheck): void {
  const response = target as (ServerResponse & { stream?: Partial<ServerHttp2Stream> }) | undefined;
  if (typeof response?.once !== "function") {
    return;
  }
  const known = checksByResponse.get(response);
  if (known !== undefined) {
    known.set(value, check);
    return;
  }

  const checks = new Map([[value, check]]);
  checksByResponse.set(response, checks);
  if (response.stream?.respond !== undefined) {
    guardHttp2(response.stream as ServerHttp2Stream, checks);
  } else if (response.socket) {
    guardHttp1(response, checks);
  } else {
    // A pipelined response gets the socket when the previous response has finished.
    response.once("socket", () => {
      guardHttp1(response, checks);
    });
  }
}

function guardHttp1(response: ServerResponse, checks: CookieChecks): void {
  const { socket } = response;
  if (!(socket instanceof Writable) || !socket._writev) {
    return;
  }

  // eslint-disable-next-line @typescript-eslint/unbound-method -- Both are called on the socket.
  const { _write, _writev } = socket;
  const restore = (): void => void Object.assign(socket, { _write, _writev });
  response.prependOnceListener("finish", restore);

  const inspect = (writes: readonly PendingWrite[], proceed: () => void): void => {
    // Skip informational (1xx) responses, such as early hints, which precede the final headers.
    const first = writes.find(({ chunk }) => !String(chunk).startsWith("HTTP/1.1 1"));
    if (first !== undefined) {
      restore();
    }
    const text = typeof first?.chunk === "string" ? first.chunk : "";
    const headLength = text.startsWith("HTTP/1.1 ") ? text.indexOf("\r\n\r\n") : 0;
    const lines = text.slice(0, headLength).split("\r\n");
    const cookies = lines.filter((line) => /^set-cookie:/iu.test(line));
    const checking = findRefused(cookies, checks);
    if (first === undefined || checking === undefined) {
      proceed();
      return;
    }

    checking
      .then((refused) => {
        const head = lines.filter((line) => !refused.includes(line)).join("\r\n");
        first.chunk = head + text.slice(headLength);
        proceed();
      })
      .catch((error: unknown) => socket.destroy(error as Error));
  };

  socket._write = (chunk: unknown, encoding, callback) => {
    const write = { chunk, encoding };
    inspect([write], () => {
      _write.call(socket, write.chunk, encoding, callback);
    });
  };
  socket._writev = (writes, callback) => {
    inspect(writes, () => {
      _writev.call(socket, writes, callback);
    });
  };
}

function guardHttp2(stream: ServerHttp2Stream, checks: CookieChecks): void {
  const respond = stream.respond.bind(stream);
  stream.respond = (original?: OutgoingHttpHeaders, options?) => {
    const headers = { ...original };
    const cookies = [headers["set-cookie"] ?? []].flat();
    const checking = findRefused(cookies, checks);
    if (checking === undefined) {
      respond(original, options);
      return;
    }

    Object.defineProperty(stream, "headersSent", { value: true, configurable: true });
    const responded = checking.then((refused) => {
      Reflect.deleteProperty(stream, "headersSent");
      headers["set-cookie"] = cookies.filter((cookie) => !refused.includes(cookie));
      if (!stream.destroyed && !stream.closed) {
        respond(headers, options);
      }
    });
    delayWrites(stream, responded);
  };
}

/** Makes a stream's output wait for `ready`. Destroys the stream if `ready` rejects. */
function delayWrites(stream: Writable, ready: Promise<void>): void {
  const fail = (error: unknown): void => void stream.destroy(error as Error);
  ready.catch(fail);
  for (const name of ["_write", "_writev", "_final"]) {
    const method = Reflect.get(stream, name) as (...call: unknown[]) => unknown;
    Reflect.set(stream, name, (...call: unknown[]) => {
      ready.then(() => method.apply(stream, call)).catch(fail);
    });
  }
}

/** Returns the cookies that fail their check, or `undefined` if no cookie has a check. */
function findRefused(cookies: string[], checks: CookieChecks): Promise<string[]> | undefined {
  const results = [...checks].flatMap(([value, check]) =>
    cookies
      .filter((cookie) => unescape(cookie).includes(value))
      .map(async (cookie) => ((await check()) ? [] : [cookie])),
  );
  return results.length === 0 ? undefined : Promise.all(results).then((all) => all.flat());
}
