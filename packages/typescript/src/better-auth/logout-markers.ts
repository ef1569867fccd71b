/**
 * Records the log position at which better-auth last ended all sessions of a user.
 *
 * A sign-in that began before that position is refused. Comparing the session's creation time with
 * the logout time isn't enough, because the logout may come between the password check and the
 * session's creation.
 *
 * A password change ends all sessions, and creates a new one. After a double click, each of the two
 * requests would end the other's new session. Identical password changes are therefore exempt from
 * each other's logouts. An intruder can't use that exemption without knowing the new password.
 */

import { createHmac } from "node:crypto";

import { accepted, acceptedOr } from "../refusal.js";
import { valueAt } from "../storage/owners.js";
import type { SealedRecords, StoredValue, WriteOptions } from "../storage/sealed-records.js";
import { WRITE_CONFLICT_CODES } from "../storage/secrets.js";
import { currentEndpoint } from "./endpoint.js";

/** The prefix of a user's marker: a record that is recreated at each logout of all sessions. */
const MARKER_KEY_PREFIX = "jeton-logout-";
/** The prefix of an empty record which shows that a certain password change created a session. */
const EXEMPTION_KEY_PREFIX = "jeton-password-change-";
/** The lifetime of an exemption, which must outlast both requests of a double click. */
const EXEMPTION_LIFETIME_MS = 600_000;

/** The value of a marker. */
interface Marker {
  /** The id of the password change that made the logout, if a password change made it. */
  readonly changeId?: string | undefined;
  /** The position of the latest logout that any other request has made. */
  readonly earlier: string;
}

/** Writes and reads the users' logout markers. */
export class LogoutMarkers {
  readonly #records: SealedRecords;

  constructor(records: SealedRecords) {
    this.#records = records;
  }

  /** Marks a logout, and returns its position, or `undefined` if the tenant is suspended. */
  async mark(userId: string, lifetime: WriteOptions): Promise<bigint | undefined> {
    const key = MARKER_KEY_PREFIX + userId;
    for (;;) {
      const former = await this.#records.find(key);
      const marker: Marker = { changeId: currentChangeId(), earlier: String(positionOf(former)) };
      const text = JSON.stringify(marker);
      const put =
        former === undefined
          ? await this.#records.put(key, text, { ...lifetime, when: "absent" })
          : await this.#records.recreate(key, text, lifetime, former);
      const code = put.outcome === "refused" ? put.refusal.code : undefined;
      if (!WRITE_CONFLICT_CODES.some((conflict) => conflict === code)) {
        return acceptedOr(put, "SUSPENDED")?.position;
      }
    }
  }

  /** Returns the position of the user's latest logout that applies to the current call, or 0. */
  async latest(userId: string): Promise<bigint> {
    return positionOf(await this.#records.findToEnd(MARKER_KEY_PREFIX + userId));
  }

  /** Returns whether a password change identical to the current call made the latest logout. */
  async isRepeatedChange(userId: string): Promise<boolean> {
    const found = await this.#records.findToEnd(MARKER_KEY_PREFIX + userId);
    return found?.text !== undefined && positionOf(found) !== found.record.createdPosition;
  }

  /** If the current call is a password change, exempts its new session from identical changes. */
  async exempt(token: string): Promise<void> {
    const key = exemptionKey(token);
    if (key !== undefined) {
      accepted(await this.#records.put(key, undefined, { lifetimeMs: EXEMPTION_LIFETIME_MS }));
    }
  }

  /** Returns whether a password change that is identical to the current call created a session. */
  async isExempt(token: string): Promise<boolean> {
    const key = exemptionKey(token);
    return key !== undefined && (await this.#records.findToEnd(key)) !== undefined;
  }
}

/** Returns the position of a marker's latest logout that applies to the current call, or 0. */
function positionOf(found: StoredValue | undefined): bigint {
  if (found?.text === undefined) {
    return 0n;
  }
  const { changeId, earlier } = JSON.parse(found.text) as Marker;
  const isIdentical = changeId !== undefined && changeId === currentChangeId();
  return isIdentical ? BigInt(earlier) : found.record.createdPosition;
}

function exemptionKey(token: string): string | undefined {
  const changeId = currentChangeId();
  return changeId === undefined ? undefined : `${EXEMPTION_KEY_PREFIX}${changeId}-${token}`;
}

/** The session from which a password change comes. */
interface ChangingSession {
  readonly token: string;
  readonly userId: string;
}

/** Returns the session of the current call if the call is a password change. */
export function sessionOfPasswordChange(): ChangingSession | undefined {
  const endpoint = currentEndpoint();
  const session = valueAt(endpoint, "context.session.session") as ChangingSession | undefined;
  return valueAt(endpoint, "path") === "/change-password" ? session : undefined;
}

/**
 * Returns an id of the current call if it is a password change. Two changes have the same id if they
 * come from the same session, and set the same password.
 */
function currentChangeId(): string | undefined {
  const token = sessionOfPasswordChange()?.token;
  if (token === undefined) {
    return undefined;
  }
  const password = String(valueAt(currentEndpoint(), "body.newPassword"));
  return createHmac("sha256", token).update(password).digest("base64url");
}
