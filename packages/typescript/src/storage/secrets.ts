/**
 * The secrets that an adapter stores its data with: the first one stores, all of them read.
 *
 * A process with a wrong secret would find nothing, and log its users out without a reason. So each kind of data
 * has one record that only the right secrets open, and each process checks it first.
 */

import { JetonError, invalid } from "../error.js";
import { acceptedOr } from "../refusal.js";
import type { Tenant } from "../tenant.js";
import { digest, Pepper, type Opener, type Secret } from "../tokens/digest.js";

/** One secret, or the new one and those that it replaces. */
export type Secrets = Secret | readonly Secret[];

/** The option that every adapter with sealed data has. */
export interface SecretOptions {
  /**
   * The secret that digests keys and seals values: at least 16 random bytes, or a text as random, as
   * `openssl rand -base64 32` prints it. The same for all servers. The cluster never sees it, and without it the
   * stored data is unreadable. To replace it, follow docs/develop/storage-secrets.md.
   */
  readonly secret: Secrets | undefined;
}

/** The refusals which mean that another process has changed a record since it was read: read it again. */
export const OVERTAKEN = ["VERSION_MISMATCH", "NOT_FOUND", "ALREADY_EXISTS", "EXPIRED"] as const;

/** What the record is called that shows which secrets are right. */
const NAME = "the secrets of this kind";

/** Holds the secrets of one kind of data, and checks that the stored data was sealed with one of them. */
export class StorageSecrets {
  /** The first one stores. */
  readonly peppers: readonly [Pepper, ...Pepper[]];
  readonly #tenant: Tenant;
  readonly #kind: string;
  #checked: Promise<void> | undefined;

  /** @throws JetonError `INVALID_REQUEST` if there is none, or one is too short. */
  constructor(tenant: Tenant, kind: string, secrets: Secrets | undefined) {
    const all = [secrets].flat() as readonly (Secret | undefined)[];
    const [first, ...older] = all.filter((secret) => secret !== undefined);
    if (first === undefined || older.length + 1 < all.length) {
      const problem = "is missing: give what `openssl rand -base64 32` prints, the same everywhere";
      throw invalid({ field: "secret", problem });
    }
    this.peppers = [Pepper.of(first), ...older.map((secret) => Pepper.of(secret))];
    this.#tenant = tenant.strict();
    this.#kind = kind;
  }

  /**
   * Asks the cluster once whether stored data can be read.
   *
   * @throws JetonError `SEAL_UNREADABLE` if it was stored with another secret.
   */
  async check(): Promise<void> {
    this.#checked ??= this.#compare().catch((error: unknown) => {
      this.#checked = undefined;
      throw error;
    });
    await this.#checked;
  }

  async #compare(): Promise<void> {
    const { records } = this.#tenant;
    const [kind, key] = [this.#kind, digest(NAME)];
    const openers = this.peppers.map((pepper) => pepper.opener(NAME));
    const opens = (value: Uint8Array, openers: readonly Opener[]): boolean =>
      openers.some((opener) => records.open(kind, key, value, opener) !== undefined);
    for (;;) {
      // A process that starts while the tenant is suspended must be able to log users out.
      const read = await records.get(kind, key, { includeSuspended: true });
      const known = acceptedOr(read, "NOT_FOUND")?.record;
      if (known !== undefined && opens(known.value, openers.slice(0, 1))) {
        return;
      }
      if (known !== undefined && !opens(known.value, openers)) {
        const message =
          `the data of ${kind} was stored with another secret: give all processes the same one. ` +
          "To replace it, give [old, new] everywhere, and then [new, old]";
        throw new JetonError("SEAL_UNREADABLE", message);
      }
      // The first process of all, or the first one with a new secret.
      const value = records.seal(kind, key, "", openers);
      const put = await records.put({ kind, key, value, when: known?.version ?? "absent" });
      acceptedOr(put, ...OVERTAKEN);
    }
  }
}
