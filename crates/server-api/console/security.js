// @ts-check
// Shows who may call the cluster, and how each node is protected.

import { call } from "./api.js";
import { badge, h, heading } from "./dom.js";
import { table } from "./table.js";
import { count, exact, moment, name } from "./text.js";

/** @typedef {import("./api.js").Message} Message */

/** The roles that can't be limited to a tenant. */
const CLUSTER_ROLES = ["ROLE_OPERATOR", "ROLE_BACKUP"];

/** @param {boolean} isOn */
const onOrOff = (isOn) => (isOn ? badge("good", "on") : badge("warn", "off"));

/** @param {string | undefined} endsAt */
const certificateEnd = (endsAt) => (endsAt ? moment(endsAt) : badge("warn", "no TLS"));

/** @param {Message} grant */
function describeGrant({ role, tenant }) {
  const label = role.replace("ROLE_", "").replace("_", "-").toLowerCase();
  if (CLUSTER_ROLES.includes(role)) return h("div", {}, label);
  return h("div", {}, `${label} in `, tenant ? name(tenant) : "all tenants");
}

/** @param {Message} key */
function describeKey({ number, madeAtUnixMs, endsAtUnixMs }) {
  let expiry = "never expires";
  if (endsAtUnixMs) {
    expiry = `${Number(endsAtUnixMs) < Date.now() ? "expired" : "expires"} ${exact(endsAtUnixMs)}`;
  }
  return h("div", {}, `Key ${number} ${expiry}`, h("small", {}, `created ${exact(madeAtUnixMs)}`));
}

/** @type {import("./table.js").Columns} */
const NODES = {
  Node: (member) => [member.nodeId, member.reachable === false && h("small", {}, "unreachable")],
  "Access control": ({ security }) => (security ? onOrOff(security.accessControl) : "not reported"),
  "Client port's certificate expires": ({ security }) =>
    security && certificateEnd(security.clientCertificateEndsAtUnixMs),
  "Peer port's certificate expires": ({ security }) =>
    security && certificateEnd(security.peerCertificateEndsAtUnixMs),
  "Disk encryption": ({ report }) =>
    report && [
      onOrOff(report.encrypted),
      report.filesToReplace > 0 &&
        h("small", {}, `${count(report.filesToReplace, "old file")} left`),
    ],
  "Audit log": ({ security }) =>
    security && [
      onOrOff(security.auditLog),
      security.auditLinesLost > 0 &&
        h("small", {}, `${count(security.auditLinesLost, "line")} lost`),
    ],
};

/** @type {import("./table.js").Columns} */
const IDENTITIES = {
  Identity: (identity) => name(identity.name),
  Roles: ({ grants }) => (grants.length > 0 ? grants.map(describeGrant) : "none"),
  Certificates: ({ certificates }) => name(certificates.join(", ")),
  "API keys": ({ keys }) => keys.map(describeKey),
};

export async function security() {
  const [{ members }, { identities }] = await Promise.all([
    call("admin/v1/ClusterService/GetStatus"),
    call("admin/v1/AccessService/ListIdentities"),
  ]);
  return [
    heading("Security", "This page shows how the nodes are protected, and who may call them."),
    h("h2", {}, "Nodes"),
    table(NODES, members, "The cluster is not formed yet."),
    h("p.faint", {}, "Read the audit logs with ", h("code", {}, "jeton audit search"), "."),
    h("h2", {}, "Identities"),
    table(IDENTITIES, identities, [
      "Add the first one with ",
      h("code", {}, "jeton access grant"),
      ".",
    ]),
    h(
      "p.faint",
      {},
      "Operators in a node's setting ",
      h("code", {}, "access_operators"),
      " are not listed.",
    ),
  ];
}
