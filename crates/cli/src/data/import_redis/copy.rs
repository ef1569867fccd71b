//! Copies what has changed in Redis since the last pass.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use jeton_core::command::RedisError;
use jeton_core::reply::RedisAnswer;
use tokio::time::Instant;

use super::source::{Key, RedisSource, Value};
use super::target::ClusterTarget;

/// Times of the same end may differ by this much, since they are measured from here.
const TOLERANCE: Duration = Duration::from_secs(1);

/// If so many keys vanish together, and none is left, Redis was emptied, and these are no logouts.
const FLUSHED_MIN: usize = 10;

/// Writes a key that isn't a string, if its existence is as expected.
const WRITE: &str = "\
    if redis.call('EXISTS', KEYS[1]) ~= tonumber(ARGV[1]) then return false end \
    redis.call('DEL', KEYS[1]) \
    redis.call(ARGV[3], KEYS[1], unpack(ARGV, 4)) \
    if ARGV[2] ~= '' then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end \
    return redis.status_reply('OK')";

/// What a pass has done.
#[derive(Default, PartialEq, Eq)]
pub struct Counts {
    pub copied: u64,
    /// Keys that the tenant had before.
    pub there: u64,
    /// Keys whose lifetime was extended.
    pub extended: u64,
    pub deleted: u64,
    /// How many keys were not copied, by reason.
    pub refused: BTreeMap<String, u64>,
}

/// A key as it was copied.
struct CopiedKey {
    value: u64,
    /// When it ends, or a little earlier.
    ends: Option<Instant>,
    /// How much later it may end. It is as long as the answer of Redis took.
    unsure: Duration,
    /// The tenant had it before.
    foreign: bool,
    /// The last pass that has seen it.
    pass: u64,
}

/// Copies keys from Redis to the cluster, and remembers what it has copied.
pub struct Copier {
    source: RedisSource,
    target: ClusterTarget,
    copied: HashMap<Bytes, CopiedKey>,
    hashes: RandomState,
    pass: u64,
}

/// What a command was sent for.
enum Purpose {
    Write(Bytes),
    Extend(Bytes),
}

impl Copier {
    pub fn new(source: RedisSource, target: ClusterTarget) -> Self {
        let (copied, hashes) = (HashMap::new(), RandomState::new());
        Self { source, target, copied, hashes, pass: 0 }
    }

    /// Compares all keys with what was copied, and copies the differences.
    pub async fn pass(&mut self) -> Result<Counts> {
        self.pass += 1;
        let (mut counts, mut cursor) = (Counts::default(), Bytes::from_static(b"0"));
        loop {
            let (next, names) = self.source.names(&cursor).await?;
            let asked = Instant::now();
            let keys = self.source.keys(names).await?;
            self.copy(keys, asked, &mut counts).await?;
            cursor = next;
            if cursor == b"0"[..] {
                break;
            }
        }
        self.delete(&mut counts).await?;
        Ok(counts)
    }

    async fn copy(&mut self, keys: Vec<Key>, asked: Instant, counts: &mut Counts) -> Result<()> {
        let unsure = asked.elapsed();
        let (mut purposes, mut commands) = (Vec::new(), Vec::new());
        for Key { name, value, left } in keys {
            let value = match value {
                Ok(value) => value,
                Err(why) => {
                    *counts.refused.entry(why).or_default() += 1;
                    continue;
                }
            };
            let new = CopiedKey {
                value: self.hashes.hash_one(&value),
                ends: left.map(|left| asked + left),
                unsure,
                foreign: self.copied.get(&name).is_some_and(|old| old.foreign),
                pass: self.pass,
            };
            let old = self.copied.insert(name.clone(), new);
            let new = &self.copied[&name];
            let is_same = old.as_ref().is_some_and(|old| {
                old.value == new.value && old.ends.is_some() == new.ends.is_some()
            });
            if !is_same {
                commands.push(write(&name, value, left, old.is_some()));
                purposes.push(Purpose::Write(name.clone()));
            }
            let (Some(left), Some(ends)) = (left, new.ends) else { continue };
            let when = match old.and_then(|old| Some((old.ends?, old.unsure))) {
                Some((ended, _)) if ends + unsure + TOLERANCE < ended && !new.foreign => "LT",
                Some((ended, unsure)) if ends <= ended + unsure + TOLERANCE => continue,
                _ => "GT",
            };
            purposes.push(Purpose::Extend(name.clone()));
            commands.push(vec!["PEXPIRE".into(), name, millis(left), when.into()]);
        }
        if commands.is_empty() {
            return Ok(());
        }
        let mut written = None;
        let ended = RedisAnswer::from(RedisError::new(&RedisError::OwnerRevoked.to_string()));
        for (purpose, answer) in purposes.into_iter().zip(self.target.ask(&commands).await?) {
            match (purpose, answer) {
                (Purpose::Write(name), RedisAnswer::Ok) => {
                    counts.copied += 1;
                    written = Some(name);
                }
                // A session that has ended in the cluster must not be tried until it is accepted.
                (Purpose::Write(name), answer) if answer == RedisAnswer::Nil || answer == ended => {
                    counts.there += 1;
                    self.copied.entry(name).and_modify(|copied| copied.foreign = true);
                }
                (Purpose::Write(name), answer) => {
                    // The next pass tries again.
                    self.copied.remove(&name);
                    let why = match answer {
                        RedisAnswer::Error(error) => error.to_string(),
                        other => format!("the node answered {other:?}"),
                    };
                    *counts.refused.entry(why).or_default() += 1;
                }
                (Purpose::Extend(name), RedisAnswer::Int(1)) if written.as_ref() != Some(&name) => {
                    counts.extended += 1;
                }
                (Purpose::Extend(_), _) => {}
            }
        }
        Ok(())
    }

    /// Deletes keys that were deleted in Redis before their end, as a logout does.
    async fn delete(&mut self, counts: &mut Counts) -> Result<()> {
        let (pass, soon) = (self.pass, Instant::now() + TOLERANCE);
        let gone = self.copied.extract_if(|_, copied| copied.pass < pass);
        let gone = gone.filter(|(_, copied)| copied.ends.is_none_or(|ends| ends > soon));
        let gone: Vec<_> = gone.map(|(name, _)| vec!["DEL".into(), name]).collect();
        ensure!(
            gone.len() < FLUSHED_MIN || !self.copied.is_empty(),
            "Redis lost all keys at once: Jeton keeps its copies"
        );
        for commands in gone.chunks(200) {
            let answers = self.target.ask(commands).await?;
            let deleted = answers.iter().filter(|answer| matches!(answer, RedisAnswer::Int(1)));
            counts.deleted += deleted.count() as u64;
        }
        Ok(())
    }
}

fn millis(left: Duration) -> Bytes {
    // A lifetime of zero is an error.
    left.as_millis().max(1).to_string().into()
}

/// Returns the command that writes a key: if the tenant doesn't have it, or if it was copied before
/// and still exists.
fn write(name: &Bytes, value: Value, left: Option<Duration>, again: bool) -> Vec<Bytes> {
    let Value { words: mut parts } = value;
    if parts[0] == b"SET"[..] {
        parts.insert(1, name.clone());
        parts.extend(left.into_iter().flat_map(|left| ["PX".into(), millis(left)]));
        parts.push(if again { "XX" } else { "NX" }.into());
        return parts;
    }
    let there = if again { "1" } else { "0" };
    let left = left.map(millis).unwrap_or_default();
    let mut script = vec!["EVAL".into(), WRITE.into(), "1".into(), name.clone()];
    script.extend([there.into(), left]);
    script.extend(parts);
    script
}
