//! Lists the supported non-key commands, and the unsupported commands with their reasons.

use jeton_core::command::RedisError;

/// The emulated Redis version. Clients use it to detect features.
pub(crate) const REDIS_VERSION: &str = "7.2.0";
pub(crate) const REDIS_VERSION_NUMBER: u32 = 0x07_02_00;

/// The supported non-key commands: name, arity as in [`jeton_core::command::RedisCommandSpec`], and
/// the flag that `COMMAND` reports. The arity counts the command's name, and `-n` means at least
/// `n`.
pub(crate) const SERVER_COMMANDS: [(&str, i64, &str); 43] = [
    ("asking", 1, "fast"),
    ("auth", -2, "noscript"),
    ("client", -2, "noscript"),
    ("cluster", -2, "noscript"),
    ("command", -1, "noscript"),
    ("config", -2, "noscript"),
    ("dbsize", 1, "readonly"),
    ("discard", 1, "noscript"),
    ("echo", 2, "fast"),
    ("eval", -3, "noscript"),
    ("eval_ro", -3, "readonly"),
    ("evalsha", -3, "noscript"),
    ("evalsha_ro", -3, "readonly"),
    ("exec", 1, "noscript"),
    ("hello", -1, "noscript"),
    ("info", -1, "noscript"),
    ("jeton.owner", 2, "readonly"),
    ("jeton.subjects", 1, "readonly"),
    ("keys", 2, "readonly"),
    ("lastsave", 1, "fast"),
    ("multi", 1, "noscript"),
    ("ping", -1, "fast"),
    ("psubscribe", -2, "pubsub"),
    ("pubsub", -2, "pubsub"),
    ("punsubscribe", -1, "pubsub"),
    ("quit", -1, "noscript"),
    ("randomkey", 1, "readonly"),
    ("readonly", 1, "fast"),
    ("readwrite", 1, "fast"),
    ("reset", 1, "noscript"),
    ("role", 1, "fast"),
    ("scan", -2, "readonly"),
    ("script", -2, "noscript"),
    ("select", 2, "fast"),
    ("sentinel", -2, "noscript"),
    ("ssubscribe", -2, "pubsub"),
    ("subscribe", -2, "pubsub"),
    ("sunsubscribe", -1, "pubsub"),
    ("time", 1, "fast"),
    ("unsubscribe", -1, "pubsub"),
    ("unwatch", 1, "noscript"),
    ("wait", 3, "noscript"),
    ("watch", -2, "noscript"),
];

const NO_QUEUES: &str = "Jeton keeps sessions, tokens, locks and counters, no queues or streams: \
                      leave these in Redis";
const NO_EXTENDED_TYPES: &str = "Jeton has no bit fields, HyperLogLogs, geodata or modules: leave \
                      these in Redis";
const NO_ADMIN_COMMANDS: &str = "operators of Jeton use its own commands, see `jeton --help`";
const NO_COMBINING: &str = "Jeton doesn't have this way to combine or sort values";

const MODULE_PREFIXES: [&str; 8] = ["bf", "cf", "cms", "ft", "json", "tdigest", "topk", "ts"];

/// Unsupported Redis commands, separated by spaces and grouped by reason.
const UNSUPPORTED_COMMANDS: [(&str, &str); 4] = [
    (
        NO_QUEUES,
        "blpop brpop blmove blmpop brpoplpush bzpopmin bzpopmax bzmpop xadd xread xreadgroup \
         xgroup xack xlen xrange xrevrange xdel xtrim xinfo xpending xclaim xautoclaim xsetid",
    ),
    (
        NO_EXTENDED_TYPES,
        "setbit getbit bitcount bitpos bitop bitfield bitfield_ro pfadd pfcount pfmerge geoadd \
         geodist geohash geopos georadius geosearch geosearchstore georadiusbymember module \
         function fcall fcall_ro",
    ),
    (
        NO_ADMIN_COMMANDS,
        "migrate dump restore object debug monitor replicaof slaveof shutdown save bgsave \
         bgrewriteaof failover acl slowlog latency memory psync sync replconf swapdb move \
         waitaof",
    ),
    (NO_COMBINING, "sort sort_ro lcs lmpop zmpop zintercard zrangestore zrandmember"),
];

/// Lowercases a command name or option for comparison.
pub(crate) fn to_lowercase(word: &[u8]) -> String {
    String::from_utf8_lossy(word).to_ascii_lowercase()
}

/// Returns the metric label of a non-key command, or `"other"` if it is unsupported.
pub(crate) fn metric_label(name: &str) -> &'static str {
    for (command, _arity, _flag) in SERVER_COMMANDS {
        if command == name {
            return command;
        }
    }
    "other"
}

/// Returns whether `name` is a supported non-key command or a known unsupported command. Scripts
/// can't call either kind.
pub(crate) fn is_redis_command(name: &str) -> bool {
    metric_label(name) != "other" || unsupported_reason(name).is_some()
}

/// Returns the error for a Redis command that Jeton doesn't allow inside Lua scripts.
pub(crate) fn not_allowed_in_script(name: &str) -> RedisError {
    let explanation = unsupported_reason(name)
        .map(|(_, explanation)| format!(": {explanation}"))
        .unwrap_or_default();
    RedisError::new(&format!(
        "ERR This Redis command is not allowed from script here: '{name}'{explanation}"
    ))
}

/// Looks up a Redis command that Jeton deliberately doesn't support. Returns its name from the
/// table, and the explanation for the client.
pub(crate) fn unsupported_reason(name: &str) -> Option<(&'static str, &'static str)> {
    // The commands of modules have names like `json.set`.
    let is_module =
        name.split_once('.').is_some_and(|(prefix, _)| MODULE_PREFIXES.contains(&prefix));
    let name = if is_module { "module" } else { name };
    UNSUPPORTED_COMMANDS.iter().find_map(|(explanation, names)| {
        names.split(' ').find(|known| *known == name).map(|known| (known, *explanation))
    })
}
