/** Conversions between API values and protobuf values. */

import { entriesOf } from "./arguments.js";
import { invalid } from "./error.js";

/** The length of a family id. */
export const FAMILY_BYTES = 16;
/** The empty byte array, which means "unset" in protobuf. */
export const NO_BYTES: Uint8Array = new Uint8Array();

/** Converts Unix milliseconds to a `Date`. Returns `undefined` for 0 or an unset value. */
export function dateOf(unixMs: bigint | undefined): Date | undefined {
  return unixMs === undefined || unixMs === 0n ? undefined : new Date(Number(unixMs));
}

/** Returns an object without its fields that are empty. */
export function omitEmpty<T extends object>(
  fields: T,
): { [Name in keyof T]?: NonNullable<T[Name]> } {
  return Object.fromEntries(Object.entries(fields).filter(([, value]) => value)) as object;
}

/** Encodes bytes as hexadecimal, or returns `undefined` if they are empty. */
export function hexOf(bytes: Uint8Array): string | undefined {
  return bytes.length === 0 ? undefined : hex(bytes);
}

/** Encodes bytes as hexadecimal. */
export function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString("hex");
}

/** Decodes a hexadecimal family id. Throws `INVALID_REQUEST` if it is malformed. */
export function familyBytes(familyId: string, field = "familyId"): Uint8Array {
  if (!/^[0-9a-f]{32}$/iu.test(familyId)) {
    const problem = `is not a family id: expected ${String(FAMILY_BYTES * 2)} hexadecimal digits`;
    throw invalid({ field, problem });
  }
  return Buffer.from(familyId, "hex");
}

/** Encodes a string as UTF-8, and returns bytes unchanged. */
export function bytesOf(input: string | Uint8Array, field: string): Uint8Array {
  if (typeof input !== "string" && !ArrayBuffer.isView(input)) {
    throw invalid({ field, problem: "is neither a text nor bytes" });
  }
  return typeof input === "string" ? Buffer.from(input) : input;
}

/** Rounds an optional, non-negative number up to a bigint. */
export function toUnsigned(number: number | undefined, field: string): bigint | undefined {
  if (number === undefined) {
    return undefined;
  }
  if (!Number.isFinite(number) || number < 0) {
    throw invalid({ field, problem: `is ${String(number)}: give a non-negative number` });
  }
  return BigInt(Math.ceil(number));
}

/** The longest time for which the cluster caches a result of `singleFlight`. */
const RESULT_MS_MAX = 3_600_000;

/**
 * Validates the time for which a shared result is cached. Call it before starting work that can't
 * be repeated, such as a refresh. `null` is valid, and selects the default.
 */
export function checkResultMs(input: number | null | undefined, field: string): void {
  const ms = input ?? 0;
  if (!(Number.isFinite(ms) && ms >= 0 && ms <= RESULT_MS_MAX)) {
    const message = typeof ms === "number" ? String(ms) : `a ${typeof ms}`;
    const problem = `is ${message}: give a number from 0 to ${String(RESULT_MS_MAX)} (milliseconds)`;
    throw invalid({ field, problem });
  }
}

/** Converts an optional `Date` to Unix milliseconds. */
export function unixMs(instant: Date | null | undefined, field: string): bigint | undefined {
  return instant === undefined ? undefined : toUnsigned(Number(instant ?? NaN), field);
}

/** Application-defined key-value pairs. */
export type Attributes = Readonly<Record<string, string>>;

/** Converts attributes to a protobuf map. */
export function mapOf(attributes: Attributes | undefined): Map<string, string> {
  return new Map(entriesOf(attributes ?? {}));
}
