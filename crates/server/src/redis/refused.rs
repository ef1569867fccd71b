//! Commands that Jeton doesn't have, and why. Each is counted, and logged with the client's
//! library.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::ids::TenantId;
use jeton_core::reply::{KeyError, Refusal};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::session::Session;

/// Commands that are answered here, besides those on keys: with the number of their words as in
/// [`jeton_core::command::Spoken`], and a flag of `COMMAND`.
pub(super) const OWN: [(&str, i64, &str); 39] = [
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
    ("keys", 2, "readonly"),
    ("lastsave", 1, "fast"),
    ("multi", 1, "noscript"),
    ("ping", -1, "fast"),
    ("psubscribe", -2, "pubsub"),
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
    ("time", 1, "fast"),
    ("unsubscribe", -1, "pubsub"),
    ("unwatch", 1, "noscript"),
    ("wait", 3, "noscript"),
    ("watch", -2, "noscript"),
];

const QUEUES: &str = "Jeton keeps sessions, tokens, locks and counters, no queues or streams: \
                      leave these in Redis";
const PUB_SUB: &str = "Jeton has no pub/sub and sends no keyspace events: leave these in Redis";
const OTHERS: &str = "Jeton has no bit fields, HyperLogLogs, geodata or modules: leave these in \
                      Redis";
const SERVER: &str = "operators of Jeton use its own commands, see `jeton --help`";
const ONE_BY_ONE: &str = "Jeton doesn't have this way to combine or sort values";
const FIELDS: &str = "fields of a hash can't expire here: use a key for each";

/// Commands of Redis that are refused, by the reason.
const REFUSED: [(&str, &[&str]); 6] = [
    (
        FIELDS,
        &[
            "hexpire",
            "hpexpire",
            "hexpireat",
            "hpexpireat",
            "hexpiretime",
            "hpexpiretime",
            "httl",
            "hpttl",
            "hpersist",
            "hsetex",
            "hgetex",
        ],
    ),
    (
        QUEUES,
        &[
            "blpop",
            "brpop",
            "blmove",
            "blmpop",
            "brpoplpush",
            "bzpopmin",
            "bzpopmax",
            "bzmpop",
            "xadd",
            "xread",
            "xreadgroup",
            "xgroup",
            "xack",
            "xlen",
            "xrange",
            "xrevrange",
            "xdel",
            "xtrim",
            "xinfo",
            "xpending",
            "xclaim",
            "xautoclaim",
            "xsetid",
        ],
    ),
    (PUB_SUB, &["publish", "spublish", "pubsub", "subscribe", "psubscribe", "ssubscribe"]),
    (
        OTHERS,
        &[
            "setbit",
            "getbit",
            "bitcount",
            "bitpos",
            "bitop",
            "bitfield",
            "bitfield_ro",
            "pfadd",
            "pfcount",
            "pfmerge",
            "geoadd",
            "geodist",
            "geohash",
            "geopos",
            "georadius",
            "geosearch",
            "geosearchstore",
            "georadiusbymember",
            "module",
            "function",
            "fcall",
            "fcall_ro",
        ],
    ),
    (
        SERVER,
        &[
            "migrate",
            "dump",
            "restore",
            "object",
            "debug",
            "monitor",
            "replicaof",
            "slaveof",
            "shutdown",
            "save",
            "bgsave",
            "bgrewriteaof",
            "failover",
            "acl",
            "slowlog",
            "latency",
            "memory",
            "psync",
            "sync",
            "replconf",
            "swapdb",
            "move",
            "waitaof",
        ],
    ),
    (
        ONE_BY_ONE,
        &[
            "sort",
            "sort_ro",
            "lcs",
            "lmpop",
            "zmpop",
            "zunion",
            "zunionstore",
            "zinter",
            "zinterstore",
            "zintercard",
            "zdiff",
            "zdiffstore",
            "zrangestore",
            "zrandmember",
            "hgetdel",
        ],
    ),
];

/// How clients call their libraries. Metrics name only these.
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

/// How often the same refused command is logged.
const LOG_EVERY: Duration = Duration::from_secs(60 * 60);

/// When each refused command was last logged.
static LAST_LOGGED: Mutex<Option<HashMap<String, Instant>>> = Mutex::new(None);
/// Most names that it contains.
const LOGGED_MAX: usize = 1_000;

/// The name of a command that is answered, for metrics.
pub(super) fn known(name: &str) -> &'static str {
    OWN.into_iter().find(|own| own.0 == name).map_or("other", |own| own.0)
}

/// Whether Redis has a command that scripts can't call here.
pub(super) fn is_of_redis(name: &str) -> bool {
    known(name) != "other" || reason(name).is_some()
}

/// The error for a command that scripts can't call here.
pub(super) fn in_script(name: &str) -> KeyError {
    let why = reason(name).map(|(_, why)| format!(": {why}")).unwrap_or_default();
    KeyError::new(&format!("ERR This Redis command is not allowed from script here: '{name}'{why}"))
}

/// A command that Jeton doesn't have, and why.
fn reason(name: &str) -> Option<(&'static str, &'static str)> {
    REFUSED.iter().find_map(|(why, names)| {
        names.iter().find(|known| **known == name).map(|known| (*known, *why))
    })
}

/// A refusal by the state machine.
pub(super) fn by_state(tenant: &TenantId, refusal: &Refusal) -> KeyError {
    KeyError::new(&match refusal {
        // Commands on keys have no other limit that refuses them all.
        Refusal::LimitReached { .. } => return KeyError::TooCostly,
        Refusal::TenantUnknown => format!(
            "ERR there is no tenant {tenant}: create it with `jeton tenant create {tenant}`, or \
             name another one as the user in the URL"
        ),
        Refusal::StaleRequest => "ERR outcome unknown: the cluster took too long".to_owned(),
        Refusal::Invalid { field, problem } => format!("ERR {field} {problem}"),
        other => format!("ERR refused: {other:?}"),
    })
}

impl Session {
    /// The error for a command that Jeton doesn't have.
    pub(super) fn refuse(&self, name: &str, args: &[Bytes]) -> KeyError {
        let (known, words) = match reason(name) {
            Some((known, why)) => (known, format!("ERR unknown command '{name}': {why}")),
            None => {
                let args = args.iter().take(3).map(|arg| &arg[..arg.len().min(32)]);
                let args: String =
                    args.map(|arg| format!("'{}' ", String::from_utf8_lossy(arg))).collect();
                let name = &name[..name.floor_char_boundary(128)];
                let words =
                    format!("ERR unknown command '{name}', with args beginning with: {args}");
                ("other", words)
            }
        };
        self.note_refusal(known, name);
        KeyError::new(&words)
    }

    /// `name` is for the log: metrics would keep all names that clients invent.
    fn note_refusal(&self, command: &'static str, name: &str) {
        let own = |library: &&&str| self.library.starts_with(**library);
        let library = LIBRARIES.iter().find(own).copied().unwrap_or("other");
        if let Some(services) = self.door.services.get() {
            services.metrics.redis.refuse(command, library);
        }
        let now = Instant::now();
        let mut logged = LAST_LOGGED.lock();
        let logged = logged.get_or_insert_default();
        // A faulty client may send a secret as a command: those have digits, or are longer.
        let is_plain = name.len() <= 24
            && name.bytes().all(|it| b"._".contains(&it) || it.is_ascii_lowercase());
        let name = if is_plain && logged.len() < LOGGED_MAX { name } else { command };
        let last = logged.entry(name.to_owned());
        let is_new = !matches!(&last, std::collections::hash_map::Entry::Occupied(last)
            if now < *last.get() + LOG_EVERY);
        if is_new {
            last.insert_entry(now);
            warn!(
                command = name,
                library = self.library,
                "a client needs a Redis command that Jeton lacks"
            );
        }
    }
}
