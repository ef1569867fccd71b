/** Redacts secrets, so that they don't appear in logs, errors or serialized responses. */

import { inspect } from "node:util";

/** The base class of secrets. Printing or serializing one reveals only its type name. */
export abstract class Hidden {
  readonly #name: string;

  constructor(name: string) {
    this.#name = name;
  }

  /** Returns a redacted placeholder. */
  toString(): string {
    return `${this.#name}(…)`;
  }

  /** Returns a redacted placeholder for `JSON.stringify`. */
  toJSON(): string {
    return this.toString();
  }

  /** Returns a redacted placeholder for `console.log`. @internal */
  [inspect.custom](): string {
    return this.toString();
  }
}
