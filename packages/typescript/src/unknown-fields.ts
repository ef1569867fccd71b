/**
 * Distinguishes a misspelt field of an argument from a harmless extra field.
 *
 * Programs often pass an object that has more fields than the call reads, such as a login with an
 * `email`. But if `lifetime` were ignored in the same way, a code would never expire.
 */

/** Names that other libraries and JWTs use, each with the fields that it may stand for. */
const SYNONYMS = new Map(
  Object.entries({
    sub: ["subject"],
    user: ["subject"],
    azp: ["client"],
    sid: ["session"],
    fid: ["familyId"],
    jpos: ["position"],
    iat: ["issuedAt", "position"],
    cnf: ["binding"],
    jkt: ["binding"],
    ttl: ["lifetimeMs", "expiresAt"],
    exp: ["expiresAt", "lifetimeMs"],
    expires: ["expiresAt", "lifetimeMs"],
    expiresIn: ["lifetimeMs", "expiresAt"],
    maxAge: ["lifetimeMs", "expiresAt"],
    version: ["when"],
    when: ["version"],
  }).map(([name, fields]) => [stemOf(name), fields]),
);

/** Shorter words often differ by one letter without being related. */
const TYPO_LENGTH_MIN = 5;

/**
 * Returns whether the unknown field `name` probably stands for one of the `known` fields, which
 * `input` lacks.
 */
export function isMisspelt(name: string, input: object, known: readonly string[]): boolean {
  const stem = stemOf(name);
  const synonyms = SYNONYMS.get(stem) ?? [];
  const intended = known.filter(
    (field) => synonyms.includes(field) || isSimilar(stem, stemOf(field)),
  );
  return intended.length > 0 && intended.every((field) => Reflect.get(input, field) === undefined);
}

/** Removes a name's case, separators and suffix: `lifetime_s` and `lifetimeMs` have one stem. */
function stemOf(name: string): string {
  const letters = name.toLowerCase().replaceAll(/[_-]/gu, "");
  return letters.replace(
    /(?<=.{3})(?:s?at(?:position|unixms)?|ms|millis|seconds|secs?|id|s)$/u,
    "",
  );
}

/** Returns whether two words are equal, except for one missing, wrong or transposed letter. */
function isSimilar(first: string, second: string): boolean {
  if (first === second || Math.max(first.length, second.length) < TYPO_LENGTH_MIN) {
    return first === second;
  }

  let same = 0;
  while (first[same] === second[same]) {
    same++;
  }
  const left = first.slice(same);
  const right = second.slice(same);
  const transposed = left.charAt(1) + left.charAt(0) + left.slice(2);
  return (
    left.slice(1) === right ||
    left === right.slice(1) ||
    left.slice(1) === right.slice(1) ||
    transposed === right
  );
}
