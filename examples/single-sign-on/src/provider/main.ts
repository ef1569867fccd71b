/** The identity provider. Any number of instances may run, because Jeton holds the shared state. */

import express from "express";

import { authorization } from "./authorization.js";
import { port } from "./environment.js";
import { keepNotifying } from "./logout-notices.js";
import { logout } from "./logout.js";
import { jwks, keepKeys } from "./signing-keys.js";
import { tokenEndpoint } from "./token-endpoint.js";

await keepKeys();
void keepNotifying();

const app = express();
app.use(express.urlencoded({ extended: false }));
app.get("/jwks", (_, response) => {
  response.json(jwks());
});
app.use(authorization, tokenEndpoint, logout);
app.listen(port, "127.0.0.1");
