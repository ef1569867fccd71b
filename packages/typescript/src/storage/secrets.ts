/**
 * The secrets that encrypt an adapter's data. Writes use the first secret, and reads try all secrets.
 *
 * A process with a wrong secret would find no data, and would silently log its users out. Each kind of data therefore
 * has a verifier record that only the right secrets can decrypt, and each process decrypts that record before its
 * first operation.
 */

import { JetonError, invalid } from "../error.js";
import { acceptedOr } from "../refusal.js";
import type { Tenant } from "../tenant.js";
import { digest, Pepper, type Opener, type Secret } from "../tokens/digest.js";

/** One secret, or a list during a rotation. The first secret is used for writes, and all are used for reads. */
export type Secrets = Secret | readonly Secret[];

/** The option that every adapter with sealed data has. */
export interface SecretOptions {
  /**
   * The secret that hashes keys and encrypts values: at least 16 random bytes, or a string such as the output
   * of `openssl rand -base64 32`. All servers need the same secret. The cluster never sees it, and the data
   * is unreadable without it. To rotate it, follow docs/develop/storage-secrets.md.
   */
  readonly secret: Secrets | undefined;
}

/**
 * The refusal codes which mean that another process has changed a record since it was read. The
 * caller should read the record again, and retry.
 */
export const WRITE_CONFLICT_CODES = [
  "VERSION_MISMATCH",
  "NOT_FOUND",
  "ALREADY_EXISTS",
  "EXPIRED",
] as const;

/** The lookup key of the record that each process decrypts to verify its storage secrets. */
const VERIFIER_KEY = "the secrets of this kind";

/** Holds the secrets of one kind of data, and checks that the stored data was sealed with one of them. */
export class StorageSecrets {
  /** One pepper for each storage secret. Writes use the first pepper. */
  readonly peppers: readonly [Pepper, ...Pepper[]];
  readonly #tenant: Tenant;
  readonly #kind: string;
  #verification: Promise<void> | undefined;

  /** @throws JetonError `INVALID_REQUEST` if a secret is missing or too short. */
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
   * Verifies once that the secrets can decrypt the stored data.
   *
   * @throws JetonError `SEAL_UNREADABLE` if it was stored with another secret.
   */
  async check(): Promise<void> {
    this.#verification ??= this.#verifySecrets().catch((error: unknown) => {
      this.#verification = undefined;
      throw error;
    });
    await this.#verification;
  }

  async #verifySecrets(): Promise<void> {
    const { records } = this.#tenant;
    const kind = this.#kind;
    const key = digest(VERIFIER_KEY);
    const openers = this.peppers.map((pepper) => pepper.opener(VERIFIER_KEY));
    const opens = (value: Uint8Array, openers: readonly Opener[]): boolean =>
      openers.some((opener) => records.open(kind, key, value, opener) !== undefined);

    for (;;) {
      // Read the record that verifies the secrets even if the tenant is suspended. Otherwise a
      // process that starts during a suspension couldn't log users out.
      const read = await records.get(kind, key, { includeSuspended: true });
      const verifier = acceptedOr(read, "NOT_FOUND")?.record;
      if (verifier !== undefined && opens(verifier.value, openers.slice(0, 1))) {
        return;
      }
      if (verifier !== undefined && !opens(verifier.value, openers)) {
        const message =
          `the data of ${kind} was stored with another secret: give all processes the same one. ` +
          "To replace it, give [old, new] everywhere, and then [new, old]";
        throw new JetonError("SEAL_UNREADABLE", message);
      }

      // The record that verifies the secrets is missing, or only an older secret decrypts it. Write
      // it so that each of this process's secrets can decrypt it, and check again.
      const value = records.seal(kind, key, "", openers);
      const put = await records.put({ kind, key, value, when: verifier?.version ?? "absent" });
      acceptedOr(put, ...WRITE_CONFLICT_CODES);
    }
  }
}
