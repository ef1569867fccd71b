/** API keys for machines. Jeton stores only their digests, so keys can't be recovered from it. */

import { randomBytes } from "node:crypto";

import { accepted } from "jeton-client";

import { jeton } from "./environment.js";

const KIND = "api-key";

/** Creates and returns an API key, which can't be retrieved later. */
export async function createApiKey(machine: string): Promise<string> {
  const key = randomBytes(32).toString("base64url");
  accepted(await jeton.records.put({ kind: KIND, key, value: machine, indexKeys: [machine] }));
  return key;
}

/** Returns the machine that owns a key, unless the key is revoked. Always queries the cluster. */
export async function machineOf(key: string): Promise<string | undefined> {
  const answer = await jeton.records.get(KIND, key);
  return answer.outcome === "found" ? Buffer.from(answer.record.value).toString() : undefined;
}

/** Revokes all keys of a machine. Once this returns, every server rejects them. */
export async function revokeApiKeys(machine: string): Promise<void> {
  accepted(await jeton.records.deleteAll(KIND, machine));
}
