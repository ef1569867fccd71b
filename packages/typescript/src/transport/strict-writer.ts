/**
 * Writes requests whose texts are texts, and whose bytes are bytes.
 *
 * A program without types may pass `undefined`, or an object, where a user's name belongs. The ordinary
 * writer makes "undefined" of it, which would be one user for all who have no name.
 */

import { BinaryWriter } from "@bufbuild/protobuf/wire";

/** Writes one request. @throws TypeError for a value of the wrong type. */
export class StrictWriter extends BinaryWriter {
  readonly #request: object;

  constructor(request: object) {
    super();
    this.#request = request;
  }

  override string(value: unknown): this {
    return typeof value === "string" ? super.string(value) : this.#refuse(value, "a text belongs");
  }

  override bytes(value: Uint8Array): this {
    return ArrayBuffer.isView(value) ? super.bytes(value) : this.#refuse(value, "bytes belong");
  }

  /** The error names the field that has this value, if it can be found. */
  #refuse(value: unknown, wanted: string): never {
    const field = Object.entries(this.#request).find(([, it]) => it === value)?.[0];
    const words = `${value === null ? "null" : typeof value} was passed where ${wanted}`;
    throw new TypeError(field === undefined ? words : `${field}: ${words}`);
  }
}
