//! Reads the keys of one Redis server, and detects keys that Jeton can't store.

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use jeton_core::limits::{KEY_ELEMENT_BYTES, KEY_NAME_BYTES_MAX, KEY_VALUE_BYTES_MAX};
use jeton_core::redis::{KeyType, KeyValue};
use jeton_core::reply::RedisReply;
use tokio::time::{Duration, Instant};

use super::server::RedisServer;

/// The `COUNT` argument of each `SCAN`.
const SCAN_COUNT: &str = "200";
/// How many times to read a key whose type keeps changing, before the import fails.
const READ_ATTEMPTS: usize = 5;
const SUPPORTED_TYPES: [KeyType; 5] =
    [KeyType::Text, KeyType::Hash, KeyType::List, KeyType::Set, KeyType::Sorted];

/// The reason why a key can't be imported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnsupportedKey {
    #[error("the import copies values and collections of at most {KEY_VALUE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("a name has at most {KEY_NAME_BYTES_MAX} bytes")]
    NameTooLong,
    #[error("Jeton keeps no keys of the type {0}")]
    Type(String),
    #[error("fields of the hash expire (HEXPIRE), and the import can't copy their lifetimes")]
    FieldLifetimes,
}

/// A key read from Redis.
pub struct Key {
    pub name: Bytes,
    pub value: Result<KeyValue, UnsupportedKey>,
    /// The earliest time at which the key may expire in Redis, or `None` if it has no TTL.
    pub expiry: Option<Instant>,
    /// How much later than `expiry` the key may really expire. It equals the round-trip time of the
    /// request that read the key's TTL.
    pub expiry_uncertainty: Duration,
}

/// Scans one page of key names. Also returns the next cursor, or `None` after the last page.
pub async fn scan_names(
    server: &mut RedisServer,
    cursor: &str,
) -> Result<(Option<String>, Vec<Bytes>)> {
    if let RedisReply::List(reply) = server.query(&["SCAN", cursor, "COUNT", SCAN_COUNT]).await?
        && let Ok([RedisReply::Text(next), names]) = <[_; 2]>::try_from(reply)
        && let Some(names) = into_strings(names)
    {
        return Ok(((next != "0").then(|| String::from_utf8_lossy(&next).into_owned()), names));
    }
    bail!("Redis sent an unexpected reply to SCAN")
}

/// Reads the named keys, omitting those that no longer exist.
pub async fn read(server: &mut RedisServer, mut names: Vec<Bytes>) -> Result<Vec<Key>> {
    let mut keys = Vec::new();
    // Retry the keys whose type changed while they were being read.
    for _ in 0..READ_ATTEMPTS {
        names = read_once(server, names, &mut keys).await?;
        if names.is_empty() {
            reject_hashes_with_expiring_fields(server, &mut keys).await?;
            return Ok(keys);
        }
    }
    bail!("a key's type keeps changing: leave it out with --except-prefix")
}

/// Appends the named keys to `keys`. Returns the names of keys whose type changed during the read.
async fn read_once(
    server: &mut RedisServer,
    names: Vec<Bytes>,
    keys: &mut Vec<Key>,
) -> Result<Vec<Bytes>> {
    let mut typed_keys = read_types(server, names).await?;
    reject_oversized_keys(server, &mut typed_keys).await?;
    read_values(server, typed_keys, keys).await
}

/// A key whose type is known, and whose value has not been read yet.
struct TypedKey {
    name: Bytes,
    /// The type to read, or the reason why the key can't be imported.
    kind: Result<KeyType, UnsupportedKey>,
}

/// Determines each key's type, omitting the keys that no longer exist.
async fn read_types(server: &mut RedisServer, names: Vec<Bytes>) -> Result<Vec<TypedKey>> {
    let types = query_keys(server, names.iter().map(|name| command("TYPE", name))).await?;
    let mut typed_keys = Vec::new();
    for (name, reply) in names.into_iter().zip(types) {
        let Some(RedisReply::Word(type_name)) = reply else {
            bail!("Redis sent an unexpected reply to TYPE")
        };
        if &*type_name == "none" {
            continue;
        }

        let kind = if name.len() > KEY_NAME_BYTES_MAX {
            Err(UnsupportedKey::NameTooLong)
        } else {
            let supported = SUPPORTED_TYPES.into_iter().find(|kind| kind.name() == &*type_name);
            supported.ok_or_else(|| UnsupportedKey::Type(type_name.to_string()))
        };
        typed_keys.push(TypedKey { name, kind });
    }
    Ok(typed_keys)
}

/// Marks oversized keys as unsupported, because reading a huge value would block Redis.
async fn reject_oversized_keys(
    server: &mut RedisServer,
    typed_keys: &mut [TypedKey],
) -> Result<()> {
    let length_commands = commands_for(typed_keys, |kind| read_commands(kind).length);
    let lengths = query_keys(server, length_commands).await?;
    let supported_keys = typed_keys.iter_mut().filter(|key| key.kind.is_ok());
    for (key, length) in supported_keys.zip(lengths) {
        // A string's length is in bytes, and a collection's in elements, each of which counts as at
        // least `KEY_ELEMENT_BYTES`. `read_values` checks the exact size.
        let element_bytes = if key.kind == Ok(KeyType::Text) { 1 } else { KEY_ELEMENT_BYTES };
        let len_max = (KEY_VALUE_BYTES_MAX / element_bytes) as i64;
        if matches!(length, Some(RedisReply::Int(len)) if len > len_max) {
            key.kind = Err(UnsupportedKey::TooLarge);
        }
    }
    Ok(())
}

/// Reads the values and TTLs, and appends the keys to `keys`. Returns the names of keys whose type
/// has changed in the meantime.
async fn read_values(
    server: &mut RedisServer,
    typed_keys: Vec<TypedKey>,
    keys: &mut Vec<Key>,
) -> Result<Vec<Bytes>> {
    // Read all values, followed by all TTLs, in one pipeline. Every key gets a TTL reply, but only
    // supported keys get a value reply.
    let sent_at = Instant::now();
    let reads = commands_for(&typed_keys, |kind| read_commands(kind).value);
    let reads = reads.chain(typed_keys.iter().map(|key| command("PTTL", &key.name)));
    let mut values = query_keys(server, reads).await?;
    let expiry_uncertainty = sent_at.elapsed();

    let mut names_to_retry = Vec::new();
    let ttl_replies = values.split_off(values.len() - typed_keys.len());
    let mut values = values.into_iter();
    for (TypedKey { name, kind }, ttl_reply) in typed_keys.into_iter().zip(ttl_replies) {
        let value = match kind {
            Ok(kind) => match values.next().flatten() {
                // Redis replied with `WRONGTYPE`, so the key's type has changed since the `TYPE`
                // command read it.
                None => {
                    names_to_retry.push(name);
                    continue;
                }
                // The key was deleted in the meantime.
                Some(RedisReply::Nil) => continue,
                Some(RedisReply::List(parts)) if parts.is_empty() => continue,
                Some(reply) => {
                    Ok(parse_value(kind, reply).context("Redis sent a malformed value")?)
                }
            },
            Err(reason) => Err(reason),
        };

        // `PTTL` returns -2 for a missing key, and -1 for a key without an expiry.
        let expiry = match ttl_reply {
            Some(RedisReply::Int(-2)) => continue,
            Some(RedisReply::Int(-1)) => None,
            Some(RedisReply::Int(ttl_ms @ 0..)) => {
                sent_at.checked_add(Duration::from_millis(ttl_ms.cast_unsigned()))
            }
            _ => bail!("Redis sent an unexpected reply to PTTL"),
        };

        let is_too_large = value.as_ref().is_ok_and(|value| value.bytes() > KEY_VALUE_BYTES_MAX);
        let value = if is_too_large { Err(UnsupportedKey::TooLarge) } else { value };
        keys.push(Key { name, value, expiry, expiry_uncertainty });
    }

    Ok(names_to_retry)
}

/// Marks hashes with expiring fields (Redis 7.4+, Valkey 9+) as unsupported.
async fn reject_hashes_with_expiring_fields(
    server: &mut RedisServer,
    keys: &mut [Key],
) -> Result<()> {
    let mut hashes = Vec::new();
    let mut commands = Vec::new();
    for key in keys {
        let Ok(KeyValue::Hash(hash)) = &key.value else { continue };
        let command_prefix = command(&format!("HPTTL FIELDS {}", hash.len()), &key.name);
        commands.push(command_prefix.into_iter().chain(hash.keys().cloned()).collect::<Vec<_>>());
        hashes.push(key);
    }

    for (key, reply) in hashes.into_iter().zip(server.pipeline(&commands).await?) {
        match reply {
            RedisReply::List(ttl_replies) => {
                // A negative TTL means that the field doesn't expire, or doesn't exist.
                if ttl_replies.iter().any(|ttl| !matches!(ttl, RedisReply::Int(..0))) {
                    key.value = Err(UnsupportedKey::FieldLifetimes);
                }
            }
            RedisReply::Error(error) => match error.to_string() {
                // Older servers have neither `HPTTL` nor expiring fields.
                error if error.starts_with("ERR unknown command") => {}
                // The key is no longer a hash.
                error if error.starts_with("WRONGTYPE") => {}
                error => return Err(server.explain_error("HPTTL", &error)),
            },
            _ => bail!("Redis sent an unexpected reply to HPTTL"),
        }
    }
    Ok(())
}

/// The Redis commands that read a key of one type, without the key's name.
pub struct ReadCommands {
    /// Returns the number of bytes in a string, or of elements in a collection.
    pub length: &'static str,
    /// Returns the whole value.
    pub value: &'static str,
}

pub fn read_commands(kind: KeyType) -> ReadCommands {
    match kind {
        KeyType::Text => ReadCommands { length: "STRLEN", value: "GET" },
        KeyType::Hash => ReadCommands { length: "HLEN", value: "HGETALL" },
        KeyType::List => ReadCommands { length: "LLEN", value: "LRANGE 0 -1" },
        KeyType::Set => ReadCommands { length: "SCARD", value: "SMEMBERS" },
        KeyType::Sorted => ReadCommands { length: "ZCARD", value: "ZRANGE 0 -1 WITHSCORES" },
    }
}

/// Builds one command for each supported key, and skips the other keys. `words` returns the command
/// for a key type.
fn commands_for(
    typed_keys: &[TypedKey],
    words: fn(KeyType) -> &'static str,
) -> impl Iterator<Item = Vec<Bytes>> {
    typed_keys.iter().filter_map(move |key| {
        let kind = key.kind.as_ref().ok()?;
        Some(command(words(*kind), &key.name))
    })
}

/// Splits `words` at spaces, and inserts the key's `name` after the first word. For example,
/// `LRANGE 0 -1` becomes `LRANGE name 0 -1`.
pub fn command(words: &str, name: &Bytes) -> Vec<Bytes> {
    let mut words: Vec<Bytes> = words.split(' ').map(|word| word.to_owned().into()).collect();
    words.insert(1, name.clone());
    words
}

/// Pipelines commands. A `WRONGTYPE` reply becomes `None`, and any other error fails the call.
async fn query_keys(
    server: &mut RedisServer,
    commands: impl Iterator<Item = Vec<Bytes>>,
) -> Result<Vec<Option<RedisReply>>> {
    let commands: Vec<_> = commands.collect();
    let replies = server.pipeline(&commands).await?;
    let check_reply = |(reply, command): (RedisReply, Vec<Bytes>)| match reply {
        RedisReply::Error(error) if error.to_string().starts_with("WRONGTYPE") => Ok(None),
        RedisReply::Error(error) => {
            Err(server.explain_error(&String::from_utf8_lossy(&command[0]), &error.to_string()))
        }
        reply => Ok(Some(reply)),
    };
    replies.into_iter().zip(commands).map(check_reply).collect()
}

/// Returns the elements of a reply that is an array of strings.
pub fn into_strings(reply: RedisReply) -> Option<Vec<Bytes>> {
    let RedisReply::List(parts) = reply else { return None };
    let text = |part| if let RedisReply::Text(text) = part { Some(text) } else { None };
    parts.into_iter().map(text).collect()
}

fn parse_value(kind: KeyType, reply: RedisReply) -> Option<KeyValue> {
    if let (KeyType::Text, RedisReply::Text(text)) = (kind, &reply) {
        return Some(KeyValue::Text(text.clone()));
    }

    let reply_strings = into_strings(reply)?;
    // Hashes and sorted sets arrive as flat lists of pairs: field and value, or member and score.
    let (pairs, unpaired) = reply_strings.as_chunks::<2>();
    let parse_scored_member = |[member, score]: &[Bytes; 2]| {
        Some((member.clone(), std::str::from_utf8(score).ok()?.parse().ok()?))
    };

    Some(match (kind, unpaired) {
        (KeyType::List, _) => KeyValue::List(reply_strings.into()),
        (KeyType::Set, _) => KeyValue::Set(reply_strings.into_iter().collect()),
        (KeyType::Hash, []) => KeyValue::Hash(pairs.iter().cloned().map(Into::into).collect()),
        (KeyType::Sorted, []) => {
            KeyValue::Sorted(pairs.iter().map(parse_scored_member).collect::<Option<_>>()?)
        }
        _ => return None,
    })
}
