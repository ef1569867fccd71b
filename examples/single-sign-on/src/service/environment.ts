/** A service's settings. Services only use OpenID Connect, and never connect to Jeton. */

import { setting } from "../setting.js";

/** The service's client ID at the identity provider. */
export const name = setting("CLIENT_ID");
export const secret = setting("CLIENT_SECRET");
export const issuer = setting("ISSUER");
export const port = Number(setting("PORT"));
export const url = `http://127.0.0.1:${String(port)}`;
