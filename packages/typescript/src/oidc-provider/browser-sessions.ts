/**
 * Handles what sets browser sessions apart from the provider's other objects: their id changes, a
 * slow request may write them back, and a suspension hides them from the provider's logout.
 */

import type { NewRecord } from "../operations/records.js";
import type { Refusal } from "../refusal.js";
import type { SealedRecords, StoredValue } from "../storage/sealed-records.js";
import type { PreviousAdapter } from "./adapter.js";
import type { Grants } from "./grants.js";
import { payloadOf, type Payload, type PayloadFields } from "./payload.js";
import { currentRoute, requests, write } from "./request.js";
import { possibleNewId } from "./session-move.js";
import { originOf, sessions } from "./source.js";

/** Receives the record and the payload that a read has found. */
export type OnFound = (found: StoredValue, payload: Payload) => void;

/** What {@link BrowserSessions} needs from the adapter of the model `Session`. */
interface SessionStorage {
  readonly records: SealedRecords;
  readonly grants: Grants;
  readonly previous: PreviousAdapter | undefined;
  find(id: string, onFound: OnFound): Promise<Payload | undefined>;
  findByUid(uid: string): Promise<Payload | undefined>;
}

/** The routes of a user's logout. */
const LOGOUT_ROUTES = new Set<unknown>(["end_session", "end_session_confirm"]);

/** Finds, moves and ends the sessions of browsers. */
export class BrowserSessions {
  readonly #storage: SessionStorage;

  constructor(storage: SessionStorage) {
    this.#storage = storage;
  }

  /** Returns the session with this id, or the one to which an interrupted request has moved it. */
  async find(id: string): Promise<Payload | undefined> {
    const seen = {};
    sessions.enterWith(seen);
    // Read the old id first. In the other order, a late move could make both reads miss.
    const payload = await this.#read(id, seen);
    const newId = payload === undefined ? possibleNewId(id) : undefined;
    if (newId && (await this.#storage.records.findToEnd(newId)) !== undefined) {
      return await this.#read(newId, seen);
    }
    return payload;
  }

  /** Ends a session. If the provider is only changing its id, leaves that to `move`. */
  async destroy(id: string): Promise<void> {
    const request = requests.getStore();
    const { oldId, jti: newId } = request?.context.oidc?.session ?? {};
    if (oldId === id && request?.session?.id === id && newId) {
      // The provider stores the new id next, and `move` then makes both changes at once. If that
      // fails, the provider repeats both calls, and this one must still not end the session.
      request.sessionMove = { oldId, newId, found: request.session.found };
      return;
    }

    await write("Session", async () => {
      await this.#storage.previous?.destroy(id);
      await this.#end(id);
    });
  }

  /** Returns whether `destroy` has postponed the change of a session's id to `newId`. */
  isMovingTo(newId: string): boolean {
    return requests.getStore()?.sessionMove?.newId === newId;
  }

  /**
   * Completes the postponed change of a session's id, and returns whether `successor` is stored.
   * Without a successor, or if the cluster refuses the change, only ends the old id.
   */
  async move(successor: NewRecord | undefined): Promise<boolean> {
    const request = requests.getStore();
    if (request?.sessionMove === undefined) {
      return false;
    }

    const { records, previous } = this.#storage;
    const { oldId, found } = request.sessionMove;
    let isMoved = false;
    await write("Session", async () => {
      await previous?.destroy(oldId);
      isMoved = successor !== undefined && (await records.rename(oldId, found, successor));
      if (!isMoved) {
        await this.#end(oldId);
      }
      request.sessionMove = undefined;
    });
    return isMoved;
  }

  /**
   * Refuses a session that only gives a new id to a login that has ended during this request, and
   * returns whether it did. If a concurrent request has changed the id first, the login still
   * exists under its `uid`.
   */
  async refusesAsEnded(payload: Payload): Promise<boolean> {
    if (!requests.getStore()?.hasDeletedEndedSession || originOf(payload) === undefined) {
      return false;
    }
    const hasEnded = (await this.#storage.findByUid(String(payload["uid"]))) === undefined;
    if (hasEnded) {
      noteRefusedSession();
    }
    return hasEnded;
  }

  /** Notes that the cluster has refused a session, and returns whether the request may still succeed. */
  async dropsRefusedWrite(id: string, payload: Payload, code: Refusal["code"]): Promise<boolean> {
    noteRefusedSession();
    if (code === "REVOKED" && originOf(payload) !== undefined) {
      // Some revocations, such as a required reauthentication, can leave the record in place.
      await this.#storage.records.delete(id);
      return true;
    }
    // The session has ended after this request read it, and stays ended.
    return code === "ALREADY";
  }

  /** Ends the suspended session whose cookie an accepted login replaces. */
  async endReplaced(newId: string): Promise<void> {
    const { suspendedSessionId, isSessionRefused, context } = requests.getStore() ?? {};
    if (suspendedSessionId && !isSessionRefused && context?.oidc?.session?.jti === newId) {
      await this.#endHidden(suspendedSessionId);
    }
  }

  /** Returns the session of an id, and notes its login in `seen`. */
  async #read(id: string, seen: object): Promise<Payload | undefined> {
    const request = requests.getStore();
    const payload = await this.#storage.find(id, (found, { accountId, loginTs }) => {
      if (request !== undefined) {
        request.session ??= { id, found };
      }
      const { originPosition: origin, roots } = found.record;
      Object.assign(seen, { origin, accountId, loginTs, device: roots.device });
    });

    if (payload === undefined && LOGOUT_ROUTES.has(currentRoute())) {
      await this.#endHidden(id);
    } else if (payload === undefined && request && request.context.oidc?.session === undefined) {
      // Once the provider has loaded the browser's session, a read may be for any other session.
      request.suspendedSessionId = (await this.#findHidden(id)) ? id : undefined;
    }
    return payload;
  }

  /** Ends a session's record, and notes if it had already ended. */
  async #end(id: string): Promise<void> {
    const request = requests.getStore();
    if (!(await this.#storage.records.end(id)) && request !== undefined) {
      request.hasDeletedEndedSession = true;
    }
  }

  /**
   * Logs out a suspended session, and revokes its grants except those with `persistsLogout`. The
   * provider can't do this itself: its logout first writes to the session, which the suspension
   * prevents.
   */
  async #endHidden(id: string): Promise<void> {
    const session: PayloadFields | undefined = await this.#findHidden(id);
    if (session === undefined) {
      return;
    }
    for (const { grantId, persistsLogout } of Object.values(session.authorizations ?? {})) {
      if (grantId !== undefined && persistsLogout !== true) {
        await this.#storage.grants.end(grantId);
      }
    }
    await this.destroy(id);
  }

  async #findHidden(id: string): Promise<Payload | undefined> {
    const { records, previous } = this.#storage;
    return payloadOf(await records.findToEnd(id)) ?? (await previous?.find(id)) ?? undefined;
  }
}

function noteRefusedSession(): void {
  const request = requests.getStore();
  if (request !== undefined) {
    request.isSessionRefused = true;
  }
}
