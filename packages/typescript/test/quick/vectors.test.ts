import assert from "node:assert/strict";
import { test } from "node:test";

import { hchacha } from "@noble/ciphers/chacha.js";

import {
  digest,
  OpaqueToken,
  Opener,
  Pepper,
  RefreshToken,
  type Binding,
} from "../../src/index.js";
import { PipelineRequest } from "../../src/generated/jeton/v1/pipeline.js";
import { ConsumeRequest } from "../../src/generated/jeton/v1/record.js";
import { CreateFamilyRequest, RotateRequest } from "../../src/generated/jeton/v1/token.js";
import { issue } from "../../src/operations/issuing.js";
import { consume } from "../../src/operations/records.js";
import { refresh, refreshOpaque } from "../../src/operations/rotation.js";
import { consistency } from "../../src/operations/step.js";
import { recordContext, sealValue, valueOpener } from "../../src/sealing/envelope.js";
import {
  flightSealParams,
  nativeSealParams,
  opaqueSealParams,
  open,
  seal,
  type SealParams,
} from "../../src/sealing/seal.js";
import { derive } from "../../src/sealing/bytes.js";
import { decrypt, encrypt } from "../../src/sealing/xchacha20.js";
import { tenantTag } from "../../src/tokens/refresh-token.js";
import { encodeFrame } from "../../src/transport/frames.js";
import { familyBytes, hex } from "../../src/values.js";
import { bytes, conformance } from "../support/conformance.js";

interface Digests {
  digest: { text: string; digest: string }[];
  peppered: { pepper: string; text: string; digest: string }[];
  tenant_tag: { tenant: string; tag: string }[];
}

interface Tokens {
  native: {
    text: string;
    tenant: string;
    kid: number;
    family_id: string;
    generation: string;
    secret: string;
    secret_digest: string;
    mac: string;
  }[];
  malformed: { wrong: string; what: string; text: string }[];
  opaque: { text: string; digest: string }[];
  not_opaque: { wrong: string; text: string }[];
}

interface SealVector {
  name: string;
  context: string;
  key: string;
  aad: string;
  nonce: string;
  seal: string;
}

interface Sealed<Vector> {
  vectors: Vector[];
  must_not_open: { why: string; seal: string }[];
}

interface Seals {
  hchacha20: { key: string; nonce: string; subkey: string }[];
  xchacha20poly1305: { key: string; nonce: string; aad: string; plain: string; sealed: string }[];
  native: Sealed<
    SealVector & {
      tenant: string;
      client: string;
      family_id: string;
      generation: string;
      presented_secret: string;
      successor_secret: string;
    }
  >;
  opaque: Sealed<
    SealVector & { tenant: string; client: string; presented: string; successor: string }
  >;
  flight: Sealed<
    SealVector & { tenant: string; lock: string; fence: string; secret: string; result: string }
  >;
  record: {
    vectors: {
      name: string;
      tenant: string;
      kind: string;
      key: string;
      openers: { text?: string; pepper?: string; bytes?: string }[];
      value: string;
      random: string;
      context: string;
      sealed: string;
    }[];
    must_not_open: { why: string; sealed: string }[];
  };
}

const digests = conformance("vectors/digests.json") as Digests;
const tokens = conformance("vectors/tokens.json") as Tokens;
const seals = conformance("vectors/seals.json") as Seals;

test("key digests and tenant tags match the conformance vectors", () => {
  for (const { text, digest: expected } of digests.digest) {
    assert.equal(hex(digest(text).expose()), expected);
  }
  for (const { pepper, text, digest: expected } of digests.peppered) {
    assert.equal(hex(new Pepper(bytes(pepper)).digest(text).expose()), expected);
  }
  for (const { tenant, tag } of digests.tenant_tag) {
    assert.equal(hex(tenantTag(tenant)), tag);
  }
});

test("native tokens are parsed and serialized", () => {
  for (const vector of tokens.native) {
    const { text, tenant, kid } = vector;
    const token = RefreshToken.parse(text);
    assert(token instanceof RefreshToken);
    assert.equal(token.familyId, vector.family_id);
    assert.equal(token.generation, BigInt(vector.generation));
    assert.equal(hex(token.secret), vector.secret);

    const { kid: presented, secretDigest, mac } = token.presented();
    assert.deepEqual(
      [presented, hex(secretDigest), hex(mac)],
      [kid, vector.secret_digest, vector.mac],
    );

    const created = RefreshToken.of({
      tenant,
      kid,
      family: bytes(vector.family_id),
      generation: BigInt(vector.generation),
      secret: bytes(vector.secret),
      mac: bytes(vector.mac),
    });
    assert.equal(created.expose(), text);
    assert(created.equals(token));
  }
});

test("parsing a malformed token returns the reason that the conformance vectors specify", () => {
  for (const { wrong, what, text } of tokens.malformed) {
    assert.equal(RefreshToken.parse(text), wrong, what);
  }

  for (const { text, digest: expected } of tokens.opaque) {
    const token = OpaqueToken.parse(text);
    assert(token instanceof OpaqueToken);
    assert.equal(hex(token.digest()), expected);
  }

  for (const { wrong, text } of tokens.not_opaque) {
    assert.equal(OpaqueToken.parse(text), wrong);
  }
});

test("XChaCha20-Poly1305 matches the draft's test vector", () => {
  const message = (given: Uint8Array): Uint32Array =>
    new Uint32Array(Uint8Array.from(given).buffer);
  for (const { key, nonce, subkey } of seals.hchacha20) {
    const created = new Uint32Array(8);
    hchacha(
      message(Buffer.from("expand 32-byte k")),
      message(bytes(key)),
      message(bytes(nonce)),
      created,
    );
    assert.equal(hex(new Uint8Array(created.buffer)), subkey);
  }

  for (const vector of seals.xchacha20poly1305) {
    const key = bytes(vector.key);
    const nonce = bytes(vector.nonce);
    const aad = bytes(vector.aad);
    const sealed = vector.nonce + vector.sealed;
    assert.equal(hex(encrypt(key, nonce, aad, bytes(vector.plain))), sealed);
    assert.equal(hex(decrypt(key, aad, bytes(sealed)) ?? bytes("")), vector.plain);
    assert.equal(decrypt(key, aad, bytes(`${vector.nonce}00`)), undefined);
  }
});

function assertSealVectors<V extends SealVector>(
  { vectors, must_not_open }: Sealed<V>,
  sealParams: (vector: V) => SealParams,
  content: (vector: V) => Buffer,
): void {
  const [first] = vectors;
  assert(first !== undefined);
  for (const vector of vectors) {
    const params = sealParams(vector);
    assert.equal(hex(params.context), vector.context, vector.name);
    assert.equal(hex(params.aad), vector.aad, vector.name);
    assert.equal(
      hex(derive(params.secret, params.context, params.purpose)),
      vector.key,
      vector.name,
    );
    assert.equal(hex(seal(params, content(vector), bytes(vector.nonce))), vector.seal, vector.name);
    assert.deepEqual(open(params, bytes(vector.seal)), content(vector), vector.name);
  }

  for (const { why, seal } of must_not_open) {
    assert.equal(open(sealParams(first), bytes(seal)), undefined, why);
  }
}

test("encrypted successors of native tokens match the conformance vectors", () => {
  assertSealVectors(
    seals.native,
    ({ tenant, family_id, generation, client, presented_secret }) => {
      const family = bytes(family_id);
      const secret = bytes(presented_secret);
      return nativeSealParams(tenant, family, BigInt(generation), client, secret);
    },
    ({ successor_secret }) => bytes(successor_secret),
  );
});

test("encrypted successors of opaque tokens match the conformance vectors", () => {
  assertSealVectors(
    seals.opaque,
    ({ tenant, client, presented }) => {
      const token = OpaqueToken.parse(presented);
      assert(token instanceof OpaqueToken);
      return opaqueSealParams(tenant, token.digest(), client, presented);
    },
    ({ successor }) => Buffer.from(successor),
  );
});

test("encrypted results of singleFlight match the conformance vectors", () => {
  assertSealVectors(
    seals.flight,
    ({ tenant, lock, fence, secret }) =>
      flightSealParams(tenant, lock, BigInt(fence), bytes(secret)),
    ({ result }) => bytes(result),
  );
});

test("encrypted record values match the conformance vectors", () => {
  const { vectors, must_not_open } = seals.record;
  const opener = ({ text = "", pepper, bytes: raw }: (typeof vectors)[0]["openers"][0]): Opener => {
    if (pepper !== undefined) {
      return new Pepper(bytes(pepper)).opener(text);
    }
    return new Opener(raw === undefined ? text : bytes(raw));
  };

  for (const vector of vectors) {
    const context = recordContext(vector.tenant, vector.kind, bytes(vector.key));
    assert.equal(hex(context), vector.context);
    let random = bytes(vector.random);
    const draw = (count: number): Buffer => {
      const drawn = random.subarray(0, count);
      random = random.subarray(count);
      return drawn;
    };

    const openers = vector.openers.map(opener);
    const sealed = sealValue(context, bytes(vector.value), openers, draw);
    assert.equal(hex(sealed), vector.sealed, vector.name);
    assert.equal(random.length, 0, "all randomness is used");

    for (const opener of openers) {
      assert.equal(hex(valueOpener(context, opener)(sealed) ?? bytes("")), vector.value);
    }

    assert.equal(valueOpener(context, new Opener("another"))(sealed), undefined);
  }

  const [first] = vectors;
  assert(first?.openers[0] !== undefined);
  const context = recordContext(first.tenant, first.kind, bytes(first.key));
  for (const { why, sealed } of must_not_open) {
    assert.equal(valueOpener(context, opener(first.openers[0]))(bytes(sealed)), undefined, why);
  }
});

interface Call {
  tenant: string;
  request_id: string;
  age_ms: number;
  token: string;
  client: string;
  successor: string;
  successor_secret: string;
  nonce: string;
  adopt?: boolean;
  binding?: Binding;
  origin?: { device: string; ip: string };
  family_id: string;
  secret: string;
  subject: string;
  device?: string;
  ip?: string;
  attributes?: Record<string, string>;
  payload?: string;
  lifetime_ms?: number;
  idle_ms?: number;
  grace_ms?: number;
  authenticated_at?: string;
  session?: string;
  cap?: { max: number };
  kind: string;
  key_text: string;
  preconditions: Record<string, string>;
  revoke_on_replay: boolean;
}

interface Requests {
  cases: { name: string; operation: string; call: Call; bytes: string }[];
  pipeline: {
    get_family: { tenant: string; family_id: string; at_least_position: string };
    bytes: string;
    frame: string;
  };
}

/**
 * Re-encodes a request in this client's field order. Other protobuf encoders order fields by number, but this encoder
 * uses declaration order.
 */
function normalizeFieldOrder(operation: string, request: Uint8Array): Uint8Array {
  return operation === "create_family"
    ? CreateFamilyRequest.encode(CreateFamilyRequest.decode(request)).finish()
    : request;
}

/** Builds the request of a test vector, with the vector's request id. */
function buildVectorRequest(operation: string, call: Call): Uint8Array {
  const withRequestId = (request: object): never =>
    Object.assign(request, {
      tenant: call.tenant,
      request: { id: bytes(call.request_id), ageMs: BigInt(call.age_ms) },
    }) as never;

  const { tenant, client } = call;
  switch (operation) {
    case "rotate": {
      const token = RefreshToken.parse(call.token);
      assert(token instanceof RefreshToken);
      const drawn = { secret: bytes(call.successor_secret), nonce: bytes(call.nonce) };
      const context = { client, binding: call.binding, ...call.origin };
      return RotateRequest.encode(
        withRequestId(refresh(token, context, drawn).plan(tenant).request),
      ).finish();
    }
    case "rotate_opaque": {
      const token = OpaqueToken.parse(call.token);
      const successor = OpaqueToken.parse(call.successor);
      assert(token instanceof OpaqueToken && successor instanceof OpaqueToken);
      const context = { client, adopt: call.adopt };
      const step = refreshOpaque(token, successor, context, bytes(call.nonce));
      return RotateRequest.encode(withRequestId(step.plan(tenant).request)).finish();
    }
    case "create_family": {
      const { subject, device, binding, ip, attributes, payload, session, authenticated_at } = call;
      const family = {
        ...{ subject, client, device, binding, ip, attributes, session },
        familyId: call.family_id,
        payload: payload === undefined ? undefined : bytes(payload),
        lifetimeMs: call.lifetime_ms,
        idleMs: call.idle_ms,
        graceMs: call.grace_ms,
        authenticatedAt: authenticated_at === undefined ? undefined : BigInt(authenticated_at),
        cap: call.cap && {
          max: call.cap.max,
          of: "subject and client" as const,
          beyond: "evict oldest" as const,
        },
      };

      const { request } = issue(family, bytes(call.secret)).plan(tenant);
      return CreateFamilyRequest.encode(withRequestId(request)).finish();
    }
    case "consume": {
      const step = consume({
        kind: call.kind,
        key: call.key_text,
        preconditions: call.preconditions,
        revokeOnReplay: call.revoke_on_replay,
        familyId: call.family_id,
      });
      return ConsumeRequest.encode(withRequestId(step.plan(tenant).request)).finish();
    }
    default:
      return assert.fail(`no such operation: ${operation}`);
  }
}

test("encoded requests match the conformance vectors", () => {
  const { cases, pipeline } = conformance("vectors/requests.json") as Requests;
  for (const { name, operation, call, bytes: expected } of cases) {
    assert.equal(
      hex(buildVectorRequest(operation, call)),
      hex(normalizeFieldOrder(operation, bytes(expected))),
      name,
    );
  }

  const [first] = cases;
  assert(first !== undefined);
  const { tenant, family_id, at_least_position } = pipeline.get_family;
  const atLeast = { atLeast: BigInt(at_least_position) };
  const rotate = RotateRequest.decode(bytes(first.bytes));
  const getFamily = {
    tenant,
    familyId: familyBytes(family_id),
    consistency: consistency(atLeast),
    token: undefined,
  };

  const message = PipelineRequest.encode({
    operations: [
      { tag: 1n, deadlineMs: 5_000n, traceparent: "", request: { $case: "rotate", value: rotate } },
      {
        tag: 2n,
        deadlineMs: 4_999n,
        traceparent: "",
        request: { $case: "getFamily", value: getFamily },
      },
    ],
  }).finish();
  assert.equal(hex(message), pipeline.bytes);
  assert.equal(hex(encodeFrame(message)), pipeline.frame);
});
