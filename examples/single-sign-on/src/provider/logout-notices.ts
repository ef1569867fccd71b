/**
 * Notifies services that a session has ended (OpenID Connect Back-Channel Logout 1.0), and retries
 * until each service accepts. Pending notifications are stored in a Jeton record, which is written
 * atomically with the end of the session, so any instance can deliver them.
 */

import { setTimeout as sleep } from "node:timers/promises";

import { accepted, step } from "jeton-client";

import { alone } from "./alone.js";
import { findClient } from "./clients.js";
import { jeton } from "./environment.js";
import { TOKEN_LIFETIME_MS } from "./signing-keys.js";
import { sign } from "./tokens.js";

interface Notices {
  readonly sid: string;
  /** The clients that have been notified. */
  readonly told: readonly string[];
}

const KIND = "logout-notices";
const UNFINISHED = "unfinished";
const EVENT = "http://schemas.openid.net/event/backchannel-logout";

/** Ends a session, and notifies all reachable services before returning. */
export async function endSession(sid: string): Promise<void> {
  const notices: Notices = { sid, told: [] };
  await jeton.transact({
    steps: [
      step.endSession(sid, "logout"),
      step.putRecord({
        kind: KIND,
        key: sid,
        when: "absent", // who clicks twice has ended it already
        value: JSON.stringify(notices),
        indexKeys: [UNFINISHED],
        lifetimeMs: TOKEN_LIFETIME_MS, // then no service has a token of the session any more
      }),
    ],
  });
  await notifyClients(sid);
}

/** Retries pending notifications until the process exits. */
export async function keepNotifying(): Promise<never> {
  for (;;) {
    await sleep(1_000);
    try {
      for await (const { value } of jeton.records.find(KIND, UNFINISHED)) {
        await notifyClients(noticesIn(value).sid);
      }
    } catch (error) {
      console.error(error);
    }
  }
}

async function notifyClients(sid: string): Promise<void> {
  await alone(`logout ${sid}`, async () => {
    const answer = accepted(await jeton.records.get(KIND, sid));
    const notified = new Set(noticesIn(answer.record.value).told);
    const away: string[] = [];
    for await (const client of jeton.sessions.clients(sid)) {
      if (!notified.has(client)) {
        away.push(client);
      }
    }
    const answers = await Promise.all(away.map(async (client) => await notify(client, sid)));
    away.filter((_, place) => answers[place]).forEach((client) => notified.add(client));
    const value = JSON.stringify({ sid, told: [...notified] });
    const isFinished = answers.every(Boolean);
    accepted(
      await jeton.records.update(KIND, sid, { value, ...(isFinished && { indexKeys: [] }) }),
    );
  });
}

/** Sends a logout token, and returns whether the client accepted it. */
async function notify(id: string, sid: string): Promise<boolean> {
  const client = findClient(id);
  if (client === undefined) {
    return true; // not a client any more
  }
  const token = await sign("logout+jwt", id, { sid, events: { [EVENT]: {} } });
  const body = new URLSearchParams({ logout_token: token });
  const signal = AbortSignal.timeout(2_000);
  return await fetch(client.logoutUri, { method: "POST", body, signal }).then(
    ({ ok }) => ok,
    () => false,
  );
}

function noticesIn(value: Uint8Array): Notices {
  return JSON.parse(Buffer.from(value).toString()) as Notices;
}
