// @ts-check
// People: their sessions and logins, why these ended, and how to end them.

import { call, list } from "./api.js";
import { confirm, count, field, filled, h, moment, span } from "./dom.js";

/** @typedef {import("./api.js").Message} Message */

const TENANT = "jeton-tenant";

/** @param {...string} parts */
const link = (...parts) => `#/${parts.map(encodeURIComponent).join("/")}`;

/** The tenant that was asked for last. */
export const usualTenant = () => localStorage.getItem(TENANT) ?? "default";

/** @returns {HTMLElement} */
export function search() {
  const go = (/** @type {Event} */ event) => {
    const { tenant = "", subject = "" } = filled(event);
    localStorage.setItem(TENANT, tenant);
    location.hash = link("person", tenant, subject);
  };
  return h(
    "div",
    {},
    h("h1", {}, "People"),
    h(
      "form.card",
      { onsubmit: go },
      field("Tenant", { name: "tenant", required: true, value: usualTenant() }),
      field("Person, as your server names them (sub)", { name: "subject", required: true }),
      h("button.main", {}, "Show"),
    ),
  );
}

/**
 * Why something is not active, in words.
 * @param {Message} dead
 */
function ended(dead) {
  const { revoked, expired } = dead;
  const at = revoked?.atUnixMs ?? expired?.idleUnixMs;
  /** @type {Record<string, string>} */
  const causes = {
    CAUSE_FAMILY: "it was revoked",
    CAUSE_TOKEN: "its token was revoked, as at a logout",
    CAUSE_REUSE: "a spent refresh token was presented again: it may have been stolen",
    CAUSE_CUTOFF: "everything that matches it was revoked",
    CAUSE_PREDICATE: "everything that matches it was revoked",
    CAUSE_REAUTHENTICATION: "the person has to sign in again",
    CAUSE_SESSION: "the session ended",
    CAUSE_SUSPENSION: "it is suspended, and can continue later",
    CAUSE_EVICTED: "a newer login took its place, because their number is limited",
    CAUSE_CODE_REPLAY: "its authorization code was presented again: it may have been stolen",
  };
  const unused = expired?.idleUnixMs !== expired?.absoluteUnixMs;
  const why = expired
    ? unused
      ? "it was not used in time"
      : "its lifetime was over"
    : revoked?.position === "0"
      ? "what it belongs to has expired"
      : (causes[revoked?.cause] ?? dead.message);
  const reason = revoked?.reason ? ` Reason: ${revoked.reason}` : "";
  return h("p.bad", {}, "Ended ", at ? moment(at) : "", `: ${why}.${reason}`);
}

/** @param {Message} of */
const attributes = (of) =>
  Object.entries(of.attributes ?? {})
    .map(([name, value]) => `${name}: ${value}`)
    .join(", ");

/**
 * @param {string} tenant
 * @param {string} subject
 * @param {boolean} mayEnd
 * @returns {Promise<HTMLElement>}
 */
export async function person(tenant, subject, mayEnd) {
  const [sessions, known] = await Promise.all([
    list(
      "v1/SessionService/ListSessions",
      { tenant, subject, includeEnded: true },
      (answer) => answer.page.sessions,
    ),
    remembered(tenant, subject),
  ]);
  const families = known.listed;
  const ids = new Set(families.map((it) => it.familyId));
  /** The logins that only the history knows, with their clients. */
  const earlier = new Map(
    known.events
      .filter((/** @type {Message} */ it) => !ids.has(it.familyId))
      .map((/** @type {Message} */ it) => [it.familyId, it]),
  );
  const open = (/** @type {Message} */ it) =>
    h("a", { href: link("login", tenant, subject, it.familyId) }, it.client);
  const again = () => window.dispatchEvent(new HashChangeEvent("hashchange"));
  const end = async (
    /** @type {string} */ title,
    /** @type {string} */ method,
    /** @type {Message} */ what,
  ) => {
    const words = ["It is refused everywhere as soon as this is done."];
    const done = await confirm(title, words, "End it", (reason) =>
      call(method, { tenant, reason, ...what }),
    );
    if (done) again();
  };
  const complain = (/** @type {Error} */ error) => window.alert(error.message);
  const everything = async (/** @type {string[]} */ ...exceptSessions) => {
    const where = "v1/RevocationService/RevokeWhere";
    const what = { tenant, subject, exceptSessions };
    const { matched } = await call(where, { ...what, dryRun: true });
    const words = [
      `This ends ${count(matched.families, "login")} and ${count(matched.sessions, "session")} of ${subject}.`,
      "Access tokens are refused, too, by services that check revocations.",
    ];
    const work = (/** @type {string} */ reason) => call(where, { ...what, reason });
    const title = exceptSessions.length ? "Log out everywhere else" : "Log out everywhere";
    if (await confirm(title, words, title, work)) again();
  };
  const active = [...sessions, ...families].filter((it) => !it.dead).length;
  const newest = (/** @type {Message} */ a, /** @type {Message} */ b) =>
    Number(Boolean(a.dead)) - Number(Boolean(b.dead)) ||
    Number(b.createdAtUnixMs) - Number(a.createdAtUnixMs);
  const session = (/** @type {Message} */ it) =>
    item(
      it,
      it.device || "Unknown device",
      [
        "Signed in ",
        moment(it.createdAtUnixMs),
        ", last seen ",
        moment(it.touchedAtUnixMs),
        it.proof?.methods?.length ? `, by ${it.proof.methods.join(" and ")}` : "",
        `, in ${count(it.clients, "app")}`,
      ],
      mayEnd &&
        (() => end("End this session", "v1/SessionService/EndSession", { session: it.session })),
      mayEnd && active > 1 && (() => everything(it.session).catch(complain)),
    );
  const family = (/** @type {Message} */ it) =>
    item(
      it,
      open(it),
      [
        it.device ? `On ${it.device}. ` : "",
        "Signed in ",
        moment(it.createdAtUnixMs),
        ...(it.generation === "0" ? [] : [", last refreshed ", moment(it.rotatedAtUnixMs)]),
        it.ip ? ` from ${it.ip}` : "",
      ],
      mayEnd &&
        (() =>
          end("End this login", "v1/RevocationService/RevokeFamily", { familyId: it.familyId })),
    );
  return h(
    "div",
    {},
    h("h1", {}, subject),
    mayEnd &&
      active > 0 &&
      h("button.ends", { onclick: () => everything().catch(complain) }, "Log out everywhere…"),
    h("h2", {}, "Sessions"),
    sessions.length
      ? sessions.sort(newest).map(session)
      : h("p.faint", {}, "None in the last day."),
    h("h2", {}, "Apps with a login"),
    families.length ? families.sort(newest).map(family) : h("p.faint", {}, "None in the last day."),
    earlier.size > 0 && h("h2", {}, "Earlier logins"),
    [...earlier.values()]
      .reverse()
      .map((it) =>
        h("div.card.item", {}, h("p", {}, open(it), " ended. Last event: ", moment(it.atUnixMs))),
      ),
  );
}

/**
 * @param {Message} it
 * @param {import("./dom.js").Child} title
 * @param {import("./dom.js").Child[]} words
 * @param {false | (() => unknown)} end
 * @param {false | (() => unknown)} endOthers
 */
function item(it, title, words, end, endOthers = false) {
  const extra = attributes(it);
  return h(
    it.dead ? "div.card.item.ended" : "div.card.item",
    {},
    h(
      "div",
      {},
      h("strong", {}, title),
      h("p.faint", {}, words),
      extra && h("p.faint", {}, extra),
      it.dead && ended(it.dead),
    ),
    !it.dead && endOthers && h("button.ends", { onclick: endOthers }, "End all others…"),
    !it.dead && end && h("button.ends", { onclick: end }, "End"),
  );
}

/**
 * What the cluster lists of a person's logins, and what nodes remember of them for longer.
 * @param {string} tenant
 * @param {string} subject
 */
async function remembered(tenant, subject) {
  const [listed, history] = await Promise.all([
    list(
      "v1/TokenService/ListFamilies",
      { tenant, filter: { subject, includeDead: true } },
      (answer) => answer.page.families,
    ),
    // The page is useful without it.
    call("v1/SubjectService/GetLoginHistory", { tenant, subject }).catch(() => ({})),
  ]);
  /** @type {Message} */
  const { events = [], logins = [], members = [] } = history;
  const families = new Map([...logins, ...listed].map((it) => [it.familyId, it]));
  return { listed, families, events, members };
}

/**
 * An event in the life of a login, in words.
 * @param {Message} event
 */
function happened(event) {
  const { reused, revoked, refreshedAfterMs } = event;
  const place = [event.ip && ` from ${event.ip}`, event.device && ` on ${event.device}`];
  if (revoked) return [ended({ revoked })];
  const what = reused
    ? "A spent refresh token was presented again"
    : refreshedAfterMs
      ? `Refreshed after ${span(Number(refreshedAfterMs) / 1000)}`
      : "Signed in";
  const exchanged =
    reused?.ageMs && `, ${span(Number(reused.ageMs) / 1000)} after it was exchanged`;
  return [what, " ", moment(event.atUnixMs), ...place, exchanged, "."];
}

/**
 * The life of one login.
 * @param {string} tenant
 * @param {string} subject
 * @param {string} familyId
 * @returns {Promise<HTMLElement>}
 */
export async function login(tenant, subject, familyId) {
  const known = await remembered(tenant, subject);
  const family = known.families.get(familyId);
  const events = known.events.filter((/** @type {Message} */ it) => it.familyId === familyId);
  const client = family?.client ?? events[0]?.client;
  if (!client) throw new Error("This login is not known any more.");
  const refreshed = Number(family?.generation ?? 0);
  const who = h("a", { href: link("person", tenant, subject) }, subject);
  const event = (/** @type {import("./dom.js").Child[]} */ ...words) => h("li", {}, words);
  const begun = Number(family?.createdAtUnixMs ?? events[0]?.atUnixMs);
  const isWhole = known.members.some(
    (/** @type {Message} */ it) => Number(it.sinceUnixMs) > 0 && Number(it.sinceUnixMs) <= begun,
  );
  return h(
    "div",
    {},
    h("h1", {}, `Login at ${client}`),
    h(
      "p",
      {},
      "Of ",
      who,
      family?.device && ` on ${family.device}`,
      family && attributes(family) && ` (${attributes(family)})`,
    ),
    h(
      "ol.life",
      {},
      family &&
        !events.some((/** @type {Message} */ it) => it.signedInUntilUnixMs) &&
        event("Signed in ", moment(family.createdAtUnixMs), "."),
      // The end of a login that the cluster still knows is below.
      events
        .filter((/** @type {Message} */ it) => !it.revoked || !family)
        .map((/** @type {Message} */ it) => event(...happened(it))),
      refreshed > 0 &&
        event(
          `Refreshed ${refreshed === 1 ? "once" : `${refreshed} times`}, last `,
          moment(family?.rotatedAtUnixMs),
          family?.ip && ` from ${family.ip}`,
          ".",
        ),
      family &&
        (family.dead
          ? event(ended(family.dead))
          : event("Ends ", moment(family.idleExpiresAtUnixMs), " if it is not refreshed before.")),
    ),
    !isWhole &&
      h("p.faint", {}, "No node has the whole history of this login, so events may be missing."),
  );
}
