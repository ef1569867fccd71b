/** Adds a login route to the page's Express application. */

import { once } from "node:events";

import { drive, holdLogin, PORT, site } from "./harness.js";
import { app } from "./page.js";

app.set("trust proxy", "loopback");
app.post("/login/:user", async (request, response) => {
  await holdLogin(request.params.user);
  request.session.userId = request.params.user;
  response.send(request.sessionID);
});
app.get("/me", (request, response) => response.send(request.session.userId ?? ""));

await once(app.listen(PORT, "127.0.0.1"), "listening");
await drive(site);
