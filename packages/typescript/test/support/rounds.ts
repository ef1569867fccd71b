/** The number of rounds in race tests: few by default, and more in the full `check`. */

/** Overrides the number of rounds in all race tests, to search for rare failures. 0 keeps the defaults. */
const ROUNDS = Number(process.env["JETON_ROUNDS"] ?? 0);

/** Whether the long test run is enabled. */
export const LONG = process.env["LONG"] !== undefined || ROUNDS > 0;

/** Returns the number of rounds for a long or a short run. `JETON_ROUNDS` overrides both. */
export function rounds(long: number, few: number): number {
  return ROUNDS > 0 ? ROUNDS : LONG ? long : few;
}
