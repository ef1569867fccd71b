/** The authentication server: logs people in, and publishes the key that their tokens are checked with. */

import express from "express";

import { jwks } from "./access-tokens.js";
import { admin } from "./admin.js";
import { port } from "./environment.js";
import { logins } from "./logins.js";

const app = express();
// Trust the client address that a load balancer on this machine forwards.
app.set("trust proxy", "loopback");
app.use(express.urlencoded({ extended: false }));

app.get("/jwks", (_, response) => {
  response.json(jwks);
});
app.use(logins);
app.use("/admin", admin);

app.listen(port, "127.0.0.1");
