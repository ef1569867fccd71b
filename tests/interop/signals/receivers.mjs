// Tests a node's events and status lists with third-party relying party and resource server libraries.
//
// Run by tests/interop/signals/check. The issuer is an OpenID provider that serves the discovery
// document, and the node signs tokens on its behalf.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createSecureServer } from "node:https";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";

import { getListFromStatusListJWT, getStatusListFromJWT } from "@sd-jwt/jwt-status-list";
import express from "express";
import openid from "express-openid-connect";
import { createRemoteJWKSet, generateKeyPair, jwtVerify, SignJWT } from "jose";

const HOST = "127.0.0.1";
const SESSION_REVOKED = "https://schemas.openid.net/secevent/caep/event-type/session-revoked";
const LOGOUT = "http://schemas.openid.net/event/backchannel-logout";
const TIMEOUT_MS = 30_000;

const folder = mkdtempSync(join(tmpdir(), "jeton-signals-"));
const authority = join(folder, "pki");
execFileSync(process.env.JETON, ["pki", "authority", authority], { stdio: "ignore" });

/** Starts a server on a free port, with TLS if a certificate is given. */
async function serve(app, secured) {
  const server = (secured ? createSecureServer(secured, app) : createServer(app)).listen(0, HOST);
  await once(server, "listening");
  return { port: server.address().port, server };
}

/** Starts a node that exits with this process, and returns its description when it is ready. */
async function startNode() {
  // The node trusts the system's CAs. Replace them with the CA of the relying party's certificate.
  const env = { ...process.env, SSL_CERT_FILE: join(authority, "ca.pem") };
  const args = ["dev", "--control", `--listen=${HOST}:0`];
  const dev = spawn(process.env.JETON, args, { env, stdio: ["pipe", "pipe", "inherit"] });
  for await (const line of createInterface(dev.stdout)) return JSON.parse(line).nodes[0];
  throw new Error("jeton dev has exited: see its standard error");
}

const { address: node, log } = await startNode();
process.on("exit", (code) => {
  rmSync(folder, { recursive: true, force: true, maxRetries: 10 });
  if (code !== 0 && existsSync(log)) console.error(readFileSync(log, "utf8"));
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
const base = `http://${node}`;

function jeton(...command) {
  const env = { ...process.env, JETON_ENDPOINTS: node, JETON_TENANT: "acme" };
  execFileSync(process.env.JETON, command, { env, stdio: ["ignore", "ignore", "inherit"] });
}

/** Calls the node's JSON API, and returns the decoded response. */
async function call(url, body) {
  const headers = { "Content-Type": "application/json" };
  const answer = await fetch(url, { method: "POST", headers, body: JSON.stringify(body) });
  const text = await answer.text();
  assert(answer.ok, `${url}: ${answer.status} ${text}`);
  return JSON.parse(text);
}

const operation = (name, asked) => call(`${base}/v1/${name}`, { tenant: "acme", ...asked });

const jwksUri = `${base}/t/acme/jwks.json`;
const provider = express();
const { port } = await serve(provider);
const issuer = `http://${HOST}:${port}`;
provider.get("/.well-known/openid-configuration", (_, response) =>
  response.json({
    issuer,
    authorization_endpoint: `${issuer}/authorize`,
    token_endpoint: `${issuer}/token`,
    jwks_uri: jwksUri,
    response_types_supported: ["code"],
    subject_types_supported: ["public"],
    id_token_signing_alg_values_supported: ["RS256"],
  }),
);
// The discovery document at the node's root must belong to acme.
jeton("issuer", "delete", "--tenant", "default");
jeton("tenant", "create", "acme");
jeton("issuer", "set", "--tenant", "acme", "--endpoints", base, issuer);

// A relying party, where alice is signed in.
const party = express();
const certificate = join(folder, "party");
const issue = ["pki", "node", HOST, "--authority", authority, "--to", certificate];
execFileSync(process.env.JETON, issue, { stdio: "ignore" });
const [cert, key] = ["cert.pem", "key.pem"].map((name) => readFileSync(join(certificate, name)));
const own = `https://${HOST}:${(await serve(party, { cert, key })).port}`;
const loggedOut = [];
let refused = 0;
/** Fails once for bob, so that the library rejects his logout token. */
function onLogoutToken(token) {
  if (token.sub === "bob" && refused++ === 0) throw new Error("the database is down");
  loggedOut.push(token);
}
party.use(
  openid.auth({
    issuerBaseURL: issuer,
    baseURL: own,
    clientID: "web",
    clientSecret: "not asked for here",
    secret: "a secret of the relying party alone",
    authorizationParams: { response_type: "code" },
    backchannelLogout: { onLogoutToken, isLoggedOut: false, onLogin: false },
  }),
);
jeton("stream", "set", "web", "--logout", `${own}/backchannel-logout`);

const { jwks_uri, configuration_endpoint } = await (
  await fetch(`${base}/.well-known/ssf-configuration`)
).json();
assert.equal(jwks_uri, jwksUri);
const keys = createRemoteJWKSet(new URL(jwks_uri));
const stream = await call(configuration_endpoint, { description: "jose" });

// Sign access tokens with a status list index, as an authorization server does.
const { privateKey } = await generateKeyPair("ES256");
async function accessToken(jti, session) {
  const claims = { jti, subject: "alice", client: "web", session };
  const { place } = await operation("RevocationService/TrackAccessToken", { claims });
  const status = { status_list: { idx: Number(place.idx), uri: place.uri } };
  return new SignJWT({ jti, status }).setProtectedHeader({ alg: "ES256" }).sign(privateKey);
}

/** Reads a token's status from its status list, as a resource server does. */
async function statusOf(token) {
  const reference = getStatusListFromJWT(token);
  const answer = await fetch(reference.uri, { headers: { Accept: "application/statuslist+jwt" } });
  assert.equal(answer.headers.get("Content-Type"), "application/statuslist+jwt");
  const list = await answer.text();
  await jwtVerify(list, keys, { subject: reference.uri, typ: "statuslist+jwt" });
  return getListFromStatusListJWT(list).getStatus(reference.idx);
}

for (const session of ["ends", "stays"]) {
  await operation("SessionService/CreateSession", { session, subject: "alice" });
  await operation("SessionService/TouchSession", { session, client: "web" });
}
const revoked = await accessToken("first", "ends");
const valid = await accessToken("second", "stays");
await operation("SessionService/EndSession", { session: "ends" });
assert.deepEqual([await statusOf(revoked), await statusOf(valid)], [1, 0]);
console.log("@sd-jwt/jwt-status-list: one access token is revoked, another one valid");

const { sets } = await call(stream.delivery.endpoint_url, { returnImmediately: true });
const [token, ...others] = Object.values(sets);
assert.equal(others.length, 0);
const wanted = { issuer, audience: stream.aud, typ: "secevent+jwt", algorithms: ["RS256"] };
const { payload } = await jwtVerify(token, keys, wanted);
assert.equal(payload.sub_id.session.id, "ends");
assert.deepEqual(Object.keys(payload.events), [SESSION_REVOKED]);
console.log("jose: a security event token says which session has ended");

/** Waits for the logout token with the given index. */
async function logout(number) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (loggedOut.length <= number) {
    assert(Date.now() < deadline, "no logout token");
    await pause(20);
  }
  return loggedOut[number];
}

const first = await logout(0);
assert.deepEqual([first.sub, first.sid, first.events], ["alice", "ends", { [LOGOUT]: {} }]);
console.log("express-openid-connect: a logout token, over TLS, signs alice out of a relying party");

for (const subject of ["bob", "carol"]) {
  await operation("SessionService/CreateSession", { session: subject, subject });
  await operation("SessionService/TouchSession", { session: subject, client: "web" });
  await operation("SessionService/EndSession", { session: subject });
}
assert.deepEqual([(await logout(1)).sub, (await logout(2)).sub, refused], ["carol", "bob", 2]);
console.log("express-openid-connect: a logout that it refused comes again, behind the others");
process.exit(0);
