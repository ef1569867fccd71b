/** The services that are registered as clients of this provider. */

import { createHash, timingSafeEqual } from "node:crypto";

import { setting } from "../setting.js";

export interface Client {
  readonly id: string;
  /** The display name. */
  readonly title: string;
  readonly url: string;
  readonly secret: string;
  /** The URI that receives the authorization code. */
  readonly redirectUri: string;
  /** The URI that receives back-channel logout tokens. */
  readonly logoutUri: string;
}

export const clients: readonly Client[] = ["Wiki", "Payroll"].map((title) => {
  const id = title.toLowerCase();
  const url = setting(`${id.toUpperCase()}_URL`);
  const secret = setting(`${id.toUpperCase()}_SECRET`);
  const logoutUri = `${url}/backchannel-logout`;
  return { id, title, url, secret, redirectUri: `${url}/callback`, logoutUri };
});

export function findClient(id: unknown): Client | undefined {
  return clients.find((client) => client.id === id);
}

/** Authenticates a client by `client_secret_basic`. Returns undefined on failure. */
export function authenticateClient(authorization = ""): Client | undefined {
  const [scheme, credentials = ""] = authorization.split(" ");
  const [id, secret = ""] = Buffer.from(credentials, "base64").toString().split(":");
  const client = findClient(id);
  const isRight = timingSafeEqual(sha256(secret), sha256(client?.secret ?? ""));
  return scheme === "Basic" && isRight ? client : undefined;
}

function sha256(text: string): Buffer {
  return createHash("sha256").update(text).digest();
}
