/** What the groups of a tenant's operations have in common. */

import type { Scope } from "./step.js";

/** Some of a tenant's operations. */
export abstract class Operations {
  readonly #scope: Scope;

  /** @internal */
  constructor(scope: Scope) {
    this.#scope = scope;
  }

  /** A getter, so that printing the operations doesn't print the client's settings. @internal */
  protected get scope(): Scope {
    return this.#scope;
  }
}
