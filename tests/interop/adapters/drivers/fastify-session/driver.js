/** Adds a login route to the page's Fastify application. */

import { drive, holdLogin, PORT, site } from "./harness.js";
import { app } from "./page.js";

app.addContentTypeParser("application/x-www-form-urlencoded", async () => ({}));
app.post("/login/:user", async (request) => {
  await holdLogin(request.params.user);
  await request.session.regenerate();
  request.session.userId = request.params.user;
  return request.session.sessionStoreId;
});
app.get("/me", async (request) => request.session.userId ?? "");

await app.listen({ port: PORT, host: "127.0.0.1" });
await drive(site);
