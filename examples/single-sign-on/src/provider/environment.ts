/**
 * The settings of the identity provider. All instances have the same.
 */

import { connect } from "jeton-client";

import { setting } from "../setting.js";

export const port = Number(setting("PORT"));
/** Where people and services find the provider, whichever instance answers. */
export const issuer = setting("ISSUER");
/** What is sealed with it can't be read in Jeton. */
export const storageSecret = setting("STORAGE_SECRET");

// One client for the whole process.
const client = await connect({ endpoints: setting("JETON_ENDPOINTS").split(",") });
export const jeton = client.tenant("default").strict();
