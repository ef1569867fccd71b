/** Generates test certificates on each run, so that no committed certificate can expire. */

import { generateKeyPairSync, randomBytes, sign } from "node:crypto";

/** Encodes a DER element: tag, length and content (X.690). */
function der(tag: number, ...parts: readonly (Uint8Array | number[])[]): Buffer {
  const content = Buffer.concat(parts.map((part) => Uint8Array.from(part)));
  const { length } = content;
  const size = length < 0x80 ? [length] : [0x82, length >> 8, length & 0xff];
  return Buffer.concat([Uint8Array.from([tag, ...size]), content]);
}

const SEQUENCE = 0x30;
const SET = 0x31;
const INTEGER = 0x02;
const BITS = 0x03;
const BYTES = 0x04;
const TEXT = 0x0c;
const TIME = 0x17;
const OID = 0x06;
/** The OIDs of ecdsa-with-SHA256, commonName, subjectAltName and basicConstraints. */
const ECDSA = der(SEQUENCE, der(OID, [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02]));
const COMMON_NAME = der(OID, [0x55, 0x04, 0x03]);
const ALT_NAME = der(OID, [0x55, 0x1d, 0x11]);
const CONSTRAINTS = der(OID, [0x55, 0x1d, 0x13]);

/** Creates a self-signed certificate for a name. */
export function certificate(name: string): { cert: string; key: string } {
  const { privateKey, publicKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const distinguishedName = der(
    SEQUENCE,
    der(SET, der(SEQUENCE, COMMON_NAME, der(TEXT, Buffer.from(name)))),
  );
  const time = (fromNowMs: number): Buffer => {
    const text = new Date(Date.now() + fromNowMs).toISOString().replace(/[-:T]|\.\d+/gu, "");
    return der(TIME, Buffer.from(text.slice(2)));
  };
  const extensions = der(
    SEQUENCE,
    der(SEQUENCE, ALT_NAME, der(BYTES, der(SEQUENCE, der(0x82, Buffer.from(name))))),
    der(SEQUENCE, CONSTRAINTS, der(BYTES, der(SEQUENCE, der(0x01, [0xff])))),
  );

  const body = der(
    SEQUENCE,
    der(0xa0, der(INTEGER, [2])),
    der(INTEGER, [1], randomBytes(8)),
    ECDSA,
    distinguishedName,
    der(SEQUENCE, time(-3_600_000), time(3_600_000)),
    distinguishedName,
    publicKey.export({ type: "spki", format: "der" }),
    der(0xa3, extensions),
  );

  const signed = der(SEQUENCE, body, ECDSA, der(BITS, [0], sign("sha256", body, privateKey)));
  const lines = signed.toString("base64").replace(/.{64}/gu, "$&\n");
  return {
    cert: `-----BEGIN CERTIFICATE-----\n${lines}\n-----END CERTIFICATE-----\n`,
    key: privateKey.export({ type: "pkcs8", format: "pem" }) as string,
  };
}
