/** The number of rounds in race tests: few by default, and more in the full `check`. */

/** A number of rounds for all tests, to search for rare faults. */
const ROUNDS = Number(process.env["JETON_ROUNDS"] ?? 0);

/** Whether the long test run is enabled. */
export const LONG = process.env["LONG"] !== undefined || ROUNDS > 0;

/** Returns the number of rounds for a long or a short run. `JETON_ROUNDS` overrides both. */
export function rounds(long: number, few: number): number {
  return ROUNDS > 0 ? ROUNDS : LONG ? long : few;
}
