/**
 * A protobuf writer that checks the types of strings and bytes.
 *
 * The default writer encodes `undefined` as "undefined", so all calls with a missing subject would
 * refer to the same user. It also replaces a lone surrogate with U+FFFD, which would identify a
 * different user.
 */

import { BinaryWriter } from "@bufbuild/protobuf/wire";

/**
 * Free-text fields, in which lone UTF-16 surrogates are allowed. Truncating a string can split a
 * surrogate pair, and a logout must not fail because its `reason` was truncated.
 */
const FREE_TEXT_FIELDS = ["reason", "origin", "proof", "region"];

/** Writes one request. @throws TypeError for a value of the wrong type. */
export class StrictWriter extends BinaryWriter {
  readonly #request: object;

  constructor(request: object) {
    super();
    this.#request = request;
  }

  override string(value: unknown): this {
    if (
      typeof value === "string" &&
      /\p{Cs}/u.test(value) &&
      occursInIdentifier(this.#request, value)
    ) {
      throw new TypeError("a name has half of a surrogate pair: it is not valid Unicode");
    }
    return typeof value === "string" ? super.string(value) : this.#refuse(value, "a text belongs");
  }

  override bytes(value: Uint8Array): this {
    return ArrayBuffer.isView(value) ? super.bytes(value) : this.#refuse(value, "bytes belong");
  }

  /** Throws a type error that names the value's field, if the field can be found. */
  #refuse(value: unknown, wanted: string): never {
    const field = Object.entries(this.#request).find(([, fieldValue]) => fieldValue === value)?.[0];
    const message = `${value === null ? "null" : typeof value} was passed where ${wanted}`;
    throw new TypeError(field === undefined ? message : `${field}: ${message}`);
  }
}

/**
 * Returns whether `text` is the value of a request field other than the `FREE_TEXT_FIELDS`.
 * Attributes are stored in a `Map`, which this function doesn't search.
 */
function occursInIdentifier(part: unknown, text: string): boolean {
  return part instanceof Object && !ArrayBuffer.isView(part)
    ? Object.entries(part).some(
        ([field, fieldValue]) =>
          !FREE_TEXT_FIELDS.includes(field) && occursInIdentifier(fieldValue, text),
      )
    : part === text;
}
