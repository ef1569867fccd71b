//! The errors of a script that has changed nothing, and whether smaller parts could avoid them.

use jeton_core::command::RedisError;
use jeton_wire::failure::reason;

use super::SCRIPT_WAIT_MAX;

pub(crate) fn may_succeed_in_parts(error: &RedisError) -> bool {
    is_too_large(error) || has_missed_turn(error)
}

/// Returns whether `error` reports an exceeded limit on size, work or processor time.
pub(crate) fn is_too_large(error: &RedisError) -> bool {
    error.limit().is_some() && !is_overloaded(error) && !has_missed_turn(error)
}

/// Returns whether a log entry was declined because too many, or too costly ones, are waiting.
pub(super) fn is_overloaded(error: &RedisError) -> bool {
    error.limit() == Some(reason::OVERLOADED)
}

/// Returns whether other scripts or writes have held up a script until it gave up.
fn has_missed_turn(error: &RedisError) -> bool {
    *error == contention_error() || *error == queue_timeout_error()
}

pub(super) fn contention_error() -> RedisError {
    RedisError::new("TRYAGAIN other clients keep changing the keys of this script")
}

pub(super) fn not_run_error() -> RedisError {
    RedisError::new("ERR the script could not be run")
}

pub(super) fn queue_timeout_error() -> RedisError {
    let message = format!(
        "TRYAGAIN the script has waited {} s or more for other scripts, and was not run \
         (SCRIPT_WAIT_MAX): send this tenant's slow scripts less often, or use another node",
        SCRIPT_WAIT_MAX.as_secs()
    );
    RedisError::over_limit("SCRIPT_WAIT_MAX", &message)
}
