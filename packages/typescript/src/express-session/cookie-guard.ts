/**
 * Delays a response of Express until the store has confirmed the session in its cookie.
 *
 * express-session writes its headers without waiting for the store, and has no hook that may wait.
 * Delaying `end` or `write` would change `headersSent` for the application. So this module holds
 * the finished bytes instead, at the method through which Node.js passes them to the socket.
 */

import type { ServerResponse } from "node:http";

type Chunk = [data: string | Uint8Array, ...rest: unknown[]];

/** A response with the internals of Node.js, which other runtimes may lack. */
interface NodeResponse extends ServerResponse {
  _header?: string | null;
  _headerSent?: boolean;
  _send?: (...chunk: Chunk) => boolean;
}

/**
 * Calls `confirm` if the response sets the cookie of session `id`, and removes that cookie if the
 * result is `false`. `confirm` must not reject.
 */
export function guardCookie(request: object, id: string, confirm: () => Promise<boolean>): void {
  const response = Reflect.get(request, "res") as NodeResponse | undefined;
  if (response?._send === undefined || response._headerSent) {
    return;
  }

  const send = response._send.bind(response);
  const valuePrefix = `=${encodeURIComponent(`s:${id}.`)}`;
  const isCookie = (line: string): boolean =>
    /^set-cookie:/iu.test(line) && line.includes(valuePrefix);
  const headerLines = (): string[] => response._header?.split("\r\n") ?? [];
  const heldChunks: Chunk[] = [];
  let heldLength = 0;
  let isReleased = false;

  const release = (isConfirmed: boolean): void => {
    const lines = headerLines().filter((line) => isConfirmed || !isCookie(line));
    response._header = lines.join("\r\n");
    isReleased = true;
    // A corked socket counts all chunks together, and so emits the `drain` that a writer awaits.
    const { socket } = response;
    socket?.cork();
    for (const chunk of heldChunks.splice(0)) {
      send(...chunk);
    }
    socket?.uncork();
  };

  response._send = (...chunk) => {
    if (!isReleased && heldChunks.length === 0) {
      if (headerLines().some(isCookie)) {
        confirm()
          .then(release)
          .catch((error: unknown) => response.destroy(error as Error));
      } else {
        isReleased = true;
      }
    }
    if (isReleased) {
      return send(...chunk);
    }

    heldChunks.push(chunk);
    heldLength += chunk[0].length;
    return heldLength < response.writableHighWaterMark;
  };
}
