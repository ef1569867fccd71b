import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { inspect } from "node:util";

import {
  connect,
  Opener,
  Pepper,
  UnsavedError,
  type Vault,
  type VaultOptions,
} from "../../src/index.js";
import { recordContext, valueOpener } from "../../src/sealing/envelope.js";
import { flightSealParams, open } from "../../src/sealing/seal.js";
import { hex } from "../../src/values.js";
import { entryOf, deriveSecret, textOf } from "../../src/vault.js";
import { bytes, conformance } from "../support/conformance.js";
import { failure, FakeNode, type Answer } from "../support/fake-node.js";
import { FakeVault } from "../support/fake-vault.js";
import { until } from "../support/until.js";

/** Simulates several processes that share a vault on one fake node. */
async function setUpSharedVault(
  work: (store: FakeVault, vault: (options?: Partial<VaultOptions>) => Vault) => Promise<void>,
  timeoutMs?: number,
): Promise<void> {
  const store = new FakeVault();
  const fake = await FakeNode.start(store.answer);
  const client = await connect({ endpoints: [fake.address], timeoutMs });
  const secret = new Uint8Array(32);
  try {
    await work(store, (options) => client.tenant("acme").vault({ secret, ...options }));
  } finally {
    client.close();
    await fake.stop();
  }
}

const unexpectedRefresh = (): Promise<never> => Promise.reject(new Error("nobody needs to"));

interface VaultVector {
  readonly secret: string;
  readonly names: string;
  readonly records: string;
  readonly flights: string;
  readonly tenant: string;
  readonly name: string;
  readonly kind: string;
  readonly key: string;
  readonly lock: string;
  readonly text: string;
  readonly sealed: string;
  readonly failure: { text: string; fence: string; sealed: string };
}

test("the vault's storage format matches the conformance vectors", () => {
  const vector = conformance("vectors/vault.json") as VaultVector;
  const secret = bytes(vector.secret);
  for (const purpose of ["names", "records", "flights"] as const) {
    assert.equal(hex(deriveSecret(secret, purpose)), vector[purpose]);
  }

  const key = new Pepper(bytes(vector.names)).digest(vector.name).expose();
  assert.equal(hex(key), vector.key);
  assert.equal(`${vector.kind}/${hex(key)}`, vector.lock);

  const context = recordContext(vector.tenant, vector.kind, key);
  const opened = valueOpener(context, new Opener(bytes(vector.records)))(bytes(vector.sealed));
  assert.equal(opened?.toString(), vector.text);

  const entry = entryOf(opened);
  assert(typeof entry !== "string");
  assert.deepEqual(entry, {
    accessToken: "a1",
    expiresAt: new Date(1_800_000_000_000),
    refreshToken: "r1",
    fence: 4096n,
    rest: { scope: "repo", token_type: "bearer" },
  });
  assert.equal(textOf(entry), vector.text, "nothing of it is lost");

  const { text, fence, sealed } = vector.failure;
  const sealParams = flightSealParams(
    vector.tenant,
    vector.lock,
    BigInt(fence),
    bytes(vector.flights),
  );
  const published = open(sealParams, bytes(sealed));
  assert.equal(published?.toString(), text);
  assert.equal(entryOf(published), "Error invalid_grant");
});

test("refreshTimeoutMs must be within the range of a timer", async () => {
  await setUpSharedVault((_, vault) => {
    const wrong = { reason: "INVALID_REQUEST", message: /refreshTimeoutMs/u };
    assert.throws(() => vault({ refreshTimeoutMs: Infinity }), wrong);
    return Promise.resolve();
  });
});

test("a hanging refresh times out, and its late response is still saved", async () => {
  await setUpSharedVault(async (store, vault) => {
    let response: ((tokens: { accessToken: string }) => void) | undefined;
    let stop: AbortSignal | undefined;
    const isStopped = (): boolean => stop?.aborted === true;
    const options = { refreshTimeoutMs: 600, failureMs: 2_000 };
    const began = performance.now();
    const waiting = vault(options).get("t", async (_, signal) => {
      stop = signal;
      return await new Promise((resolve) => (response = resolve));
    });
    await assert.rejects(waiting, { reason: "DEADLINE_EXCEEDED" });
    assert(performance.now() - began < 550, "its caller waits no longer than it wanted to");
    assert(store.isLocked && !isStopped(), "the refresh goes on");

    const failed = { reason: "REFRESH_FAILED", message: /TimeoutError/u };
    await assert.rejects(vault().get("t", unexpectedRefresh, { timeoutMs: 5_000 }), failed);
    assert(isStopped() && !store.isLocked);

    response?.({ accessToken: "late" });
    await until("the answer is kept", async () => {
      const token = await vault({ failureMs: 1 })
        .get("t", unexpectedRefresh)
        .catch(() => undefined);
      return token?.expose() === "late";
    });
  }, 300);
});

test("a token's expiry may be a number, a string or missing", async () => {
  await setUpSharedVault(async (_, vault) => {
    const missingExpiries = [new Date(NaN), null] as unknown as Date[];
    for (const [sealParams, expiresAt] of missingExpiries.entries()) {
      const put = `put ${String(sealParams)}`;
      const received = `got ${String(sealParams)}`;
      const stored = vault();
      await stored.put(put, { accessToken: "a", expiresAt });
      await stored.get(received, () => Promise.resolve({ accessToken: "a", expiresAt }));
      for (const each of [stored, vault()]) {
        for (const name of [put, received]) {
          const token = await each.get(name, unexpectedRefresh);
          assert.deepEqual([token.expose(), token.expiresAt], ["a", undefined]);
        }
      }
    }

    const expiresAt = new Date(Date.now() + 3_600_000);
    expiresAt.setMilliseconds(0);
    const forms = [expiresAt.getTime(), expiresAt.getTime() / 1_000, expiresAt.toISOString()];
    for (const named of forms as unknown as Date[]) {
      const name = String(named);
      await vault().get(name, () => Promise.resolve({ accessToken: "a", expiresAt: named }));
      assert.deepEqual((await vault().get(name, unexpectedRefresh)).expiresAt, expiresAt);
    }

    const refreshToken = null as unknown as string;
    await vault().put("t", { accessToken: "a", refreshToken, expiresAt: new Date(0) });
    await vault().get("t", (current) => {
      assert.equal(current?.refreshToken, undefined);
      return Promise.resolve({ accessToken: "b" });
    });
  });
});

test("the vault caches a token without an expiry for a minute, and then rereads it", async (t) => {
  await setUpSharedVault(async (store, vault) => {
    const one = vault();
    const two = vault();
    await one.put("t", { accessToken: "alice's" });
    const read = async (): Promise<string> => (await two.get("t", unexpectedRefresh)).expose();
    assert.equal(await read(), "alice's");

    await one.put("t", { accessToken: "bob's" });
    assert.equal(await read(), "alice's");
    const wall = Date.now.bind(Date);
    const { mock } = t.mock.method(Date, "now", () => wall() + 61_000);
    assert.equal(await read(), "bob's");

    // The cached token stays usable during an outage.
    store.isSilent = true;
    mock.mockImplementation(() => wall() + 122_000);
    assert.equal(await read(), "bob's");
  });
});

const NO_LEADER = failure({ code: 14, reason: "NOT_PROPOSED", notExecuted: true });
const INTERNAL_FAILURE = failure({ code: 13, reason: "INTERNAL" });

/**
 * Returns a refresh callback that succeeds only once. A second call would mean that the vault reused a spent refresh
 * token.
 */
function singleUseRefresh(): () => Promise<{ accessToken: string; refreshToken: string }> {
  let refreshCount = 0;
  return () =>
    refreshCount++ === 0
      ? Promise.resolve({ accessToken: "a1", refreshToken: "the only one" })
      : Promise.reject(new Error("it was spent"));
}

async function expectUnsavedError(call: Promise<unknown>): Promise<UnsavedError> {
  const error: unknown = await call.catch((error: unknown) => error);
  assert(error instanceof UnsavedError, inspect(error));
  assert.equal(error.unsaved.expose().refreshToken, "the only one");
  const printed = inspect(error, { showHidden: true, depth: 9 }) + JSON.stringify(error);
  assert(!printed.includes("only one"), printed);
  return error;
}

test("a new refresh token is saved after a failover that outlasts the caller's timeout", async () => {
  await setUpSharedVault(async (store, vault) => {
    const began = performance.now();
    store.beforePut = (): Answer | undefined =>
      performance.now() - began < 800 ? NO_LEADER : undefined;
    const stored = vault();
    const error = await expectUnsavedError(stored.get("t", singleUseRefresh()));
    assert.equal(error.reason, "DEADLINE_EXCEEDED");
    const token = await vault().get("t", unexpectedRefresh, { timeoutMs: 5_000 });
    assert.equal(token.expose(), "a1");
  }, 300);
});

test("unsaved tokens are saved before the next refresh", async () => {
  await setUpSharedVault(async (store, vault) => {
    store.beforePut = (): Answer => INTERNAL_FAILURE;
    const stored = vault({ failureMs: 1 });
    const refresh = singleUseRefresh();
    assert.equal((await expectUnsavedError(stored.get("t", refresh))).reason, "REFRESH_FAILED");
    await setTimeout(10);
    await expectUnsavedError(stored.get("t", refresh));
    await setTimeout(10);
    store.beforePut = undefined;
    assert.equal((await stored.get("t", refresh)).expose(), "a1");
    assert.equal((await vault().get("t", unexpectedRefresh)).expose(), "a1");
  });
});

test("the timeout of Vault.put covers both acquiring the lock and writing the entry", async (t) => {
  await setUpSharedVault(async (store, vault) => {
    store.beforePut = (): Answer => "silence";
    const began = performance.now();
    const putting = vault().put("t", { accessToken: "a" }, { timeoutMs: 120_000 });
    // Advance the client's clock, so that acquiring the lock leaves only one second of the timeout.
    const wall = Date.now.bind(Date);
    t.mock.method(Date, "now", () => wall() + (store.isLocked ? 119_000 : 0));
    await assert.rejects(putting, { retriable: true });
    assert(performance.now() - began < 25_000);
  });
});
