//! Replies that a group of operations shares, and that take precedence over an operation's own. The
//! order matches `jeton_wire::decode`, `dispatcher.rs` and the core's `machine.rs`.

/// A reply's name, condition, effect and transcript labels. See `coverage.rs`.
type Row = (&'static str, &'static str, &'static str, &'static str);

const FIELD: Row = (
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
const TENANT: Row = ("`TENANT_UNKNOWN`", "there is no such tenant", "nothing", "");
const NAME: Row = (
    "`NAME_REUSED`",
    "another request had this `request.id` in the last 20 minutes",
    "nothing",
    "",
);
const AGAIN: Row = ("the first answer again", "a retry within 20 minutes", "nothing", "again");
const AGAIN_IF_ALIVE: Row = (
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
const FRESH: Row = (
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
const OPERATOR_NAME: Row = (
    "failure `NAME_REUSED`",
    "another request had this `request_id` in the last 20 minutes",
    "nothing",
    "",
);
const OPERATOR_AGAIN: Row =
    ("the first answer again", "a retry within 20 minutes, with current data", "nothing", "again");

/// Returns the shared replies of a group, or `None` for an unknown group.
pub(super) fn rows(sort: &str) -> Option<&'static [Row]> {
    Some(match sort {
        // An operation that defines its entire reply order.
        "nothing" => &[],
        "field" => &[FIELD],
        // A mutation that is deduplicated by request id.
        "named" => &[FIELD, STALE, TENANT, NAME, AGAIN],
        // A deduplicated mutation whose result can be revoked later.
        "named_alive" => &[FIELD, STALE, TENANT, NAME, AGAIN_IF_ALIVE],
        // A mutation that is evaluated again on each retry.
        "anew" => &[FIELD, STALE, TENANT],
        // A mutation that presents a token, and is deduplicated through the family's row.
        "token" => &[FIELD, FORGED_TENANT, FORGED, STALE, TENANT],
        // A transaction checks each token, and its success reports all of them as active.
        "transact" => &[FIELD, FORGED_PART, STALE, TENANT, NAME, AGAIN_IF_ALIVE],
        // RFC 7009: a forged token is success.
        "revoke_token" => &[FIELD, FORGED_TENANT, FORGED_UNKNOWN, STALE, TENANT, NAME, AGAIN],
        "read" => &[FIELD, FRESH, TENANT],
        "read_token" => &[FIELD, FRESH, TENANT, FORGED],
        // Admin mutations report refusals as failures.
        "operator" => &[FIELD, OPERATOR_STALE, OPERATOR_TENANT, OPERATOR_NAME, OPERATOR_AGAIN],
        "operator_first" => &[FIELD, OPERATOR_STALE, OPERATOR_NAME, OPERATOR_AGAIN],
        // Without a tenant.
        "operator_page" => &[FIELD, FRESH],
        // Admin reads take a deadline instead of a consistency level.
        "operator_read" => &[FIELD, FRESH, OPERATOR_TENANT],
        _ => return None,
    })
}
