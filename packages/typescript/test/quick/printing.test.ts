import assert from "node:assert/strict";
import { test } from "node:test";
import { format, inspect } from "node:util";

import { digest, OpaqueToken, Opener, Pepper, RefreshToken } from "../../src/index.js";
import { UnsavedTokens, VaultToken } from "../../src/vault.js";
import { conformance } from "../support/conformance.js";

test("tokens and secrets are redacted when printed", () => {
  const { native } = conformance("vectors/tokens.json") as { native: [{ text: string }] };
  const text = native[0].text;
  const secret = "a secret that nobody may see";
  const presented = {
    RefreshToken: RefreshToken.parse(text),
    OpaqueToken: OpaqueToken.parse(secret),
    Digest: digest(secret),
    Opener: new Opener(secret),
    Pepper: new Pepper(Buffer.from(secret)),
    VaultToken: new VaultToken(secret, undefined),
    UnsavedTokens: new UnsavedTokens({ accessToken: secret }),
  };

  for (const [name, value] of Object.entries(presented)) {
    const hidden = `${name}(…)`;
    assert.equal(String(value), hidden);
    assert.equal(inspect(value, { showHidden: true, depth: 9 }), hidden);
    assert.equal(JSON.stringify(value), JSON.stringify(hidden));
    assert.equal(format("%s %o %j", value, value, value).includes(hidden), true);
    assert.deepEqual(Object.keys(value), name === "VaultToken" ? ["expiresAt"] : []);
  }

  const all = inspect(presented, { showHidden: true, depth: 9 }) + JSON.stringify(presented);
  assert(!all.includes("nobody") && !all.includes(text.slice(4, 12)), all);
});
