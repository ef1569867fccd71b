// @ts-check
// The cluster: its health, its traffic and its members. Every node shows the same figures.

import { browse, call } from "./api.js";
import { chart, SAMPLE_MS } from "./chart.js";
import { badge, banner, fill, h, heading } from "./dom.js";
import { table } from "./table.js";
import { count, exact, name, number, rounded, span, trouble, visible } from "./text.js";
import { topology } from "./topology.js";

/** @typedef {import("./api.js").Message} Message */

const EVERY_MS = 3000;
/** @type {Record<string, string>} */
const TONES = { SEVERITY_UNSPECIFIED: "good", SEVERITY_WARNING: "warn" };

/** @param {string} severity */
const tone = (severity) => TONES[severity] ?? "bad";

/** @param {string} calls */
const rate = (calls) => (Number(calls) * 1000) / SAMPLE_MS;

/** @type {import("./table.js").Columns} */
const MEMBERS = {
  Node: (it) => it.nodeId,
  State: (it) => badge(it.tone, it.state),
  Role: (it) => it.role,
  Address: (it) => [
    h("span.whole", {}, name(it.clientAddress)),
    h("small.whole", {}, "for nodes: ", name(it.peerAddress)),
  ],
  "Log entries behind": (it) => !it.isAway && it.lagEntries && number(it.lagEntries),
  "Clock offset": (it) => !it.isAway && it.clockSkewMs && `${number(it.clockSkewMs)} ms`,
  "Up for": (it) => !it.isAway && it.report?.upMs && span(it.report.upMs),
  "Free disk": (it) =>
    !it.isAway && it.report?.diskFreeBytes && `${rounded(it.report.diskFreeBytes / 2 ** 30)} GiB`,
  Version: (it) => name(it.version),
};

/** @param {Message} overview */
function tiles({ activeLogins, activeSessions, samples, backupAtUnixMs, atUnixMs }) {
  const last = samples.at(-1);
  const figures = {
    "Active logins now": number(activeLogins),
    "Sign-on sessions": number(activeSessions),
    "Calls a second": last ? rounded(rate(last.calls)) : "–",
    "Newest known backup":
      backupAtUnixMs > 0 ? `${span(Math.max(0, atUnixMs - backupAtUnixMs))} ago` : "None",
  };
  return h(
    "div.tiles",
    {},
    Object.entries(figures).map(([label, value]) =>
      h("div.card", {}, h("small", {}, label), h("b", {}, value)),
    ),
  );
}

/** @param {Message} overview */
function charts({ samples, atUnixMs }) {
  const now = Number(atUnixMs);
  return [
    chart("Calls a second", samples, now, [
      { label: "All", tone: "accent", value: (it) => rate(it.calls) },
      { label: "Failed", tone: "bad", value: (it) => rate(it.failures) },
    ]),
    chart("Response time in ms", samples, now, [
      { label: "Median", tone: "accent", value: (it) => it.p50Micros / 1000 || NaN },
      { label: "99th percentile", tone: "second", value: (it) => it.p99Micros / 1000 || NaN },
    ]),
    chart("Active logins, counted every 10 s", samples, now, [
      { label: "All tenants", tone: "accent", value: (it) => Number(it.activeLogins) },
    ]),
  ];
}

/**
 * Formats the commands in a node's advice as code. They are in brackets or at the end.
 * @param {string} advice
 */
const withCommands = (advice) =>
  advice
    .split(/(jeton [\w -]+)(?=\)|$)/)
    .map((part, nth) => (nth % 2 ? h("code.whole", {}, part) : part));

/**
 * Describes how many more nodes the cluster can lose, and which voters reduce that number.
 * @param {number | undefined} tolerance
 * @param {Message[]} members
 * @returns {string[]} One sentence, or none if the number is unknown or there is only one node.
 */
function describeTolerance(tolerance, members) {
  // The status reports a member that has just failed only after a few seconds.
  const isOutdated = members.some((member) => member.healthy && !member.counted);
  if (tolerance === undefined || members.length === 1 || isOutdated) return [];

  const unhealthy = members.filter((member) => member.voter && !member.healthy);
  const causes = unhealthy.map((member) => `node ${member.nodeId}`).join(" and ");
  const margin = tolerance > 0 ? `can lose ${count(tolerance, "node")}` : "can't lose another node";
  return [causes ? `It ${margin}, because of ${causes}.` : `It ${margin}.`];
}

async function look() {
  const [status, overview] = await Promise.all([
    call("admin/v1/ClusterService/GetStatus"),
    browse("GetOverview"),
  ]);
  /** @type {Message[]} */
  const members = status.members.map((/** @type {Message} */ member) => {
    const stated = overview.members.find(
      (/** @type {Message} */ it) => it.nodeId === member.nodeId,
    );
    const isAway = stated?.state === "unreachable";
    const leader = isAway ? "ex-leader" : "leader";
    const role = member.leader ? leader : member.voter ? "voter" : "learner";
    return {
      ...member,
      ...stated,
      role,
      tone: tone(stated?.severity),
      isAway,
    };
  });
  const uncounted = members.filter((it) => !it.counted).map((it) => `node ${it.nodeId}`);
  const problem = (/** @type {Message} */ it) => [
    `Node ${status.nodeId} reports: `,
    name(it.what),
    ".",
    it.advice &&
      h(
        "span.advice",
        {},
        h("b", {}, "What to do: "),
        h("bdi", {}, withCommands(visible(it.advice))),
        ".",
      ),
  ];
  return [
    heading(
      "Cluster",
      `These figures cover all tenants, on the nodes that answered at ${exact(overview.atUnixMs)}.`,
    ),
    banner(
      tone(overview.severity),
      overview.summary,
      ...describeTolerance(status.failureTolerance, members),
      ...status.problems.map(problem),
    ),
    status.unprotected.length > 0 &&
      banner("warn", "This node is not protected", ...status.unprotected),
    tiles(overview),
    h("div.figures", {}, charts(overview), topology(members)),
    uncounted.length > 0 &&
      h(
        "p.faint",
        {},
        `The charts leave out ${uncounted.join(" and ")}, whose figures are not available.`,
      ),
    h("h2", {}, "Nodes"),
    table(MEMBERS, members, "The cluster is not formed yet."),
  ];
}

/** Renders the overview, which refreshes itself while it is displayed. */
export async function overview() {
  const page = h("div", {}, await look());
  const refresh = async () => {
    if (!page.isConnected) return;
    if (!document.hidden) {
      const lost = (/** @type {unknown} */ error) => [
        heading("Cluster", "This page keeps trying."),
        banner("bad", "The cluster's state is not known", trouble(error)),
      ];
      fill(page, await look().catch(lost));
    }
    setTimeout(refresh, EVERY_MS);
  };
  setTimeout(refresh, EVERY_MS);
  return page;
}
