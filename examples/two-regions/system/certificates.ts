/** Creates a certificate for each node and server, and the signing key for access tokens. */

import { execFile } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { writeFileSync } from "node:fs";
import { promisify } from "node:util";

const run = promisify(execFile);

/**
 * Writes the certificates and the signing key into `folder`.
 *
 * There are two CAs. A node certificate from the first CA allows joining the cluster, so the second
 * CA issues the certificates that the servers present to the load balancer.
 */
export async function makeCertificates(jeton: string, folder: string): Promise<void> {
  async function pki(...args: readonly string[]): Promise<void> {
    await run(jeton, ["pki", ...args], { cwd: folder });
  }
  await Promise.all([pki("authority", "cluster"), pki("authority", "servers")]);
  const cluster = ["--authority", "cluster", "--to"];
  const servers = ["--authority", "servers", "--to"];
  await Promise.all([
    ...["west", "east", "north"].map(async (region) => {
      await pki("node", `${region}.jeton.example.com`, "127.0.0.1", ...cluster, `${region}/tls`);
    }),
    ...["west", "east"].flatMap((region) => [
      pki("node", `${region}.example.com`, ...servers, `${region}/server-tls/server`),
      pki("client", `${region}.example.com`, ...cluster, `${region}/server-tls/client`),
    ]),
    pki("client", "admin.example.com", ...cluster, "admin"),
  ]);
  const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const pem = privateKey.export({ type: "pkcs8", format: "pem" });
  writeFileSync(`${folder}/signing-key.pem`, pem, { mode: 0o600 });
}
