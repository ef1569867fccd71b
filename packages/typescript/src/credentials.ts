/**
 * The trusted authorities, the client's certificate and its API key. Files are read for each connection, so renewed
 * ones apply from the next connection on.
 */

import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { createSecureContext, type SecureContext } from "node:tls";

import type { Violation } from "./error.js";

/** Text, or bytes, as PEM files hold them. */
export type Pem = string | Uint8Array;

/** What a connection over TLS needs to know. Of each thing give the content or a file, not both. */
export interface TlsOptions {
  /** The authorities of the nodes' certificates (PEM). Default: those that the system trusts. */
  readonly ca?: Pem | readonly Pem[] | undefined;
  /** The same in a file. */
  readonly caFile?: string | undefined;
  /** This client's certificate, with its chain (PEM). */
  readonly cert?: Pem | undefined;
  /** The same in a file. */
  readonly certFile?: string | undefined;
  /** The key of the certificate (PEM). */
  readonly key?: Pem | undefined;
  /** The same in a file. */
  readonly keyFile?: string | undefined;
  /** The name that the nodes' certificates have to be for. Default: the host of each endpoint. */
  readonly serverName?: string | undefined;
}

/** Where an API key is. */
export interface KeyOptions {
  readonly apiKey?: string | undefined;
  readonly apiKeyFile?: string | undefined;
}

/** Returns the header with the API key, or nothing without a key. @throws Error with the reason. */
export function authorization({ apiKey, apiKeyFile }: KeyOptions): string | undefined {
  const text = apiKeyFile === undefined ? apiKey : readFileSync(apiKeyFile, "utf8");
  if (text === undefined) {
    return undefined;
  }
  // As it was pasted: with the end of its line, a mark of its encoding, quotes, or the word before it.
  const bare = text.replace(/^\ufeff/u, "").trim();
  const key = bare.replace(/^(["'`])(.*)\1$/su, "$2").replace(/^bearer\s+/iu, "");
  if (!/^[\x21-\x7e]+$/u.test(key)) {
    throw new Error(key === "" ? "is empty" : "has characters that no header can carry");
  }
  return `Bearer ${key}`;
}

/** What connections over TLS are made with. @throws Error in words. @internal */
export function secureContext(options: TlsOptions): SecureContext {
  const { ca, caFile, cert, certFile, key, keyFile } = options;
  const several = Array.isArray(ca) ? (ca as readonly Pem[]) : [ca as Pem | undefined];
  const authorities = (caFile === undefined ? several : [readFileSync(caFile)]).flatMap(
    (authority) => pem("ca", authority) ?? [],
  );
  return createSecureContext({
    ca: authorities.length === 0 ? undefined : authorities,
    cert: pem("cert", certFile === undefined ? cert : readFileSync(certFile)),
    key: pem("key", keyFile === undefined ? key : readFileSync(keyFile)),
    minVersion: "TLSv1.2",
  });
}

/** What is PEM: Node ignores authorities that are not, and has no words for the others. */
function pem(name: string, content: Pem | undefined): Buffer | undefined {
  if (content === undefined) {
    return undefined;
  }
  const bytes = Buffer.from(content);
  if (!bytes.includes("-----BEGIN ")) {
    throw new Error(`has nothing in ${name} that is PEM: "-----BEGIN …"`);
  }
  return bytes;
}

/** Whether an address is on this machine: there a key travels through no network. */
export function isLocal(origin: string): boolean {
  const host = new URL(origin).hostname.replace(/^\[|\]$/gu, "");
  if (isIP(host) === 0) {
    return host === "localhost";
  }
  return host === "::1" || /^(::ffff:)?127\./u.test(host) || host.startsWith("::ffff:7f");
}

/** Whatever is wrong with them now. */
export function wrongCredentials(tls: TlsOptions | undefined, keys: KeyOptions): Violation[] {
  const violations: Violation[] = [];
  const check = (field: string, read: () => unknown): void => {
    try {
      read();
    } catch (error) {
      violations.push({ field, problem: error instanceof Error ? error.message : String(error) });
    }
  };
  const twice = <T extends object>(given: T, field: keyof T, file: keyof T, under = ""): void => {
    if (given[field] !== undefined && given[file] !== undefined) {
      const problem = `is given besides ${String(field)}: give one of them`;
      violations.push({ field: under + String(file), problem });
    }
  };
  if (tls !== undefined) {
    twice(tls, "ca", "caFile", "tls.");
    twice(tls, "cert", "certFile", "tls.");
    twice(tls, "key", "keyFile", "tls.");
    const [cert, key] = [tls.cert ?? tls.certFile, tls.key ?? tls.keyFile];
    if ((cert === undefined) !== (key === undefined)) {
      const problem = "has a certificate or a key, and needs both";
      violations.push({ field: "tls", problem });
    } else {
      check("tls", () => secureContext(tls));
    }
  }
  twice(keys, "apiKey", "apiKeyFile");
  check(keys.apiKeyFile === undefined ? "apiKey" : "apiKeyFile", () => authorization(keys));
  return violations;
}
