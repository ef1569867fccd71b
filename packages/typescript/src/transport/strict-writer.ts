/**
 * Writes requests whose texts are texts, and whose bytes are bytes.
 *
 * A program without types may pass `undefined`, or an object, where a user's name belongs. The ordinary
 * writer makes "undefined" of it, which would be one user for all who have no name. Of half a surrogate pair it
 * makes U+FFFD, which names another user.
 */

import { BinaryWriter } from "@bufbuild/protobuf/wire";

/** Fields that name nobody, like attributes. A logout must not fail because its reason was cut off. */
const FREE_TEXTS = ["reason", "origin", "proof", "region"];

/** Writes one request. @throws TypeError for a value of the wrong type. */
export class StrictWriter extends BinaryWriter {
  readonly #request: object;

  constructor(request: object) {
    super();
    this.#request = request;
  }

  override string(value: unknown): this {
    if (typeof value === "string" && /\p{Cs}/u.test(value) && hasName(this.#request, value)) {
      throw new TypeError("a name has half of a surrogate pair: it is no Unicode");
    }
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

/** Whether a text is a name in this part of a request. Attributes are maps, and so have no fields. */
function hasName(part: unknown, text: string): boolean {
  return part instanceof Object && !ArrayBuffer.isView(part)
    ? Object.entries(part).some(([field, it]) => !FREE_TEXTS.includes(field) && hasName(it, text))
    : part === text;
}
