/** The base class of the operation groups. */

import type { Scope } from "./step.js";

/** A group of related operations of one tenant. */
export abstract class Operations {
  readonly #scope: Scope;

  /** @internal */
  constructor(scope: Scope) {
    this.#scope = scope;
  }

  /**
   * The scope that sends the tenant's requests. It is a getter, so that printing this object doesn't reveal the
   * client's settings. @internal
   */
  protected get scope(): Scope {
    return this.#scope;
  }
}
