//! Copies what has changed in Redis since the last pass.
//!
//! | a key | its copy |
//! |---|---|
//! | is new | is created, unless the tenant has the key or its user has logged out there |
//! | has changed | is replaced, unless the cluster has deleted it or given it another user |
//! | expires later | gets the new expiry. An expired copy is recreated, unless it is a session |
//! | changes while its user is suspended | is deleted, and the key counts as new |
//! | can't be copied | stays as it is |
//! | is gone, and was due to expire | stays until its own expiry, which an app may have extended |
//! | is gone, while Redis evicted or flushed | stays, and is counted |
//! | is gone otherwise | is deleted: that is a logout |

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use jeton_client::{SubjectId, UnixMs};
use jeton_core::command::RedisError;
use jeton_core::limits::KEY_NAME_BYTES_MAX;
use jeton_core::redis::KeyValue;
use jeton_core::reply::RedisAnswer;
use tokio::time::Instant;

mod resume;

use super::RedisArgs;
use super::clock::ClusterClock;
use super::journal::{Journal, Stage, hash};
use super::keys::{Key, command};
use super::owners::Owners;
use super::report::{Comparison, Counts};
use super::scan::{Page, Scan, Selection};
use super::source::{Counters, RedisSource};
use super::target::ClusterTarget;
use super::write::{adopting, millis_until, words, write};
use jeton_cli_base::runtime::progress::Progress;

/// Expiry times are measured remotely, so changes within these tolerances are ignored. Shortening
/// has the larger tolerance, because a mistake would undo an app's extension.
const LATER: Duration = Duration::from_millis(100);
const EARLIER: Duration = Duration::from_secs(1);
/// If all keys vanish at once, and at least this many, that counts as a flush instead of logouts.
const FLUSHED_MIN: usize = 10;
/// Number of commands per pipeline.
const BATCH: usize = 200;

/// The state of a key's copy in the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CopyState {
    Missing,
    Copied,
    /// The tenant already had the key, or has ended it.
    Foreign,
    /// The copy has expired, and must not be recreated.
    Lapsed,
}

/// The last observed state of a Redis key.
#[derive(Clone, Copy)]
struct KnownKey {
    state: CopyState,
    /// The earliest time at which the key can have been created.
    since: UnixMs,
    /// Hashes of the last written value and of its subject.
    value: u64,
    subject: Option<u64>,
    /// The key's expiry in Redis, and the expiry last set on its copy.
    ends: Option<Instant>,
    copy_ends: Option<Instant>,
    shard: usize,
    /// The first and the last pass that saw the key.
    first_pass: u64,
    pass: u64,
    /// Whether the copy is retained although the key has vanished from Redis.
    is_kept: bool,
    /// Whether the key has ever existed in the cluster.
    was_there: bool,
}

/// A value to write.
struct Change<'a> {
    key: &'a Key,
    value: u64,
    subject: Option<SubjectId>,
    /// The key's state before this pass.
    old: KnownKey,
}

/// Copies keys from Redis to the cluster, and remembers what it has copied.
pub struct Copier<'a> {
    source: RedisSource,
    target: ClusterTarget,
    owners: Owners,
    selection: Selection<'a>,
    known: HashMap<Bytes, KnownKey>,
    journal: Journal,
    clock: ClusterClock,
    /// Whether to recreate earlier runs' copies that were deleted or have expired (`--again`).
    copies_again: bool,
    pass: u64,
    /// The counters of the shards, and the cluster's time, when the previous pass began.
    earlier: (Vec<Counters>, UnixMs),
    /// Number of consecutive passes in which Redis listed far fewer keys than it holds.
    short_passes: u32,
    /// Whether the last pass found expired copies that the next pass will recreate.
    pub has_lapsed_keys: bool,
}

impl<'a> Copier<'a> {
    pub fn new(
        source: RedisSource,
        target: ClusterTarget,
        owners: Owners,
        journal: Journal,
        clock: ClusterClock,
        args: &'a RedisArgs,
    ) -> Self {
        Self {
            source,
            target,
            owners,
            journal,
            clock,
            selection: args.selection(),
            copies_again: args.again,
            known: HashMap::new(),
            pass: 0,
            earlier: (Vec::new(), args.issued_at.unwrap_or_default()),
            short_passes: 0,
            has_lapsed_keys: false,
        }
    }

    /// Compares all keys with what was copied, and copies the differences. Once `is_stopped` is
    /// set, it fails after the current page.
    pub async fn pass(&mut self, is_stopped: &AtomicBool) -> Result<Counts> {
        let now = self.clock.now();
        self.pass += 1;
        self.has_lapsed_keys = false;
        let mut counts = Counts::default();
        let before = self.source.counters().await?;
        let size = |counters: &[Counters]| counters.iter().map(|it| it.keys).sum::<u64>();
        let progress = Progress::new(u32::try_from(size(&before)).unwrap_or(u32::MAX), None);
        let is_first = self.pass == 1;
        let mut listed = 0;
        let mut scan = Scan::new(self.selection);
        let copying = async {
            while let Some(page) = scan.next_page(&mut self.source).await? {
                self.copy(&page, &mut counts).await?;
                self.note_copies(&page);
                ensure!(!is_stopped.load(Ordering::Relaxed), "it was stopped");
                listed += page.listed;
                (0..page.listed).for_each(|_| progress.done());
            }
            anyhow::Ok(())
        };
        tokio::select! {
            copied = copying => copied?,
            never = progress.print("copying keys"), if is_first => match never {},
        }
        let after = self.source.counters().await?;
        let has = size(&before).min(size(&after));
        self.short_passes = if listed < has - has / 10 { self.short_passes + 1 } else { 0 };
        ensure!(self.short_passes < 3, "Redis has {has} keys, but lists only {listed} of them");
        let (earlier, _) = std::mem::replace(&mut self.earlier, (before.clone(), now));
        let earlier = if is_first { before } else { earlier };
        // An incomplete scan must not be mistaken for logouts.
        if self.has_seen_all() {
            self.delete(&earlier, &after, &mut counts).await?;
        } else {
            self.earlier.0 = earlier;
        }
        self.save().await?;
        self.journal.shorten().await?;
        Ok(counts)
    }

    /// Whether the last pass has seen as many keys as Redis has.
    pub fn has_seen_all(&self) -> bool {
        self.short_passes == 0
    }

    async fn copy(&mut self, page: &Page, counts: &mut Counts) -> Result<()> {
        self.recall(page, counts).await?;
        self.drop_hidden_copies(page).await?;
        let mut changes = Vec::new();
        let mut moves = Vec::new();
        for key in &page.keys {
            let Some(old) = self.see(key, page.shard) else { continue };
            moves.extend(movement(key, &old).map(|condition| (key, condition)));
            let value = match &key.value {
                Ok(value) => value,
                Err(why) => {
                    self.refuse(key, &why.to_string(), counts);
                    continue;
                }
            };
            let hash = value_hash(key, value);
            if hash != old.value || old.state == CopyState::Missing {
                let subject = self.owners.subject(&key.name, value);
                changes.push(Change { key, value: hash, subject, old });
            }
        }
        self.leave_out_logouts(&mut changes, counts).await?;
        self.note_intents(&changes).await?;
        self.write(&changes, counts).await?;
        // A write also sets the expiry.
        moves.retain(|(key, _)| !changes.iter().any(|change| change.key.name == key.name));
        self.move_ends(&moves, counts).await
    }

    /// Returns whether a key may be a session. Without session rules, any key may be one.
    fn may_be_session(&self, subject: Option<u64>) -> bool {
        subject.is_some() || self.owners.rules.is_empty()
    }

    /// Deletes outdated copies of suspended users' sessions. Only `DEL` affects them, so they would
    /// otherwise reappear unchanged when the user is resumed, even after a logout.
    async fn drop_hidden_copies(&mut self, page: &Page) -> Result<()> {
        let is_outdated = |key: &&Key| {
            self.known.get(&key.name).filter(|old| old.subject.is_some()).is_some_and(|old| {
                movement(key, old).is_some()
                    || key.value.as_ref().is_ok_and(|value| value_hash(key, value) != old.value)
            })
        };
        let names: Vec<_> = page.keys.iter().filter(is_outdated).map(|key| &key.name).collect();
        let questions: Vec<_> = names.iter().map(|name| command("JETON.OWNER", name)).collect();
        let mut deletions = Vec::new();
        for (name, answer) in names.into_iter().zip(self.target.ask(&questions).await?) {
            if let [_, RedisAnswer::Text(state), _, RedisAnswer::Text(user), ..] = fields(&answer)?
                && state == "SUSPENDED"
                && let Some(known) = self.known.get_mut(name)
                && known.subject == Some(user_hash(name, user))
            {
                (known.state, known.since) = (CopyState::Missing, self.earlier.1);
                deletions.push(command("DEL", name));
            }
        }
        self.target.numbers(&deletions).await.map(drop)
    }

    fn unknown(&self, key: &Key, shard: usize) -> KnownKey {
        KnownKey {
            state: CopyState::Missing,
            since: self.earlier.1,
            value: 0,
            subject: None,
            ends: key.ends,
            copy_ends: None,
            shard,
            first_pass: self.pass,
            pass: 0,
            is_kept: false,
            was_there: false,
        }
    }

    /// Marks a key as seen. Returns its previous state, or `None` if this pass already saw it.
    fn see(&mut self, key: &Key, shard: usize) -> Option<KnownKey> {
        let pass = self.pass;
        let ends = key.ends;
        let unknown = self.unknown(key, shard);
        let known = self.known.entry(key.name.clone()).or_insert(unknown);
        let old = std::mem::replace(known, KnownKey { ends, pass, is_kept: false, ..*known });
        (old.pass < pass).then_some(old)
    }

    /// Updates the expiry of each copy, using the given `PEXPIRE` condition.
    async fn move_ends(
        &mut self,
        moves: &[(&Key, &'static str)],
        counts: &mut Counts,
    ) -> Result<()> {
        let set_end = |(key, condition): &(&Key, &'static str)| {
            let left = millis_until(key.ends.unwrap_or_else(Instant::now));
            vec!["PEXPIRE".into(), key.name.clone(), left, Bytes::from(*condition)]
        };
        let commands =
            moves.iter().map(set_end).chain(moves.iter().map(|it| command("EXISTS", &it.0.name)));
        let answers = self.target.numbers(&commands.collect::<Vec<_>>()).await?;
        for (((key, _), moved), exists) in moves.iter().zip(&answers).zip(&answers[moves.len()..]) {
            let Some(old) = self.known.get(&key.name).copied() else { continue };
            let state = if *exists == 0 { self.miss(&old, counts) } else { old.state };
            self.known.insert(key.name.clone(), KnownKey { state, copy_ends: key.ends, ..old });
            counts.extended += moved;
        }
        Ok(())
    }

    fn refuse(&self, key: &Key, why: &str, counts: &mut Counts) {
        *counts.refused.of(&key.name, &self.owners.rules).entry(why.to_owned()).or_default() += 1;
    }

    fn settle(&mut self, change: &Change<'_>, state: CopyState, is_there: bool) {
        let subject = change.subject.as_ref().map(|it| user_hash(&change.key.name, it.as_str()));
        if let Some(known) = self.known.get_mut(&change.key.name) {
            let value = change.value;
            let copy_ends = change.key.ends;
            let was_there = known.was_there || is_there;
            *known = KnownKey { state, value, subject, copy_ends, was_there, ..*known };
        }
    }

    /// Returns the earliest possible login time for a key that is new or has changed its user.
    fn login_time(&self, old: &KnownKey) -> UnixMs {
        if old.state == CopyState::Missing { old.since } else { self.earlier.1 }
    }

    /// Removes the changes that would undo a logout or a login in the cluster.
    async fn leave_out_logouts(
        &mut self,
        changes: &mut Vec<Change<'_>>,
        counts: &mut Counts,
    ) -> Result<()> {
        let mut new = vec![];
        let mut logins = vec![];
        let mut saved = vec![];
        let mut questions = vec![];
        for (place, Change { key, subject, old, .. }) in changes.iter().enumerate() {
            let is_new = old.state == CopyState::Missing;
            if let Some(subject) = subject
                .as_ref()
                .filter(|it| is_new || old.subject != Some(user_hash(&key.name, it.as_str())))
            {
                new.push(place);
                logins.push((subject, self.login_time(old)));
            }
            if !is_new && !self.owners.rules.is_empty() {
                saved.push(place);
                questions.push(command("JETON.OWNER", &key.name));
            }
        }
        let revoked = new.into_iter().zip(self.owners.are_logged_out(&logins).await?);
        let mut left_out: BTreeSet<usize> = revoked.filter(|it| it.1).map(|it| it.0).collect();
        counts.logged_out += left_out.len() as u64;
        for (place, answer) in saved.into_iter().zip(self.target.ask(&questions).await?) {
            let Change { key, subject, old, .. } = &changes[place];
            // The reply holds the key's state and subject. An absent key can't conflict.
            let owner = match fields(&answer)? {
                [_, _, _, RedisAnswer::Text(subject), ..] => Some(user_hash(&key.name, subject)),
                [_, RedisAnswer::Text(state), ..] if state == "NO_OWNER" => None,
                _ => continue,
            };
            let named = subject.as_ref().map(|it| user_hash(&key.name, it.as_str()));
            left_out.extend((owner != old.subject && owner != named).then_some(place));
        }
        for place in left_out.into_iter().rev() {
            let change = changes.remove(place);
            self.settle(&change, CopyState::Foreign, false);
        }
        Ok(())
    }

    /// Returns the new state of a copy that an update found missing. `old` is the key's state
    /// before this pass.
    fn miss(&mut self, old: &KnownKey, counts: &mut Counts) -> CopyState {
        let has_expired = old.copy_ends.is_some_and(|ends| ends <= Instant::now());
        if old.state != CopyState::Copied {
            old.state
        } else if !has_expired {
            CopyState::Foreign
        } else if !self.may_be_session(old.subject) {
            self.has_lapsed_keys = true;
            CopyState::Missing
        } else {
            // An app may have ended the session before it expired, so don't recreate it.
            counts.lapsed += 1;
            CopyState::Lapsed
        }
    }

    /// Writes the values, and returns one reply per change.
    async fn send(&mut self, changes: &[Change<'_>]) -> Result<Vec<RedisAnswer>> {
        let mut commands = Vec::new();
        let mut last_ones = Vec::new();
        for Change { key, old, .. } in changes {
            let again = old.state != CopyState::Missing;
            if let Ok(value) = &key.value {
                commands.extend(write(&key.name, value, key.ends, self.login_time(old), again));
            }
            last_ones.push(commands.len() - 1);
        }
        let mut answers = self.target.ask(&commands).await?;
        let mut refused = Vec::new();
        let mut retries = Vec::new();
        for (change, &last) in changes.iter().zip(&last_ones) {
            if matches!(answers[last], RedisAnswer::Error(_)) && commands[last][0] == "SET" {
                refused.push(last);
                retries.push(adopting(&commands[last], self.login_time(&change.old)));
            }
        }
        for (last, answer) in refused.into_iter().zip(self.target.ask(&retries).await?) {
            answers[last] = answer;
        }
        Ok(last_ones.into_iter().map(|last| answers[last].clone()).collect())
    }

    async fn write(&mut self, changes: &[Change<'_>], counts: &mut Counts) -> Result<()> {
        let answers = self.send(changes).await?;
        let mut extensions = Vec::new();
        let ended = RedisAnswer::from(RedisError::new(&RedisError::OwnerRevoked.to_string()));
        for (change, answer) in changes.iter().zip(&answers) {
            let key = change.key;
            let is_new = change.old.state == CopyState::Missing;
            let answer = match answer {
                RedisAnswer::List(executed) => executed.last().unwrap_or(&RedisAnswer::NilList),
                answer => answer,
            };
            match answer {
                RedisAnswer::Ok => {
                    counts.copied += 1;
                    let state = if is_new { CopyState::Copied } else { change.old.state };
                    self.settle(change, state, true);
                }
                RedisAnswer::Nil if !is_new => {
                    let state = self.miss(&change.old, counts);
                    counts.there += 1;
                    self.settle(change, state, false);
                }
                // Never retry a session that has ended in the cluster: a retry might revive it.
                answer if *answer == RedisAnswer::Nil || *answer == ended => {
                    counts.there += 1;
                    self.settle(change, CopyState::Foreign, true);
                    extensions.extend(key.ends.map(|_| (key, "GT")));
                }
                // The next pass tries again.
                RedisAnswer::Error(error) => self.refuse(key, &error.to_string(), counts),
                other => self.refuse(key, &format!("the node answered {other:?}"), counts),
            }
        }
        self.move_ends(&extensions, counts).await
    }

    /// Deletes the copies of keys that a logout has removed from Redis.
    async fn delete(
        &mut self,
        earlier: &[Counters],
        now: &[Counters],
        counts: &mut Counts,
    ) -> Result<()> {
        let pass = self.pass;
        let passed = Instant::now();
        let has_expired = |key: &KnownKey| key.ends.is_some_and(|ends| ends <= passed);
        for (name, _) in self.known.extract_if(|_, key| key.pass < pass && has_expired(key)) {
            self.journal.advance(&name, Stage::Copied, Stage::Deleted);
        }
        for (shard, (now, earlier)) in now.iter().zip(earlier).enumerate() {
            let keys = || self.known.values().filter(|key| key.shard == shard && !key.is_kept);
            let gone = keys().filter(|key| key.pass < pass).count();
            let is_emptied = if now.has_flushed(earlier) {
                now.keys < earlier.keys.div_ceil(2)
                    || gone > 0 && keys().all(|key| key.pass < pass || key.first_pass == pass)
            } else {
                gone >= FLUSHED_MIN && gone == keys().count()
            };
            ensure!(!is_emptied, "Redis was emptied, which is not a logout");
        }
        let mut deletions = Vec::new();
        self.known.retain(|name, key| {
            if key.pass == pass || key.is_kept {
                return true;
            }
            let now = &now[key.shard];
            let earlier = &earlier[key.shard];
            key.is_kept =
                now.has_flushed(earlier) || now.may_have_evicted(earlier, key.ends.is_some());
            counts.kept += u64::from(key.is_kept && key.state != CopyState::Missing);
            let is_logout = !key.is_kept && name.len() <= KEY_NAME_BYTES_MAX;
            deletions.extend(is_logout.then(|| name.clone()));
            key.is_kept
        });
        self.delete_copies(&deletions, counts).await
    }

    async fn delete_copies(&mut self, names: &[Bytes], counts: &mut Counts) -> Result<()> {
        for names in names.chunks(BATCH) {
            let commands: Vec<_> = names.iter().map(|name| command("DEL", name)).collect();
            counts.deleted += self.target.numbers(&commands).await?.iter().sum::<u64>();
            for name in names {
                self.journal.advance(name, Stage::Copied, Stage::Deleted);
            }
        }
        Ok(())
    }

    /// Counts the keys seen in the last pass, and how many of them exist in the cluster.
    pub async fn compare(&mut self) -> Result<Comparison> {
        let mut comparison = Comparison { in_redis: 0, in_jeton: 0 };
        let is_current = |key: &KnownKey| {
            key.pass == self.pass && key.ends.is_none_or(|ends| ends > Instant::now())
        };
        let mut names = self.known.iter().filter(|(_, key)| is_current(key)).peekable();
        while names.peek().is_some() {
            let batch: Vec<_> = names.by_ref().take(BATCH).collect();
            let kept = batch.iter().filter(|(name, _)| name.len() <= KEY_NAME_BYTES_MAX);
            let kept: Vec<&Bytes> = kept.map(|(name, _)| *name).collect();
            comparison.in_redis += batch.len() as u64;
            comparison.in_jeton +=
                self.target.has_keys(&kept).await?.into_iter().map(u64::from).sum::<u64>();
        }
        Ok(comparison)
    }
}

fn value_hash(key: &Key, value: &KeyValue) -> u64 {
    let (command, mut words) = words(value);
    words.extend([command, if key.ends.is_some() { "ends" } else { "lasts" }].map(Bytes::from));
    hash(&key.name, &words)
}

fn user_hash(name: &[u8], user: impl AsRef<[u8]>) -> u64 {
    hash(name, &[user])
}

/// Returns the names and values in a `JETON.OWNER` reply.
fn fields(answer: &RedisAnswer) -> Result<&[RedisAnswer]> {
    match answer {
        RedisAnswer::List(fields) => Ok(fields),
        _ => bail!("the node did not return a key's owner: {answer:?}"),
    }
}

/// Returns the `PEXPIRE` condition (`LT` or `GT`) for the copy if the key's expiry has changed.
fn movement(key: &Key, old: &KnownKey) -> Option<&'static str> {
    let ends = key.ends?;
    let copy_ends = old.copy_ends?;
    match old.state {
        CopyState::Missing => None,
        _ if old.ends.is_some_and(|ended| ends + key.unsure + EARLIER < ended) => Some("LT"),
        _ => (ends > copy_ends + LATER).then_some("GT"),
    }
}
