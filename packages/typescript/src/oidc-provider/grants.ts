/**
 * Ends everything that belongs to a grant, and reads a grant together with its code or refresh token.
 *
 * Only the token names its grant. So the grant's record has its latest token as an index key. That is a hint: if it
 * is missing, as after a write by release 0.2.0, the grant is read after the token.
 */

import { accepted } from "../refusal.js";
import type { Tenant } from "../tenant.js";
import type { Pepper } from "../tokens/digest.js";
import { openRequest } from "./request.js";

/** Names, reads ahead and revokes the grants of one provider. The adapters of all models share it. */
export class Grants {
  readonly #tenant: Tenant;
  readonly #kind: string;
  readonly #peppers: readonly [Pepper, ...Pepper[]];
  /** Those that will be ended when this turn of the event loop is over. */
  readonly #next = new Map<string, Promise<void>>();

  constructor(tenant: Tenant, kind: string, peppers: readonly [Pepper, ...Pepper[]]) {
    this.#tenant = tenant;
    this.#kind = kind;
    this.#peppers = peppers;
  }

  /** What the cluster calls a grant: not its id. */
  nameOf(grantId: string, pepper: Pepper = this.#peppers[0]): string {
    return Buffer.from(pepper.digest(`grant:${grantId}`).expose()).toString("base64url");
  }

  /** Makes a token the hint of its grant. A grant that has ended refuses that, which is no error. */
  async hint(grantId: string | undefined, token: string): Promise<void> {
    if (grantId !== undefined && openRequest() !== undefined) {
      const [pepper] = this.#peppers;
      const indexKeys = [pepper.digest(token)];
      await this.#tenant.records.update(this.#kind, pepper.digest(grantId), { indexKeys });
    }
  }

  /** Reads the grant that has this hint, if this request is for the token endpoint. */
  async readAhead(token: string): Promise<void> {
    const request = openRequest();
    if (request?.context.oidc?.route === "token") {
      const read = await this.#tenant.records.newest(this.#kind, this.#peppers[0].digest(token));
      request.grant = read.outcome === "found" ? read.record.value : undefined;
    }
  }

  /** Returns once what this request has read ahead, if it is this grant: no other id opens it. */
  take(grantId: string): string | undefined {
    const [request, [pepper]] = [openRequest(), this.#peppers];
    if (request?.grant === undefined) {
      return undefined;
    }
    const key = pepper.digest(grantId);
    const text = this.#tenant.records.open(this.#kind, key, request.grant, pepper.opener(grantId));
    request.grant = undefined;
    return text && Buffer.from(text).toString();
  }

  /**
   * Ends tokens and codes of all models. The provider calls this once for each model, all at the same time: these
   * calls share one revocation.
   */
  async end(grantId: string): Promise<void> {
    const ending = this.#next.get(grantId) ?? this.#begin(grantId);
    this.#next.set(grantId, ending);
    await ending;
  }

  async #begin(grantId: string): Promise<void> {
    await Promise.resolve();
    // A call that comes from here on must also end what was made since.
    this.#next.delete(grantId);
    for (const pepper of this.#peppers) {
      const grant = this.nameOf(grantId, pepper);
      accepted(await this.#tenant.revocations.revoke({ where: { grant } }));
    }
  }
}
