//! Replies that a whole group of operations shares. They take precedence over the replies of a
//! single operation. Their order matches the order of the checks in `jeton_wire::decode`,
//! `dispatcher.rs` and the core's `machine.rs`.

/// A reply's name, condition, effect and transcript labels. See `coverage.rs`.
type Row = (&'static str, &'static str, &'static str, &'static str);

const INVALID_FIELD: Row = (
    "failure `INVALID_REQUEST`",
    "a field is missing, malformed or beyond its limit",
    "nothing",
    "?INVALID_REQUEST ?LIMIT_REACHED",
);
const STALE: Row = (
    "`STALE_REQUEST`",
    "`request.age_ms`, with the time in queues, is above 600,000, or the tenant was restored since",
    "nothing",
    "",
);
const UNKNOWN_TENANT: Row = ("`TENANT_UNKNOWN`", "there is no such tenant", "nothing", "");
const REUSED_ID: Row = (
    "`NAME_REUSED`",
    "another request had this `request.id` in the last 20 minutes",
    "nothing",
    "",
);
const RETRY: Row = ("the first answer again", "a retry within 20 minutes", "nothing", "again");
const RETRY_IF_ACTIVE: Row = (
    "`REVOKED`, else the first answer again",
    "a retry within 20 minutes: `REVOKED` if what it made or changed, or a root of it, was revoked \
     or suspended since. A refusal is repeated as it was",
    "nothing",
    "REVOKED again",
);
const FORGED_TENANT: Row = (
    "`TENANT_UNKNOWN`",
    "a native token, and there is no such tenant (this node has caught up before it answers so)",
    "nothing, no log entry",
    "node",
);
const FORGED: Row = (
    "`NOT_FOUND`",
    "a native token whose mac is wrong, or of no key of the tenant",
    "nothing, no log entry",
    "node",
);
const FORGED_PART: Row = (
    "refusal `NOT_FOUND`",
    "a native token in either branch is forged",
    "nothing, no log entry",
    "node",
);
const FORGED_UNKNOWN: Row = (
    "`UNKNOWN`",
    "a native token whose mac is wrong, or of no key of the tenant: success (RFC 7009 section 2.2)",
    "nothing, no log entry",
    "node",
);
const NOT_FRESH: Row = (
    "failure `NOT_FRESH_ENOUGH`",
    "this node can't read that fresh by the deadline",
    "nothing",
    "node",
);
const OPERATOR_STALE: Row = (
    "failure `STALE_REQUEST`",
    "`age_ms`, with the time in queues, is above 600,000",
    "nothing",
    "",
);
const OPERATOR_TENANT: Row =
    ("failure `NOT_FOUND`", "there is no such tenant", "nothing", "TENANT_UNKNOWN");
const OPERATOR_REUSED_ID: Row = (
    "failure `NAME_REUSED`",
    "another request had this `request_id` in the last 20 minutes",
    "nothing",
    "",
);
const OPERATOR_RETRY: Row =
    ("the first answer again", "a retry within 20 minutes, with current data", "nothing", "again");

/// Returns the shared replies of a group, or `None` for an unknown group.
pub(super) fn rows(group: &str) -> Option<&'static [Row]> {
    Some(match group {
        // An operation that shares no replies, and lists all of them in its own TOML table.
        "nothing" => &[],
        "field" => &[INVALID_FIELD],
        // A mutation that is deduplicated by request id.
        "named" => &[INVALID_FIELD, STALE, UNKNOWN_TENANT, REUSED_ID, RETRY],
        // A deduplicated mutation whose result can be revoked later.
        "named_alive" => &[INVALID_FIELD, STALE, UNKNOWN_TENANT, REUSED_ID, RETRY_IF_ACTIVE],
        // A mutation that is evaluated again on each retry.
        "anew" => &[INVALID_FIELD, STALE, UNKNOWN_TENANT],
        // A mutation that presents a token, and is deduplicated through the family's row.
        "token" => &[INVALID_FIELD, FORGED_TENANT, FORGED, STALE, UNKNOWN_TENANT],
        // A transaction checks each of its tokens. Success implies that all are active, so a retry
        // reports a revocation that happened in between.
        "transact" => {
            &[INVALID_FIELD, FORGED_PART, STALE, UNKNOWN_TENANT, REUSED_ID, RETRY_IF_ACTIVE]
        }
        // Revoking a forged token succeeds, as RFC 7009 requires.
        "revoke_token" => {
            &[INVALID_FIELD, FORGED_TENANT, FORGED_UNKNOWN, STALE, UNKNOWN_TENANT, REUSED_ID, RETRY]
        }
        "read" => &[INVALID_FIELD, NOT_FRESH, UNKNOWN_TENANT],
        "read_token" => &[INVALID_FIELD, NOT_FRESH, UNKNOWN_TENANT, FORGED],
        // Admin mutations report refusals as failures.
        "operator" => {
            &[INVALID_FIELD, OPERATOR_STALE, OPERATOR_TENANT, OPERATOR_REUSED_ID, OPERATOR_RETRY]
        }
        "operator_first" => &[INVALID_FIELD, OPERATOR_STALE, OPERATOR_REUSED_ID, OPERATOR_RETRY],
        // An admin read that doesn't name a tenant.
        "operator_page" => &[INVALID_FIELD, NOT_FRESH],
        // Admin reads take a deadline instead of a consistency level.
        "operator_read" => &[INVALID_FIELD, NOT_FRESH, OPERATOR_TENANT],
        _ => return None,
    })
}
