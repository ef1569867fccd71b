/**
 * Keeps better-auth from accepting its database's copy of a session that has ended in Jeton.
 *
 * With `session.storeSessionInDatabase`, better-auth reads a session from its database if the
 * storage lacks it. This module checks the results of those reads.
 */

import { valueAt } from "../storage/owners.js";

/** A session with its user, as better-auth finds it. */
export interface FoundSession {
  readonly session: { readonly token: string; readonly userId: string; readonly expiresAt: Date };
}

/**
 * The checks that the storage applies to a session that better-auth may have read from its
 * database.
 */
export interface SessionChecks {
  /** Returns whether the session is active. Copies it to Jeton if it has never been there. */
  admit(found: FoundSession): Promise<boolean>;
  /** Returns whether the session was in Jeton, and is now neither active nor suspended. */
  hasEnded(token: string): Promise<boolean>;
}

/** The methods of better-auth's `internalAdapter` that read sessions. */
interface SessionReader {
  findSession: (...input: unknown[]) => Promise<FoundSession | null>;
  findSessions: (...input: unknown[]) => Promise<FoundSession[]>;
  listSessions: (...input: unknown[]) => Promise<FoundSession["session"][]>;
}

/** Returns whether the better-auth with this context falls back to sessions in its database. */
export function readsDatabase(context: unknown): boolean {
  return (
    Boolean(valueAt(context, "options.session.storeSessionInDatabase")) &&
    !valueAt(context, "options.session.preserveSessionInDatabase")
  );
}

/** Applies `checks` to all reads of sessions through a context of better-auth. */
export function checkDatabaseSessions(context: object, checks: SessionChecks): void {
  // Intercept assignments to `internalAdapter`, because better-auth replaces it after it has
  // initialized the plugins. The replacement needs the checks, too.
  let reader = withChecks(valueAt(context, "internalAdapter") as SessionReader, checks);
  Object.defineProperty(context, "internalAdapter", {
    get: () => reader,
    set: (replacement: SessionReader) => {
      reader = withChecks(replacement, checks);
    },
  });
}

function withChecks(reader: SessionReader, checks: SessionChecks): SessionReader {
  return {
    ...reader,
    findSession: async (...input) => {
      const found = await reader.findSession(...input);
      return found && (await checks.admit(found)) ? found : null;
    },
    findSessions: async (...input) => {
      const sessions = await reader.findSessions(...input);
      const admitted = await Promise.all(sessions.map((found) => checks.admit(found)));
      return sessions.filter((_, index) => admitted[index]);
    },
    listSessions: async (...input) => {
      const sessions = await reader.listSessions(...input);
      const ended = await Promise.all(sessions.map(({ token }) => checks.hasEnded(token)));
      return sessions.filter((_, index) => !ended[index]);
    },
  };
}
