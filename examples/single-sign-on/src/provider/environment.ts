/** The identity provider's settings, which are identical on all instances. */

import { connect } from "jeton-client";

import { setting } from "../setting.js";

export const port = Number(setting("PORT"));
/** The provider's public URL, shared by all instances. */
export const issuer = setting("ISSUER");
/** The secret for sealing records, so that Jeton can't read them. */
export const storageSecret = setting("STORAGE_SECRET");

// One client for the whole process.
const client = await connect({ endpoints: setting("JETON_ENDPOINTS").split(",") });
export const jeton = client.tenant("default").strict();
