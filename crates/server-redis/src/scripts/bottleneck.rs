//! Spares the rate limiter Bottleneck errors from which it would never recover.

use jeton_core::command::RedisError;
use jeton_core::reply::RedisReply;

use super::{Item, ScriptJob};

/// Occurs in the script that starts a limiter. Its third argument says whether to clear all keys.
const START_MARKER: &str = "local limiter_version";
/// Occur in the scripts that register a client, and that free a job's slot.
const IDEMPOTENT_MARKERS: [&str; 2] =
    ["client_last_registered_key, 0, client", "job_expirations_key, 0, index"];

/// Returns whether `job` may run again after an unknown outcome. Bottleneck repeats no failed
/// script, so its limiter would never start, or lose a slot.
pub(super) fn is_repeatable(job: &ScriptJob) -> bool {
    let [Item::Script(script)] = &job.items[..] else { return false };
    let text = String::from_utf8_lossy(&script.text);
    let keeps_keys = script.args.get(2).is_some_and(|clear| clear == "0");
    let is_idempotent = (text.contains(START_MARKER) && keeps_keys)
        || IDEMPOTENT_MARKERS.iter().any(|marker| text.contains(marker));
    job.is_limiter && job.guards.is_empty() && is_idempotent
}

/// Removes the prefix that Redis 7 adds to two errors of Bottleneck's scripts. Bottleneck registers
/// again only after their exact text, and its registration can expire while it waits for its turn.
pub(super) fn restore_error_text(reply: RedisReply) -> RedisReply {
    let RedisReply::Error(RedisError::Message(text)) = &reply else { return reply };
    match text.strip_prefix("ERR ") {
        Some(code @ ("UNKNOWN_CLIENT" | "SETTINGS_KEY_NOT_FOUND")) => RedisError::new(code).into(),
        _ => reply,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use jeton_server_base::admission::Permit;

    use super::*;
    use crate::lua::{DisconnectFlag, Script};

    #[test]
    fn only_idempotent_scripts_of_bottleneck_are_repeated() {
        let header = "job_expirations_key = KEYS[3] client_running_key = KEYS[5]";
        for (header, body, clear, expected) in [
            (header, START_MARKER, "0", true),
            (header, START_MARKER, "1", false),
            (header, IDEMPOTENT_MARKERS[1], "job", true),
            (header, "takes a slot", "0", false),
            ("another library", START_MARKER, "0", false),
        ] {
            let items = vec![Item::Script(Script {
                text: format!("{header} {body}").into(),
                keys: vec![Bytes::new(); 8],
                args: vec!["100".into(), "client".into(), clear.into()],
                ..Script::default()
            })];
            let job =
                ScriptJob::new(items, Vec::new(), DisconnectFlag::default(), Permit::internal());
            assert_eq!(is_repeatable(&job), expected, "{header} {body} {clear}");
        }
    }
}
