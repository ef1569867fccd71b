/** Loads the conformance files that all client libraries share. */

import { readFileSync } from "node:fs";

/** Reads one conformance file. */
export function conformance(file: string): unknown {
  // The relative path leads from `build/test/support` up to the root of the repository.
  const url = new URL(`../../../../../conformance/${file}`, import.meta.url);
  return JSON.parse(readFileSync(url, "utf8"));
}

/** Decodes a hexadecimal string. */
export function bytes(hex: string): Buffer {
  return Buffer.from(hex, "hex");
}
