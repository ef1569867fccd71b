/**
 * The second factor: a one-time code sent by email. Jeton counts failed attempts across all
 * instances.
 */

import { randomInt } from "node:crypto";

import { accepted, Pepper, step, type Digest, type Session } from "jeton-client";

import { setting } from "../setting.js";
import { jeton, storageSecret } from "./environment.js";
import { findPerson } from "./people.js";
import { TWO_FACTORS } from "./sessions.js";

// The record kind. `system/cluster.ts` limits its failed attempts.
const KIND = "mailed-code";
const mailServer = setting("MAIL_URL");
// Codes are short enough to guess, so Jeton only receives a keyed digest.
const pepper = Pepper.of(storageSecret);

/** Emails a new code, which replaces any earlier code. */
export async function mailCode({ session, subject }: Session): Promise<void> {
  const code = String(randomInt(1_000_000)).padStart(6, "0");
  const preconditions = { code: digest(session, code) };
  const roots = { session };
  accepted(
    await jeton.records.put({
      kind: KIND,
      key: session,
      preconditions,
      roots,
      lifetimeMs: 300_000,
    }),
  );
  const mail = { to: findPerson(subject)?.mail, text: `Your code is ${code}.` };
  await fetch(mailServer, { method: "POST", body: JSON.stringify(mail) });
}

/** Checks the code and, if it is correct, records the second factor in the session. */
export async function checkCode({ session, subject }: Session, code: string): Promise<boolean> {
  const preconditions = { code: digest(session, code) };
  const answer = await jeton.transact({
    steps: [
      step.consume({ kind: KIND, key: session, preconditions, guesser: pepper.digest(subject) }),
      step.touchSession(session, {
        signIn: { methods: ["pwd", "otp", "mfa"], context: TWO_FACTORS },
      }),
    ],
  });
  return answer.outcome === "done";
}

function digest(session: string, code: string): Digest {
  return pepper.digest(`${session} ${code}`);
}
