/** The base class of the operation groups. */

import type { Scope } from "./step.js";

/** A group of related operations of one tenant. */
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
