/** A server's settings: its address, its identity and its region's node. */

import { connect } from "jeton-client";

const { env } = process;

export const port = Number(env["PORT"] ?? 8443);
export const region = env["REGION"] ?? "west";
/** The folder of this server's certificates, and the key that all regions sign access tokens with. */
export const tls = env["TLS"] ?? "tls";
export const signingKey = env["SIGNING_KEY"] ?? "signing-key.pem";

// The process-wide client. It connects only to this region's node. If that node fails, the load
// balancer routes users to the other region.
const client = await connect({
  endpoints: [env["JETON_ENDPOINT"] ?? "127.0.0.1:7401"],
  reach: "configured",
  tls: {
    caFile: `${tls}/client/ca.pem`,
    certFile: `${tls}/client/cert.pem`,
    keyFile: `${tls}/client/key.pem`,
  },
  // Longer than a change of leader, which takes about 2 s with `timing = "regions"`.
  timeoutMs: 5_000,
});
export const jeton = client.tenant("default").strict();
