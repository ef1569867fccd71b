/**
 * Stores the sessions and verification tokens of Auth.js (`next-auth`, `@auth/express` and others) in Jeton.
 * Users and their accounts stay in a database, whose adapter you pass as `users`.
 *
 * ```ts
 * NextAuth({ adapter: jetonSessions(tenant, { secret, users: PrismaAdapter(prisma) }), ... });
 * ```
 *
 * A request that is still running at the logout can't write the session back.
 */

import type { Adapter, AdapterSession, VerificationToken } from "@auth/core/adapters";

import { accepted, acceptedOr } from "../refusal.js";
import { LIFETIME_MAX_MS } from "../settings.js";
import { SealedRecords } from "../storage/sealed-records.js";
import { StorageSecrets, type SecretOptions } from "../storage/secrets.js";
import type { Tenant } from "../tenant.js";

export type { Secrets } from "../storage/secrets.js";

/** Options for {@link jetonSessions}. */
export interface SessionsOptions extends SecretOptions {
  /**
   * The Auth.js adapter of the database that holds the users. A session that isn't in Jeton yet is
   * read from this database, and moves to Jeton when Auth.js extends the session's expiry.
   */
  readonly users: Adapter;
  /**
   * Stores the user's id as the subject of each session, so that revoking the subject ends the
   * user's sessions. Default: false.
   */
  readonly namesSubjects?: boolean | undefined;
  /** The prefix of the record kinds. Default `"auth-js:"`. */
  readonly prefix?: string | undefined;
}

type Change = Parameters<NonNullable<Adapter["updateSession"]>>[0];

/**
 * Creates the `adapter` option of Auth.js, for the session strategy `"database"`.
 *
 * @throws JetonError `INVALID_REQUEST` if there is no secret, or it is too short.
 */
export function jetonSessions(tenant: Tenant, options: SessionsOptions): Adapter {
  const { secret, users, namesSubjects = false, prefix = "auth-js:" } = options;
  const secrets = new StorageSecrets(tenant, `${prefix}secret`, secret);
  const sessions = new SealedRecords(tenant, `${prefix}session`, secrets);
  const tokens = new SealedRecords(tenant, `${prefix}verification`, secrets);

  /**
   * Stores a session. Returns `false` if the cluster refuses the write because the session has
   * ended.
   */
  const store = async (
    session: AdapterSession,
    since?: bigint,
    created?: bigint,
  ): Promise<boolean> => {
    const put = await sessions.put(session.sessionToken, JSON.stringify(session), {
      lifetimeMs: remainingLifetimeMs(session),
      // eslint-disable-next-line @typescript-eslint/no-unnecessary-type-conversion -- Some databases have numbers.
      ...(namesSubjects && { roots: { subject: String(session.userId) } }),
      authenticatedAt: since,
      created,
    });
    return acceptedOr(put, "ALREADY", "NOT_FOUND", "REVOKED") !== undefined;
  };

  /** Migrates a session from the database to Jeton, where revocations apply to it. */
  const migrate = async (change: Change): Promise<AdapterSession | null> => {
    const since = await tenant.strict().position();
    const old = await users.getSessionAndUser?.(change.sessionToken);
    if (!old) {
      return null;
    }

    const session = { ...old.session, ...change };
    const isStored = await store(session, since);
    try {
      await users.deleteSession?.(change.sessionToken);
    } catch (error) {
      // Some databases throw when they delete a missing row. Ignore the error if the row is gone,
      // because a concurrent request has then migrated the session.
      if (await users.getSessionAndUser?.(change.sessionToken)) {
        throw error;
      }
    }

    return isStored ? session : null;
  };

  return {
    ...users,
    createSession: async (session) => {
      await store(session);
      return session;
    },
    getSessionAndUser: async (sessionToken) => {
      let found = await sessions.find(sessionToken);
      const old = found === undefined && (await users.getSessionAndUser?.(sessionToken));
      if (old) {
        return old;
      }

      // A concurrent request may have migrated the session between the two reads.
      found ??= await sessions.find(sessionToken);
      if (found?.text === undefined) {
        return null;
      }

      const session = withParsedExpiry(JSON.parse(found.text) as AdapterSession);
      const user = await users.getUser?.(session.userId);
      return user ? { session, user } : null;
    },
    updateSession: async (change) => {
      const found = await sessions.find(change.sessionToken);
      if (found === undefined) {
        return await migrate(change);
      }
      if (found.text === undefined) {
        return null;
      }
      const session = { ...withParsedExpiry(JSON.parse(found.text) as AdapterSession), ...change };
      const { originPosition, createdPosition } = found.record;
      return (await store(session, originPosition, createdPosition)) ? session : null;
    },
    deleteSession: async (sessionToken) => {
      const found = await sessions.findToEnd(sessionToken);
      const old = found === undefined ? await users.getSessionAndUser?.(sessionToken) : undefined;
      await sessions.end(sessionToken);
      if (old) {
        await users.deleteSession?.(sessionToken);
      }
      // Auth.js passes the returned session to its `signOut` event.
      return found?.text === undefined
        ? old?.session
        : withParsedExpiry(JSON.parse(found.text) as AdapterSession);
    },
    createVerificationToken: async (token) => {
      const text = JSON.stringify(token);
      accepted(await tokens.put(keyOf(token), text, { lifetimeMs: remainingLifetimeMs(token) }));
      return token;
    },
    useVerificationToken: async (presented) => {
      const consumed = await tokens.consume(keyOf(presented));
      return consumed.outcome === "refused"
        ? ((await users.useVerificationToken?.(presented)) ?? null)
        : withParsedExpiry(JSON.parse(consumed.text) as VerificationToken);
    },
  };
}

function keyOf({ identifier, token }: Pick<VerificationToken, "identifier" | "token">): string {
  return JSON.stringify([identifier, token]);
}

/** Converts `expires` back to a `Date` after JSON parsing. */
function withParsedExpiry<T extends { readonly expires: Date }>(stored: T): T {
  return { ...stored, expires: new Date(stored.expires) };
}

function remainingLifetimeMs({ expires }: { readonly expires: Date }): number {
  return Math.min(Math.max(1, expires.getTime() - Date.now()), LIFETIME_MAX_MS);
}
