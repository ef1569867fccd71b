// @ts-check
// The cluster: its members, its problems and what this node does now.

import { call, metrics } from "./api.js";
import { h, moment, span, table } from "./dom.js";

const EVERY_MS = 2000;
const POINTS = 60;

/** @typedef {Map<string, number>} Series */

/**
 * The sum of all series of a metric.
 * @param {Series} series
 * @param {string} metric
 */
function sum(series, metric) {
  let total = 0;
  for (const [name, value] of series) if (name.split("{")[0] === metric) total += value;
  return total;
}

/**
 * The duration that 99 of 100 operations between two looks did not exceed, in milliseconds.
 * @param {Series} before
 * @param {Series} now
 */
function slowest(before, now) {
  /** @type {Map<number, number>} */
  const buckets = new Map();
  for (const [name, value] of now) {
    const bound = /^jeton_operation_seconds_bucket\{.*le="([^"]+)"/.exec(name)?.[1];
    if (!bound) continue;
    const le = bound === "+Inf" ? Infinity : Number(bound);
    buckets.set(le, (buckets.get(le) ?? 0) + value - (before.get(name) ?? 0));
  }
  const sorted = [...buckets].sort(([a], [b]) => a - b);
  const all = sorted.at(-1)?.[1] ?? 0;
  const found = sorted.find(([, count]) => count >= 0.99 * all);
  return all > 0 && found ? found[0] * 1000 : undefined;
}

/**
 * A line through the newest values.
 * @param {number[]} values
 */
function chart(values) {
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  svg.setAttribute("class", "chart");
  svg.setAttribute("viewBox", `0 0 ${POINTS - 1} 100`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("aria-hidden", "true");
  const path = document.createElementNS("http://www.w3.org/2000/svg", "path");
  const most = Math.max(1, ...values);
  const first = POINTS - values.length;
  const points = values.map((value, nth) => `${first + nth} ${96 - (92 * value) / most}`);
  path.setAttribute("d", points.length > 1 ? `M${points.join("L")}` : "");
  svg.append(path);
  return svg;
}

/** @param {import("./api.js").Message} problem */
function shownProblem(problem) {
  const critical = problem.severity === "SEVERITY_CRITICAL";
  const where = problem.nodeId === "0" ? "" : `Node ${problem.nodeId}: `;
  return h(
    critical ? "div.card.problem.critical" : "div.card.problem.warning",
    {},
    h("p", {}, h("strong", {}, critical ? "Critical. " : "Warning. "), where, problem.what),
    h("p.faint", {}, problem.advice),
  );
}

/** @param {import("./api.js").Message} member */
function memberRow(member) {
  const down = member.reachable === false;
  const state = down ? h("strong.bad", {}, "unreachable") : member.diskFull ? "disk full" : "ok";
  const role = member.leader ? "leader" : member.voter ? "voter" : "learner";
  const { upMs: up, diskFreeBytes: free } = member.report ?? {};
  return [
    member.nodeId,
    member.clientAddress,
    role,
    state,
    member.lagEntries ?? "–",
    member.clockSkewMs === undefined ? "–" : `${member.clockSkewMs} ms`,
    up === undefined ? "–" : span(Number(up) / 1000),
    free === undefined ? "–" : `${(Number(free) / 2 ** 30).toFixed(1)} GiB`,
    member.version,
  ];
}

/** @returns {HTMLElement} */
export function overview() {
  const page = h("div", {}, h("h1", {}, "Cluster"));
  /** @type {number[]} */
  const rates = [];
  /** @type {Series | undefined} */
  let before;
  let lookedAt = 0;
  const look = async () => {
    const [status, now] = await Promise.all([call("admin/v1/ClusterService/GetStatus"), metrics()]);
    const seconds = (performance.now() - lookedAt) / 1000;
    lookedAt = performance.now();
    const done = sum(now, "jeton_operation_seconds_count");
    if (before)
      rates.push(Math.max(0, done - sum(before, "jeton_operation_seconds_count")) / seconds);
    if (rates.length > POINTS) rates.shift();
    const slow = before && slowest(before, now);
    before = now;
    /** @type {import("./api.js").Message[]} */
    const members = status.members ?? [];
    const backup = Math.max(...members.map((it) => Number(it.report?.backupAtUnixMs ?? 0)));
    const counted = now.has("jeton_active_logins_time_seconds");
    const active = (/** @type {string} */ what) =>
      counted ? sum(now, `jeton_active_${what}`).toLocaleString() : "–";
    const figure = (/** @type {string} */ name, /** @type {import("./dom.js").Child} */ value) =>
      h("div.card", {}, h("span.faint", {}, name), h("span.figure", {}, value));
    const heads = [
      "Node",
      "Address",
      "Role",
      "State",
      "Behind",
      "Clock",
      "Up",
      "Free disk",
      "Version",
    ];
    const problems = status.problems ?? [];
    page.replaceChildren(
      h("h1", {}, "Cluster"),
      ...problems.map(shownProblem),
      ...(problems.length === 0 ? [h("p.ok", {}, "No problems.")] : []),
      ...(status.unprotected ?? []).map((/** @type {string} */ words) =>
        h("div.card.problem.warning", {}, h("p", {}, h("strong", {}, "Not protected: "), words)),
      ),
      h(
        "div.figures",
        {},
        figure("Logins", active("families")),
        figure("Sessions", active("sessions")),
        figure("Operations a second", Math.round(rates.at(-1) ?? 0).toLocaleString()),
        figure("99 % within", slow === undefined ? "–" : `${slow.toPrecision(2)} ms`),
        figure("Last backup", backup > 0 ? moment(backup) : "none"),
      ),
      h("div.card", {}, h("span.faint", {}, "Operations a second at this node"), chart(rates)),
      h("h2", {}, "Members"),
      table(heads, members.map(memberRow), "The cluster is not formed yet."),
    );
  };
  repeat(page, look);
  return page;
}

/**
 * Repeats work while the page is shown.
 * @param {HTMLElement} page
 * @param {() => Promise<void>} look
 */
async function repeat(page, look) {
  do {
    try {
      await look();
    } catch (error) {
      page.replaceChildren(h("h1", {}, "Cluster"), h("p.bad", { role: "alert" }, String(error)));
    }
    await new Promise((resolve) => setTimeout(resolve, EVERY_MS));
  } while (page.isConnected);
}
