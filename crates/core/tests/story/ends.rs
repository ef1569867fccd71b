//! Checks, for all test scripts, that `invalidation_position` recognizes each command that revokes
//! something. Nodes use that function to decide which replies must wait until all nodes have seen
//! the revocation.

use jeton_core::command::Command;
use jeton_core::local_checks::{LocalCheckSetting, invalidation_position};
use jeton_core::reply::{Event, EventKind, Reply, Success};
use jeton_core::{codec, inspect};

/// Asserts that the reply to a revoking command would be delayed until all nodes have applied the
/// command. The delay is required with local checks, where each node validates tokens from its own
/// state.
///
/// Returns the transcript line `waits for all nodes` if local checks are on and the reply is
/// delayed, and otherwise an empty string.
pub fn check_reply_waits(
    rows: &[(impl AsRef<[u8]>, bytes::Bytes)],
    command: &Command,
    reply: &Reply,
    events: &[Event],
) -> String {
    // Find the setting for local checks in the sorted rows.
    let (from, to) = inspect::kind_range("local_checks").unwrap();
    let first_row_index = rows.partition_point(|(key, _)| key.as_ref() < &from[..]);
    let row = rows.get(first_row_index).filter(|(key, _)| key.as_ref() < &to[..]);
    let setting: LocalCheckSetting =
        row.map(|(_, value)| codec::decode(value, value.len()).unwrap()).unwrap_or_default();

    let wait_position =
        invalidation_position(&command.operation, reply, &|kind| setting.covers(Some(kind)));
    let has_revocation_event =
        events.iter().any(|event| event.position == reply.position && is_revocation(&event.kind));

    // Two commands emit revocation events, but their replies need not wait for all nodes. A sweep
    // only reports a revocation that is already in force. A family creation that reports no
    // eviction has revoked only expired families, whose tokens no node validates from its own state
    // alone.
    let is_exempt = command.operation.name().starts_with("sweep")
        || matches!(&reply.outcome, Ok(Success::FamilyCreated(new)) if new.evicted.is_empty());
    assert!(
        !has_revocation_event || is_exempt || wait_position == Some(reply.position),
        "{command:?} must wait"
    );

    if setting.is_on && wait_position.is_some() { "  waits for all nodes\n" } else { "" }.to_owned()
}

fn is_revocation(event: &EventKind) -> bool {
    matches!(
        event,
        EventKind::FamilyRevoked { .. }
            | EventKind::Cutoff { .. }
            | EventKind::KeyCompromised { .. }
            | EventKind::Reauthentication { .. }
            | EventKind::SessionEnded { .. }
            | EventKind::Suspended { .. }
            | EventKind::AccessTokenRevoked { .. }
            | EventKind::Predicate { .. }
    )
}
