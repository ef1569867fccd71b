//! Refuses an unsupported command, counts it, and logs it with the client's library.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::command::RedisError;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::RedisConnectionState;
use crate::command_table::unsupported_reason;

/// The library names that may appear as metric labels.
const LIBRARIES: [&str; 11] = [
    "redis-py",
    "ioredis",
    "node-redis",
    "go-redis",
    "jedis",
    "lettuce",
    "phpredis",
    "predis",
    "redis-rb",
    "redis-rs",
    "SE.Redis",
];

/// Minimum interval between two log lines about the same unsupported command.
const LOG_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// When each refused command was last logged.
static LAST_LOGGED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// Maximum entries in [`LAST_LOGGED`].
const LOGGED_COMMANDS_MAX: usize = 1_000;

impl RedisConnectionState {
    /// Records an unsupported command, and returns its error.
    pub(crate) fn refuse_unsupported(&self, name: &str, args: &[Bytes]) -> RedisError {
        let (label, message) = match unsupported_reason(name) {
            Some((label, explanation)) => {
                (label, format!("ERR unknown command '{name}': {explanation}"))
            }
            None => ("other", unknown_command_message(name, args)),
        };

        self.record_refusal(label, name);
        RedisError::new(&message)
    }

    /// Counts and logs a refusal. `command` is a label from a fixed set. `name`, which the client
    /// sent, goes only to the log, to keep the metric's cardinality bounded.
    fn record_refusal(&self, command: &'static str, name: &str) {
        let library =
            LIBRARIES.into_iter().find(|known| self.library.starts_with(*known)).unwrap_or("other");
        if let Some(services) = self.server.services.get() {
            services.metrics.redis.count_unsupported(command, library);
        }

        let now = Instant::now();
        let mut last_logged = LAST_LOGGED.lock();
        // A faulty client may send a secret in place of a command name. So log the name only if it
        // is short and has no digits, unlike typical secrets.
        let is_safe_to_log = name.len() <= 24
            && name.bytes().all(|byte| b"._".contains(&byte) || byte.is_ascii_lowercase());
        let name =
            if is_safe_to_log && last_logged.len() < LOGGED_COMMANDS_MAX { name } else { command };

        if last_logged.get(name).is_none_or(|last| now >= *last + LOG_INTERVAL) {
            last_logged.insert(name.to_owned(), now);
            warn!(
                command = name,
                library = self.library,
                "a client needs a Redis command that Jeton lacks"
            );
        }
    }
}

/// Returns Redis' message for an unknown command, which quotes the start of the request.
fn unknown_command_message(name: &str, args: &[Bytes]) -> String {
    const NAME_BYTES_MAX: usize = 128;
    const ARGS_MAX: usize = 3;
    const ARG_BYTES_MAX: usize = 32;

    let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
    let mut message = format!("ERR unknown command '{name}', with args beginning with: ");
    for arg in args.iter().take(ARGS_MAX) {
        let start = String::from_utf8_lossy(&arg[..arg.len().min(ARG_BYTES_MAX)]);
        message.push_str(&format!("'{start}' "));
    }
    message
}
