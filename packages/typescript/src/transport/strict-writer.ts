/**
 * A protobuf writer that checks the types of strings and bytes.
 *
 * The default writer encodes `undefined` as "undefined", which would merge all users without a name. It also
 * replaces a lone surrogate with U+FFFD, which would identify a different user.
 */

import { BinaryWriter } from "@bufbuild/protobuf/wire";

/** Free-text fields, which may contain lone surrogates. A logout must not fail because its reason was truncated. */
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

/** Returns whether a string occurs in an identifying field of a request. Attributes are maps, and are skipped. */
function occursInIdentifier(part: unknown, text: string): boolean {
  return part instanceof Object && !ArrayBuffer.isView(part)
    ? Object.entries(part).some(
        ([field, fieldValue]) =>
          !FREE_TEXT_FIELDS.includes(field) && occursInIdentifier(fieldValue, text),
      )
    : part === text;
}
