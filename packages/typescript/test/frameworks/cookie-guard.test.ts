/** Tests that the check of a cookie changes nothing else in a response, over HTTP/1.1 and HTTP/2. */

import assert from "node:assert/strict";
import { once } from "node:events";
import * as http from "node:http";
import * as http2 from "node:http2";
import { connect, type AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { guardCookie } from "../../src/express-session/cookie-guard.js";

const CHUNKS = Array.from({ length: 40 }, () => "é".repeat(5_000));
const BODIES = { empty: "", whole: "é", sized: "é", hints: "é", stream: CHUNKS.join("") };

function handle(request: { url?: string | undefined }, target: unknown): void {
  const response = target as http.ServerResponse;
  const [, kind, state] = request.url?.split("/") ?? [];
  if (state !== "unchecked") {
    guardCookie(response, "s:id", () => setImmediate(state === "active"));
  }
  response.setHeader("set-cookie", ["other=1", "sid=s%3Aid"]);
  if (kind === "hints") {
    response.writeEarlyHints({ link: "</a.css>; rel=preload" });
  }

  if (kind === "empty") {
    response.writeHead(204).end();
  } else if (kind === "sized") {
    response.writeHead(200, { "content-length": 2 }).write(Buffer.from("é"));
    response.end();
  } else if (kind === "stream") {
    response.flushHeaders();
    Readable.from(CHUNKS).pipe(response);
  } else {
    response.end("é");
  }
  assert(response.headersSent);
}

for (const isHttp2 of [false, true]) {
  test(`HTTP/${isHttp2 ? "2" : "1.1"}: a cookie that fails its check is removed, and the rest of the response is unchanged`, async (t) => {
    const server = isHttp2 ? http2.createServer(handle) : http.createServer(handle);
    await once(server.listen(0, "127.0.0.1"), "listening");
    const url = `http://127.0.0.1:${String((server.address() as AddressInfo).port)}`;
    const client = isHttp2 ? http2.connect(url) : undefined;
    const agent = new http.Agent({ keepAlive: true, maxSockets: 1 });
    let connections = 0;
    server.on("connection", () => connections++);
    t.after(() => {
      agent.destroy();
      client?.destroy();
      server.close();
    });

    const get = async (path: string): Promise<unknown[]> => {
      if (client === undefined) {
        const request = http.get(url + path, { agent });
        const [response] = (await once(request, "response")) as [http.IncomingMessage];
        return [response.headers["set-cookie"], await text(response)];
      }
      const stream = client.request({ ":path": path });
      const [headers] = (await once(stream, "response")) as [http2.IncomingHttpHeaders];
      return [headers["set-cookie"], await text(stream)];
    };
    for (const [kind, body] of Object.entries(BODIES)) {
      assert.deepEqual(await get(`/${kind}/active`), [["other=1", "sid=s%3Aid"], body], kind);
      assert.deepEqual(await get(`/${kind}/ended`), [["other=1"], body], kind);
      assert.deepEqual(await get(`/${kind}/unchecked`), [["other=1", "sid=s%3Aid"], body], kind);
    }
    assert.equal(connections, 1);
  });
}

test("the cookies of pipelined responses are checked separately", async (t) => {
  const server = http.createServer(handle);
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  const socket = connect((server.address() as AddressInfo).port, "127.0.0.1");
  const heads = ["ended", "active", "ended"].map(
    (state) => `GET /whole/${state} HTTP/1.1\r\nHost: localhost\r\n`,
  );
  socket.write(`${heads.join("\r\n")}Connection: close\r\n\r\n`);
  assert.equal((await text(socket)).match(/other|sid/gu)?.join(), "other,other,sid,other");
});
