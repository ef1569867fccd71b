/** The settings of each server: where it is, who it is, where its region's node is. */

import { connect } from "jeton-client";

const { env } = process;

export const port = Number(env["PORT"] ?? 8443);
export const region = env["REGION"] ?? "west";
/** The folder of this server's certificates, and the key that all regions sign access tokens with. */
export const tls = env["TLS"] ?? "tls";
export const signingKey = env["SIGNING_KEY"] ?? "signing-key.pem";

// One client for the whole process. It knows the node of its own region alone: if that fails, the balancer
// sends people to the other region.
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
