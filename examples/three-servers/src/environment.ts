/** A server's settings: its listen address, its token issuer and the Jeton endpoints. */

import { connect } from "jeton-client";

const {
  PORT = "8080",
  ISSUER = "http://127.0.0.1:8080",
  JETON_ENDPOINTS = "127.0.0.1:7401",
} = process.env;

export const port = Number(PORT);
export const issuer = ISSUER;

// One client for the whole process.
const client = await connect({ endpoints: JETON_ENDPOINTS.split(",") });
export const jeton = client.tenant("default").strict();
