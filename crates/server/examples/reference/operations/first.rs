//! Replies that a whole group of operations shares. They take precedence over the replies of a
//! single operation. Their order matches the order of the checks in `jeton_wire::decode`,
//! `dispatcher.rs` and the core's `machine.rs`.

/// A reply's name, condition, effect and transcript labels. See `coverage.rs`.
type SharedReply = (&'static str, &'static str, &'static str, &'static str);

const INVALID_FIELD_REPLY: SharedReply = (
    "failure `INVALID_REQUEST`",
    "a field is missing, malformed or beyond its limit",
    "nothing",
    "?INVALID_REQUEST ?LIMIT_REACHED",
);
const STALE_REQUEST_REPLY: SharedReply = (
    "`STALE_REQUEST`",
    "`request.age_ms`, with the time in queues, is above 600,000, or the tenant was restored since",
    "nothing",
    "",
);
const UNKNOWN_TENANT_REPLY: SharedReply =
    ("`TENANT_UNKNOWN`", "there is no such tenant", "nothing", "");
const REUSED_ID_REPLY: SharedReply = (
    "`NAME_REUSED`",
    "another request had this `request.id` in the last 20 minutes",
    "nothing",
    "",
);
const RETRY_REPLY: SharedReply =
    ("the first answer again", "a retry within 20 minutes", "nothing", "again");
const REVOCABLE_RETRY_REPLY: SharedReply = (
    "`REVOKED`, else the first answer again",
    "a retry within 20 minutes: `REVOKED` if what it made or changed, or a root of it, was revoked \
     or suspended since. A refusal is repeated as it was",
    "nothing",
    "REVOKED again",
);
const UNKNOWN_TOKEN_TENANT_REPLY: SharedReply = (
    "`TENANT_UNKNOWN`",
    "a native token, and there is no such tenant (this node has caught up before it answers so)",
    "nothing, no log entry",
    "node",
);
const FORGED_TOKEN_REPLY: SharedReply = (
    "`NOT_FOUND`",
    "a native token whose mac is wrong, or of no key of the tenant",
    "nothing, no log entry",
    "node",
);
const FORGED_TOKEN_IN_TRANSACTION_REPLY: SharedReply = (
    "refusal `NOT_FOUND`",
    "a native token in either branch is forged",
    "nothing, no log entry",
    "node",
);
const FORGED_TOKEN_REVOCATION_REPLY: SharedReply = (
    "`UNKNOWN`",
    "a native token whose mac is wrong, or of no key of the tenant: success (RFC 7009 section 2.2)",
    "nothing, no log entry",
    "node",
);
const NODE_LAGGING_REPLY: SharedReply = (
    "failure `NOT_FRESH_ENOUGH`",
    "this node can't read that fresh by the deadline",
    "nothing",
    "node",
);
const ADMIN_STALE_REQUEST_REPLY: SharedReply = (
    "failure `STALE_REQUEST`",
    "`age_ms`, with the time in queues, is above 600,000",
    "nothing",
    "",
);
const ADMIN_UNKNOWN_TENANT_REPLY: SharedReply =
    ("failure `NOT_FOUND`", "there is no such tenant", "nothing", "TENANT_UNKNOWN");
const ADMIN_REUSED_ID_REPLY: SharedReply = (
    "failure `NAME_REUSED`",
    "another request had this `request_id` in the last 20 minutes",
    "nothing",
    "",
);
const ADMIN_RETRY_REPLY: SharedReply =
    ("the first answer again", "a retry within 20 minutes, with current data", "nothing", "again");

/// Returns the shared replies of a group, or `None` for an unknown group.
pub(super) fn rows(group: &str) -> Option<&'static [SharedReply]> {
    Some(match group {
        // For operations that have none of the common replies, and list all their replies in their
        // own TOML table.
        "nothing" => &[],
        "field" => &[INVALID_FIELD_REPLY],
        // A mutation that is deduplicated by request id.
        "named" => &[
            INVALID_FIELD_REPLY,
            STALE_REQUEST_REPLY,
            UNKNOWN_TENANT_REPLY,
            REUSED_ID_REPLY,
            RETRY_REPLY,
        ],
        // For writes that are deduplicated by request id, and create something that may be revoked
        // before a retry arrives.
        "named_alive" => &[
            INVALID_FIELD_REPLY,
            STALE_REQUEST_REPLY,
            UNKNOWN_TENANT_REPLY,
            REUSED_ID_REPLY,
            REVOCABLE_RETRY_REPLY,
        ],
        // For writes that are not deduplicated, so that each retry is executed again.
        "anew" => &[INVALID_FIELD_REPLY, STALE_REQUEST_REPLY, UNKNOWN_TENANT_REPLY],
        // For writes that present a refresh token. Their retries are recognized from data stored
        // with the token's family.
        "token" => &[
            INVALID_FIELD_REPLY,
            UNKNOWN_TOKEN_TENANT_REPLY,
            FORGED_TOKEN_REPLY,
            STALE_REQUEST_REPLY,
            UNKNOWN_TENANT_REPLY,
        ],
        // For transactions, which check every token that they contain. Success implies that all
        // these tokens are active, so a retry is refused if a token was revoked since the first
        // attempt.
        "transact" => &[
            INVALID_FIELD_REPLY,
            FORGED_TOKEN_IN_TRANSACTION_REPLY,
            STALE_REQUEST_REPLY,
            UNKNOWN_TENANT_REPLY,
            REUSED_ID_REPLY,
            REVOCABLE_RETRY_REPLY,
        ],
        // Revoking a forged token succeeds, as RFC 7009 requires.
        "revoke_token" => &[
            INVALID_FIELD_REPLY,
            UNKNOWN_TOKEN_TENANT_REPLY,
            FORGED_TOKEN_REVOCATION_REPLY,
            STALE_REQUEST_REPLY,
            UNKNOWN_TENANT_REPLY,
            REUSED_ID_REPLY,
            RETRY_REPLY,
        ],
        "read" => &[INVALID_FIELD_REPLY, NODE_LAGGING_REPLY, UNKNOWN_TENANT_REPLY],
        "read_token" => {
            &[INVALID_FIELD_REPLY, NODE_LAGGING_REPLY, UNKNOWN_TENANT_REPLY, FORGED_TOKEN_REPLY]
        }
        // For writes of the admin API, which return errors where other operations return refusals.
        "operator" => &[
            INVALID_FIELD_REPLY,
            ADMIN_STALE_REQUEST_REPLY,
            ADMIN_UNKNOWN_TENANT_REPLY,
            ADMIN_REUSED_ID_REPLY,
            ADMIN_RETRY_REPLY,
        ],
        "operator_first" => &[
            INVALID_FIELD_REPLY,
            ADMIN_STALE_REQUEST_REPLY,
            ADMIN_REUSED_ID_REPLY,
            ADMIN_RETRY_REPLY,
        ],
        // An admin read that doesn't name a tenant.
        "operator_page" => &[INVALID_FIELD_REPLY, NODE_LAGGING_REPLY],
        // Admin reads take a deadline instead of a consistency level.
        "operator_read" => &[INVALID_FIELD_REPLY, NODE_LAGGING_REPLY, ADMIN_UNKNOWN_TENANT_REPLY],
        _ => return None,
    })
}
