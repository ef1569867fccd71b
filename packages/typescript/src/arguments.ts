/**
 * Checks the objects that callers pass, since a program without types may pass anything.
 *
 * A field that is present and unusable is an error. If it counted as left out, a code would never expire, a
 * revocation would hit other users, or a revoked token would be active.
 */

import { types } from "node:util";

import { invalid, type Violation } from "./error.js";

/** The start of 2001. An earlier time was made from the wrong unit. */
export const UNIX_MS_MIN = 978_307_200_000;

/** The fields of a record and of its consumption: one object may serve to put a code and to redeem it. */
const RECORD = `kind key value when created lifetimeMs expiresAt idleMs indexKeys roots familyId preconditions
  authenticatedAt madeFrom guesser revokeOnReplay keepValue`;

/** The options that only some calls read, with the names of those calls. */
const OWN_OPTIONS = Object.entries({
  "pageToken pageSize": "listFamilies listSessions listSessionClients findRecords",
  reason: "revokeFamily revokeWhere endSession suspend requireReauthentication",
  "version created": "deleteRecord",
  change: "touchSession",
  includeEnded: "listSessions",
  includeSuspended: "getRecord findRecords",
  "client binding": "validate",
  "waitMs holder": "acquire",
  ttlMs: "acquire singleFlight",
  "secret resultTtlMs after": "singleFlight",
  not: "vault.get",
  roots: "vault.put",
}).flatMap(([fields, calls]) => names(fields).map((name) => ({ name, calls: names(calls) })));

/** The names of the fields that each sort of object may have. */
const SHAPES = {
  // Of all calls together: see `misplaced`.
  options: names("timeoutMs signal requestId atLeast maxAgeMs").concat(
    OWN_OPTIONS.map(({ name }) => name),
  ),
  family:
    names(`subject client device binding ip attributes payload lifetimeMs idleMs graceMs graceUntilUsed
    authenticatedAt cap session code grant parentFamilyId familyId`),
  familyChange: names("version attributes payload graceMs graceUntilUsed"),
  filter: names("subject client device session grant attributes includeDead"),
  cap: names("max of beyond"),
  binding: names("jkt x5tS256"),
  presenter: names("client binding device ip adopt"),
  session: names(
    `session subject device attributes payload lifetimeMs idleMs authenticatedAt signIn`,
  ),
  sessionChange: names("version attributes payload client signIn"),
  signIn: names("methods context at"),
  record: names(RECORD),
  recordChange: names("version created value lifetimeMs expiresAt indexKeys"),
  lookUp: names("key indexKey"),
  roots: names("subject client session device familyId grant"),
  proof: names("kind issuer id expiresAt issuedAt"),
  revocation: names("where exceptFamilyIds exceptSessions reason"),
  criteria: names("subject client device session region ip attributes createdBefore grant"),
  suspension: names("subject client familyId"),
  claims: names("jti subject client device session familyId position issuedAt"),
  tracked: names("jti subject client device session familyId position issuedAt expiresAt"),
  accessToken: names("jti client expiresAt"),
  transaction: names("when steps otherwise"),
  view: names("maxStalenessMs onStale probeEveryMs silenceMaxMs"),
  guard: names(`tenant keys issuer audience maxStalenessMs clockToleranceMs familyClaim deviceClaim
    log cookie refreshCookie refresh secure cookieDomain cookieMaxAgeMs`),
  watch: names("from signal"),
  vault: names("secret kind marginMs failureMs refreshTimeoutMs"),
};

interface Rule {
  readonly wanted: string;
  readonly holds: (value: unknown) => boolean;
}

/** What a field must be, by its name. Other fields are checked where they are converted or encoded. */
const RULES = new Map([
  ...rule("a text", isText, "subject client device session grant jti familyId kind holder"),
  ...rule("a text", isText, "familyClaim deviceClaim"),
  ...rule("true or false", isBoolean, "graceUntilUsed revokeOnReplay keepValue adopt"),
  ...rule("true or false", isBoolean, "includeDead includeEnded includeSuspended secure"),
  ...rule("a number from 0 on", isAmount, "timeoutMs maxAgeMs waitMs ttlMs marginMs failureMs"),
  ...rule("a number from 0 on", isAmount, "maxStalenessMs probeEveryMs silenceMaxMs"),
  ...rule("a position", (it) => /^\d+$/u.test(String(it)), "position"),
  ...rule("a valid Date", isInstant, "expiresAt issuedAt createdBefore at"),
  ...rule("a list", Array.isArray, "indexKeys exceptFamilyIds exceptSessions methods"),
  ...rule("a plain object", isPlain, "attributes preconditions roots binding cap code madeFrom"),
  ...rule("a plain object", isPlain, "change signIn"),
  ...choice("of", "subject", "subject and client"),
  ...choice("beyond", "evict oldest", "refuse"),
  ...choice("onStale", "deny", "allow"),
]);

/**
 * Returns an object whose fields are all known and usable.
 *
 * @throws JetonError `INVALID_REQUEST`, which names each field that isn't.
 */
export function usable<T>(given: T, shape: keyof typeof SHAPES, path = ""): T {
  if (!isPlain(given)) {
    throw invalid({ field: shape, problem: "is no plain object" });
  }
  const known = SHAPES[shape];
  // An unknown criterion widens a revocation, even as a getter. Other classes may have further getters.
  const violations = Object.keys(shape === "criteria" ? fieldsOf(given) : given)
    .filter((name) => !known.includes(name))
    .map((name) => ({ field: path + name, problem: `is unknown: there are ${known.join(", ")}` }));
  // By name, as the library reads them: a field may be inherited, or a getter of a class.
  for (const name of known) {
    const [rule, value] = [RULES.get(name), Reflect.get(given, name) as unknown];
    if (rule !== undefined && !isMissing(value) && !rule.holds(value)) {
      violations.push({ field: path + name, problem: `is not ${rule.wanted}` });
    }
  }
  if (violations.length > 0) {
    throw invalid(...violations);
  }
  return given;
}

/** Returns the name of an option that has a value, and that only other calls read. */
export function misplaced(options: object, call: string): string | undefined {
  const isGiven = (name: string): boolean => !isMissing(Reflect.get(options, name));
  return OWN_OPTIONS.find(({ name, calls }) => isGiven(name) && !calls.includes(call))?.name;
}

/** Returns the criteria, filters or roots that are named, and whose value is empty in the given sense. */
export function blank(given: object, isBlank: (value: unknown) => boolean, path = ""): Violation[] {
  const problem = "is named without a value: leave it out if you don't mean it";
  return Object.entries(given)
    .filter(([name, value]) => name !== "includeDead" && isBlank(value))
    .map(([name]) => ({ field: path + name, problem }));
}

/** Returns the empty criteria and roots that `Object.entries` overlooks, such as getters of a class. */
export function overlooked(given: object): Violation[] {
  return [...SHAPES.criteria, "familyId"]
    .filter((name) => name in given && !Object.keys(given).includes(name))
    .filter((name) => isEmpty(Reflect.get(given, name)))
    .map((field) => ({ field, problem: "has no usable value, and would stand for all users" }));
}

/** Returns a copy that can be spread. A spread of the original would lose the getters of a class. */
export function fieldsOf<T extends object | undefined>(given: T): T {
  return given && { ...given, ...Object.fromEntries(entriesOf(given)) };
}

/** Like `Object.entries`, but also returns inherited fields and the getters of a class. */
export function entriesOf<T extends object>(given: T): [string, T[keyof T]][] {
  const found = new Set(Object.keys(given));
  for (let it = given; Object.getPrototypeOf(it) !== null; it = Object.getPrototypeOf(it) as T) {
    for (const [name, field] of Object.entries(Object.getOwnPropertyDescriptors<object>(it))) {
      if ("get" in field || (field.enumerable && typeof field.value !== "function")) {
        found.add(name);
      }
    }
  }
  return [...found].map((name) => [name, given[name as keyof T]]);
}

/** Returns a list. @throws JetonError `INVALID_REQUEST` for anything else. */
export function listed<T>(given: readonly T[], field: string): readonly T[] {
  if (!Array.isArray(given)) {
    throw invalid({ field, problem: "is not a list" });
  }
  return given as readonly T[];
}

/** Whether a value is `undefined` or `null`, as a cookie or a user that isn't there. */
export function isMissing(value: unknown): value is undefined | null {
  return value === undefined || value === null;
}

/** Whether a value is missing, or is a text or plain object with nothing in it. */
export function isEmpty(value: unknown): boolean {
  return isMissing(value) || value === "" || (isPlain(value) && entriesOf(value).length === 0);
}

/** Whether a value is a text. */
export function isText(value: unknown): value is string {
  return typeof value === "string";
}

/** Whether the cluster takes a text as a name, such as a subject. Half a surrogate pair has no UTF-8. */
export function isName(text: string): boolean {
  return !/[\p{Cc}\p{Cs}]/u.test(text) && Buffer.byteLength(text) <= 256;
}

function isBoolean(value: unknown): boolean {
  return typeof value === "boolean";
}

function isAmount(value: unknown): boolean {
  return typeof value === "number" && value >= 0;
}

function isInstant(value: unknown): boolean {
  return types.isDate(value) && value.getTime() >= 0;
}

/** The entries of a `Map` or a list would be overlooked. */
function isPlain(value: unknown): value is object {
  return Object.prototype.toString.call(value) === "[object Object]";
}

function names(list: string): readonly string[] {
  return list.split(/\s+/u);
}

function rule(wanted: string, holds: Rule["holds"], fields: string): [string, Rule][] {
  return names(fields).map((name) => [name, { wanted, holds }]);
}

function choice(field: string, ...choices: readonly unknown[]): [string, Rule][] {
  return rule(`"${choices.join('" or "')}"`, (it) => choices.includes(it), field);
}
