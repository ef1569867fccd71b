// @ts-check
// A diagram of the nodes, their round-trip times, and the replication from the leader.

import { h, svg } from "./dom.js";
import { rounded } from "./text.js";

/** @typedef {import("./api.js").Message} Message */

const RADIUS = 35;

/**
 * @param {Message} from
 * @param {Message} to
 */
function link(from, to) {
  const trip = (/** @type {Message} */ a, /** @type {Message} */ b) =>
    a.roundTrips.find((/** @type {Message} */ it) => it.nodeId === b.nodeId)?.micros;
  const micros = trip(from, to) ?? trip(to, from);
  const isBroken = from.isAway || to.isAway;
  const [dx, dy] = [to.x - from.x, to.y - from.y];
  const transform = `translate(${from.x} ${from.y}) rotate(${(Math.atan2(dy, dx) * 180) / Math.PI})`;
  const kind = isBroken ? "broken" : from.leader ? "replicates" : "idle";
  const d = `M${RADIUS} 0H${Math.hypot(dx, dy) - RADIUS - 3}${kind === "replicates" ? "m-7 -5l7 5l-7 5" : ""}`;
  const label = !isBroken && micros !== undefined && `${rounded(micros / 1000)} ms`;
  return [
    svg(`path.${kind}`, { d, transform }),
    svg("text.trip", { x: from.x + dx / 2, y: from.y + dy / 2 + 4 }, label),
  ];
}

/** @param {Message[]} members Each with its role and the tone of its state. */
export function topology(members) {
  const spread = members.length > 1 ? 1 : 0;
  const placed = members.map((member, nth) => {
    const angle = 2 * Math.PI * (nth / members.length + (members.length === 2 ? 0.75 : 0));
    const [middle, height] = members.length === 3 ? [140, 100] : [115, 77];
    return /** @type {Message} */ ({
      ...member,
      x: 180 + spread * 135 * Math.sin(angle),
      y: middle - spread * height * Math.cos(angle),
    });
  });
  placed.sort((a, b) => b.leader - a.leader);
  // With more than three nodes, draw only the first node's links, to avoid clutter.
  const starts = placed.slice(0, members.length > 3 ? 1 : undefined);
  const links = starts.flatMap((from, nth) => placed.slice(nth + 1).map((to) => link(from, to)));
  const nodes = placed.map(({ x, y, tone, nodeId, role }) =>
    svg(
      `g.${tone}`,
      {},
      svg("circle", { cx: x, cy: y, r: RADIUS }),
      svg("text.id", { x, y: y - 2 }, `Node ${nodeId}`),
      svg("text", { x, y: y + 13 }, role),
    ),
  );
  return h(
    "figure.card.topology",
    {},
    h("figcaption", {}, "Replication and round trips"),
    svg(
      "svg",
      { viewBox: "0 0 360 230", role: "img", "aria-label": "The nodes of the table below" },
      links,
      nodes,
    ),
  );
}
