/**
 * Sessions and verification tokens of Auth.js (`next-auth`, `@auth/express` and others), in a cluster of Jeton.
 * Users and their accounts stay in a database, whose adapter is given along.
 *
 * ```ts
 * NextAuth({ adapter: jetonSessions(tenant, { secret, users: PrismaAdapter(prisma) }), ... });
 * ```
 *
 * A session that was ended stays so: a request that began before can't store it again.
 */

import type { Adapter, AdapterSession, VerificationToken } from "@auth/core/adapters";

import { accepted, acceptedOr } from "../refusal.js";
import { LIFETIME_MAX_MS } from "../settings.js";
import { SealedRecords } from "../storage/sealed-records.js";
import { StorageSecrets, type SecretOptions } from "../storage/secrets.js";
import type { Tenant } from "../tenant.js";

export type { Secrets } from "../storage/secrets.js";

/** How sessions are stored. */
export interface SessionsOptions extends SecretOptions {
  /**
   * The adapter of the database that has the users. Sessions that aren't here yet are read there, and move when they
   * are extended.
   */
  readonly users: Adapter;
  /** Stores the user's id with each session, so that `revocations` of this subject end them. Default: false. */
  readonly namesSubjects?: boolean | undefined;
  /** What the kinds of the records begin with. Default `"auth-js:"`. */
  readonly prefix?: string | undefined;
}

type Change = Parameters<NonNullable<Adapter["updateSession"]>>[0];

/**
 * The option `adapter`, for the session strategy `"database"`.
 *
 * @throws JetonError `INVALID_REQUEST` if there is no secret, or it is too short.
 */
export function jetonSessions(tenant: Tenant, options: SessionsOptions): Adapter {
  const { secret, users, namesSubjects = false, prefix = "auth-js:" } = options;
  const secrets = new StorageSecrets(tenant, `${prefix}secret`, secret);
  const sessions = new SealedRecords(tenant, `${prefix}session`, secrets);
  const tokens = new SealedRecords(tenant, `${prefix}verification`, secrets);

  /** Stores a session, unless it was ended. */
  const store = async (
    session: AdapterSession,
    since?: bigint,
    created?: bigint,
  ): Promise<boolean> => {
    const put = await sessions.put(session.sessionToken, JSON.stringify(session), {
      lifetimeMs: leftOf(session),
      // eslint-disable-next-line @typescript-eslint/no-unnecessary-type-conversion -- Some databases have numbers.
      ...(namesSubjects && { roots: { subject: String(session.userId) } }),
      authenticatedAt: since,
      created,
    });
    return acceptedOr(put, "ALREADY", "NOT_FOUND", "REVOKED") !== undefined;
  };
  /** Stores a session of the database here, where it can be revoked. */
  const move = async (change: Change): Promise<AdapterSession | null> => {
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
      // Another request may have moved it, too. Some databases then fail, since there is none.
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
      // Another request may have moved it between the two reads.
      found ??= await sessions.find(sessionToken);
      if (found?.text === undefined) {
        return null;
      }
      const session = dated(JSON.parse(found.text) as AdapterSession);
      const user = await users.getUser?.(session.userId);
      return user ? { session, user } : null;
    },
    updateSession: async (change) => {
      const found = await sessions.find(change.sessionToken);
      if (found === undefined) {
        return await move(change);
      }
      if (found.text === undefined) {
        return null;
      }
      const session = { ...dated(JSON.parse(found.text) as AdapterSession), ...change };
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
      // The event `signOut` receives it.
      return found?.text === undefined
        ? old?.session
        : dated(JSON.parse(found.text) as AdapterSession);
    },
    createVerificationToken: async (token) => {
      const text = JSON.stringify(token);
      accepted(await tokens.put(keyOf(token), text, { lifetimeMs: leftOf(token) }));
      return token;
    },
    useVerificationToken: async (shown) => {
      const consumed = await tokens.consume(keyOf(shown));
      return consumed.outcome === "refused"
        ? ((await users.useVerificationToken?.(shown)) ?? null)
        : dated(JSON.parse(consumed.text) as VerificationToken);
    },
  };
}

function keyOf({ identifier, token }: Pick<VerificationToken, "identifier" | "token">): string {
  return JSON.stringify([identifier, token]);
}

/** JSON has no dates. */
function dated<T extends { readonly expires: Date }>(stored: T): T {
  return { ...stored, expires: new Date(stored.expires) };
}

function leftOf({ expires }: { readonly expires: Date }): number {
  return Math.min(Math.max(1, expires.getTime() - Date.now()), LIFETIME_MAX_MS);
}
