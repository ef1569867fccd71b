/**
 * Ties an impersonation to the session from which its administrator started it.
 *
 * A record has only one owner, which for an impersonation is the impersonated user. A second record
 * therefore links the impersonation to the administrator's session, and each read checks that
 * session, too.
 */

import { accepted } from "../refusal.js";
import { LIFETIME_MAX_MS } from "../settings.js";
import { valueAt } from "../storage/owners.js";
import type { SealedRecords } from "../storage/sealed-records.js";
import { currentEndpoint } from "./endpoint.js";

/** The prefix of a link: a record whose value is the token of the administrator's session. */
const LINK_KEY_PREFIX = "jeton-impersonation-";

/** Stores and finds the administrator's session of each impersonation. */
export class Impersonations {
  readonly #records: SealedRecords;

  constructor(records: SealedRecords) {
    this.#records = records;
  }

  /** Links a new session to its administrator's session. Ignores all but impersonations. */
  async link(token: string, text: string): Promise<void> {
    const administrator = administratorOf(text);
    const caller = valueAt(currentEndpoint(), "context.session.session");
    if (administrator === undefined || caller === undefined) {
      return;
    }

    // The caller is the administrator, or else an impersonation that this session replaces.
    const callerToken = String(valueAt(caller, "token"));
    const linked =
      valueAt(caller, "userId") === administrator
        ? callerToken
        : await this.administratorToken(callerToken, JSON.stringify({ session: caller }));
    if (linked !== undefined) {
      // The link must outlast the impersonation, which better-auth may extend.
      const lifetime = { lifetimeMs: LIFETIME_MAX_MS };
      accepted(await this.#records.put(LINK_KEY_PREFIX + token, linked, lifetime));
    }
  }

  /** Returns the token of the administrator's session, if a session is a linked impersonation. */
  async administratorToken(token: string, text: string): Promise<string | undefined> {
    if (administratorOf(text) === undefined) {
      return undefined;
    }
    return (await this.#records.findToEnd(LINK_KEY_PREFIX + token))?.text;
  }
}

function administratorOf(text: string): unknown {
  return valueAt(JSON.parse(text), "session.impersonatedBy") ?? undefined;
}
