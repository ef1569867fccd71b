/** The authorization server of one region. */

import { readFileSync } from "node:fs";
import { createServer } from "node:https";

import express from "express";

import { port, tls } from "./environment.js";
import { logins } from "./logins.js";
import { me } from "./me.js";
import { hasContact, unavailable } from "./contact.js";

const app = express();
app.use(express.urlencoded({ extended: false }));

/** The load balancer's health check. */
app.get("/health", hasContact, (_, response) => {
  response.send("ok");
});
app.use(me);
app.use(hasContact, logins);
app.use(unavailable);

const [cert, key] = ["cert", "key"].map((name) => readFileSync(`${tls}/server/${name}.pem`));
createServer({ cert, key }, app).listen(port, "127.0.0.1");
