/** Values as callers have them, and as protobuf has them. */

import { entriesOf } from "./arguments.js";
import { invalid } from "./error.js";

/** Bytes of a family's id. */
export const FAMILY_BYTES = 16;
/** No bytes: "none" in protobuf. */
export const NO_BYTES: Uint8Array = new Uint8Array();

/** Returns a time, or nothing if there is none. */
export function dateOf(unixMs: bigint | undefined): Date | undefined {
  return unixMs === undefined || unixMs === 0n ? undefined : new Date(Number(unixMs));
}

/** Returns an object without its fields that are empty. */
export function filled<T extends object>(fields: T): { [Name in keyof T]?: NonNullable<T[Name]> } {
  return Object.fromEntries(Object.entries(fields).filter(([, value]) => value)) as object;
}

/** Bytes in hexadecimal digits; nothing if there are none. */
export function hexOf(bytes: Uint8Array): string | undefined {
  return bytes.length === 0 ? undefined : hex(bytes);
}

/** Bytes in hexadecimal digits. */
export function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString("hex");
}

/** A family's id as the cluster has it. */
export function familyBytes(familyId: string, field = "familyId"): Uint8Array {
  if (!/^[0-9a-f]{32}$/iu.test(familyId)) {
    const problem = `is no family's id: ${String(FAMILY_BYTES * 2)} hexadecimal digits`;
    throw invalid({ field, problem });
  }
  return Buffer.from(familyId, "hex");
}

/** Returns bytes as they are, and a text in UTF-8. */
export function bytesOf(given: string | Uint8Array, field: string): Uint8Array {
  if (typeof given !== "string" && !ArrayBuffer.isView(given)) {
    throw invalid({ field, problem: "is neither a text nor bytes" });
  }
  return typeof given === "string" ? Buffer.from(given) : given;
}

/** A duration or count, rounded up; nothing stays nothing. */
export function whole(number: number | undefined, field: string): bigint | undefined {
  if (number === undefined) {
    return undefined;
  }
  if (!Number.isFinite(number) || number < 0) {
    throw invalid({ field, problem: `is ${String(number)}: give a number from 0 on` });
  }
  return BigInt(Math.ceil(number));
}

/** How long the result of work may be handed out. */
const RESULT_MS_MAX = 3_600_000;

/** Checks that before work which can't be repeated. Programs without types may have `null` for the default. */
export function checkResultMs(given: number | null | undefined, field: string): void {
  const ms = given ?? 0;
  if (!(Number.isFinite(ms) && ms >= 0 && ms <= RESULT_MS_MAX)) {
    const words = typeof ms === "number" ? String(ms) : `a ${typeof ms}`;
    const problem = `is ${words}: give a number from 0 to ${String(RESULT_MS_MAX)} (milliseconds)`;
    throw invalid({ field, problem });
  }
}

/** An instant as the cluster has it. */
export function unixMs(instant: Date | null | undefined, field: string): bigint | undefined {
  return instant === undefined ? undefined : whole(Number(instant ?? NaN), field);
}

/** Names and values of one's own. */
export type Attributes = Readonly<Record<string, string>>;

/** Attributes as protobuf has them. */
export function mapOf(attributes: Attributes | undefined): Map<string, string> {
  return new Map(entriesOf(attributes ?? {}));
}
