import assert from "node:assert/strict";
import { test } from "node:test";

import { Client, JetonError, type ConnectOptions } from "../../src/index.js";
import { resolveSettings, origin } from "../../src/settings.js";

test("addresses are normalized", () => {
  assert.equal(origin("Node-1:07401", false).origin, "http://node-1:7401");
  assert.equal(origin("http://node-1:7401/", false).origin, "http://node-1:7401");
  assert.equal(origin("[::1]:7401", false).origin, "http://[::1]:7401");
  assert.equal(origin("https://node-1:7401", true).origin, "https://node-1:7401");
  assert.match(origin("::1:7401", false).problem ?? "", /brackets/u);
  for (const wrong of ["", "node-1", "node-1:0", "node-1:70000", "a b:1", "a:1/x", "u@a:1"]) {
    assert.equal(origin(wrong, false).origin, "", wrong);
  }
  assert.match(origin("https://a:1", false).problem ?? "", /without tls/u);
  assert.match(origin("http://a:1", true).problem ?? "", /with tls/u);
});

function invalidFields(options: ConnectOptions): string[] {
  try {
    new Client(options);
  } catch (error) {
    assert(error instanceof JetonError && error.reason === "INVALID_REQUEST");
    return error.violations.map(({ field }) => field);
  }
  return [];
}

test("one error lists all invalid options", () => {
  assert.deepEqual(invalidFields({ endpoints: ["a:1"] }), []);
  assert.deepEqual(invalidFields({ endpoints: [] }), ["endpoints"]);
  assert.deepEqual(invalidFields({} as ConnectOptions), ["endpoints"]);
  assert.deepEqual(invalidFields({ endpoints: "a:1, b:2" }), []);
  assert.deepEqual(invalidFields({ endpoints: "a:1,b" }), ["endpoints[1]"]);
  assert.deepEqual(invalidFields({ endpoints: ["a:1", "a"], timeoutMs: 0, keepAliveMs: NaN }), [
    "endpoints[1]",
    "timeoutMs",
    "keepAliveMs",
  ]);
  assert.deepEqual(invalidFields({ endpoints: ["a:1"], apiKey: "key" }), ["apiKey"]);
  assert.deepEqual(invalidFields({ endpoints: ["127.0.0.1:1", "[::1]:1"], apiKey: "key" }), []);
  assert.deepEqual(invalidFields({ endpoints: ["https://a:1"], apiKey: "Bearer key\n" }), []);
  assert.deepEqual(invalidFields({ endpoints: ["a:1"], apiKeyFile: "/nowhere" }), [
    "apiKeyFile",
    "apiKeyFile",
  ]);
  assert.deepEqual(invalidFields({ endpoints: ["a:1"], tls: { cert: "c" } }), ["tls"]);
  assert.deepEqual(invalidFields({ endpoints: ["a:1"], tls: { ca: "ca.pem" } }), ["tls"]);
  assert.deepEqual(invalidFields({ endpoints: ["a:1"], tls: { ca: "c", caFile: "/nowhere" } }), [
    "tls.caFile",
    "tls",
  ]);
  assert.deepEqual(invalidFields({ endpoints: ["a:1"], apiKey: "key", tls: {} }), []);
  assert.deepEqual(invalidFields({ endpoints: ["a:1"], apiKey: "a\r\nb: c", tls: {} }), ["apiKey"]);
});

test("options accept strings from environment variables", () => {
  for (const host of ["10.0.0.300", "<host>", "[fe80::1%1]"]) {
    assert.deepEqual(invalidFields({ endpoints: ["a:1", `${host}:7401`] }), ["endpoints[1]"], host);
  }

  const unset = undefined as unknown as string;
  assert.deepEqual(invalidFields({ endpoints: ["a:1", unset] }), ["endpoints[1]"]);
  assert.deepEqual(invalidFields({ endpoints: ["a:1"], apiKeyFile: "" }), [
    "apiKeyFile",
    "apiKeyFile",
  ]);
  assert.deepEqual(resolveSettings({ endpoints: " https://a:1" }).tls, {});

  const given = { tls: false, attemptTimeoutMs: "2000" } as unknown as Partial<ConnectOptions>;
  const { endpoints, tls, attemptTimeoutMs } = resolveSettings({ endpoints: "a:1", ...given });
  assert.deepEqual([endpoints, tls, attemptTimeoutMs], [["http://a:1"], undefined, 2_000]);
});
