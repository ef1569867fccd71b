//! Resumes an import from the journal of earlier runs.
//!
//! Redis may have lost data in between, so a missing key doesn't prove a logout. A restart may also
//! have rolled Redis back, so a different value doesn't prove an update.

use anyhow::Result;
use bytes::Bytes;
use jeton_core::reply::RedisAnswer;

use super::super::journal::{Stage, Written, hash};
use super::super::keys::{Key, command};
use super::super::report::Counts;
use super::super::scan::Page;
use super::{Change, Copier, CopyState, EARLIER, KnownKey, user_hash, value_hash};

impl Copier<'_> {
    /// Journals the keys that are about to be copied for the first time.
    pub(super) async fn note_intents(&mut self, changes: &[Change<'_>]) -> Result<()> {
        let is_new = |it: &&Change<'_>| it.old.state == CopyState::Missing && it.old.pass == 0;
        for Change { key, value, subject, old } in changes.iter().filter(is_new) {
            let subject = subject.as_ref().map(|it| user_hash(&key.name, it.as_str()));
            let copy = KnownKey { value: *value, subject, copy_ends: key.ends, ..*old };
            self.journal.note(&key.name, self.written(&copy, Stage::Intended));
        }
        if changes.iter().any(|it| is_new(&it)) { self.save().await } else { Ok(()) }
    }

    pub(super) fn note_copies(&mut self, page: &Page) {
        for Key { name, .. } in &page.keys {
            match self.known.get(name) {
                Some(key) if key.state == CopyState::Missing => {
                    self.journal.advance(name, Stage::Intended, Stage::Refused);
                }
                Some(key) if key.was_there && key.state != CopyState::Lapsed => {
                    self.journal.note(name, self.written(key, Stage::Copied));
                }
                _ => {}
            }
        }
    }

    /// Saves the journal for later runs.
    pub async fn save(&mut self) -> Result<()> {
        self.journal.save().await
    }

    fn written(&self, key: &KnownKey, stage: Stage) -> Written {
        let ends = key.copy_ends.map(|ends| self.journal.clock.at(ends));
        Written { stage, value: key.value, subject: key.subject, ends, life: self.life(key.shard) }
    }

    /// Returns whether Redis has restarted or failed over since an earlier run. Call this before
    /// the first pass.
    pub fn has_redis_restarted(&self) -> bool {
        let mut lives = (0..self.source.shards.len()).map(|shard| self.life(shard));
        self.journal.last_life().is_some_and(|last| lives.all(|it| it != Some(last)))
    }

    fn life(&self, shard: usize) -> Option<u64> {
        self.source.shards[shard].identity.as_ref().map(|it| hash(b"", &[it]))
    }

    /// Restores the state of the page's keys from the journal.
    pub(super) async fn recall(&mut self, page: &Page, counts: &mut Counts) -> Result<()> {
        let new = page.keys.iter().filter(|key| !self.known.contains_key(&key.name));
        let mut met: Vec<_> =
            new.filter_map(|key| Some((key, self.journal.meet(&key.name)?))).collect();
        self.adopt_copies(&mut met).await?;
        let names: Vec<_> = met.iter().map(|(key, _)| &key.name).collect();
        let copies = self.target.has_keys(&names).await?;
        for ((key, old), has_copy) in met.into_iter().zip(copies) {
            if let Some(known) = self.resume(key, page.shard, old, has_copy, counts) {
                self.known.insert(key.name.clone(), known);
            }
        }
        Ok(())
    }

    /// Assigns owners to copies that predate the session rules, without changing their values.
    async fn adopt_copies(&mut self, met: &mut [(&Key, Written)]) -> Result<()> {
        let adopt = format!("JETON.ADOPT {}", self.earlier.1.0);
        let mut commands = Vec::new();
        let mut notes = Vec::new();
        for (key, old) in met {
            if old.subject.is_none()
                && let Ok(value) = &key.value
                && let Some(subject) = self.owners.subject(&key.name, value)
            {
                commands.push(command(&adopt, &key.name));
                // The copy of an earlier value may have named no user.
                let is_same = value_hash(key, value) == old.value;
                notes.push((old, is_same.then(|| user_hash(&key.name, subject.as_str()))));
            }
        }
        for ((old, subject), answer) in notes.into_iter().zip(self.target.ask(&commands).await?) {
            if answer == RedisAnswer::Ok {
                old.subject = subject;
            }
        }
        Ok(())
    }

    /// Reconciles a key with its journal entry. Returns `None` if the key counts as new.
    fn resume(
        &self,
        key: &Key,
        shard: usize,
        old: Written,
        has_copy: bool,
        counts: &mut Counts,
    ) -> Option<KnownKey> {
        let (value, subject) = key.value.as_ref().map_or((old.value, old.subject), |value| {
            let subject = self.owners.subject(&key.name, value);
            (value_hash(key, value), subject.map(|it| user_hash(&key.name, it.as_str())))
        });
        let clock = self.journal.clock;
        let is_same = value == old.value;
        let is_trusted = self.copies_again || old.life.is_some() && old.life == self.life(shard);
        // Two runs never measure exactly the same expiry.
        let ends = old.ends.map(|it| clock.instant_of(it)).map(|old| {
            key.ends.filter(|new| old.max(*new) - old.min(*new) < EARLIER).unwrap_or(old)
        });
        let as_it_was = KnownKey {
            state: if has_copy { CopyState::Copied } else { CopyState::Foreign },
            value: old.value,
            subject: old.subject,
            ends: ends.filter(|_| is_trusted),
            copy_ends: ends,
            was_there: true,
            ..self.unknown(key, shard)
        };
        // The rules have changed, and the copy wasn't adopted. Only a write can set its owner.
        if has_copy && is_same && subject.is_some() && subject != old.subject {
            counts.doubted += u64::from(!self.copies_again);
            return Some(KnownKey {
                value: if self.copies_again { 0 } else { value },
                ..as_it_was
            });
        }
        if has_copy && (is_same || is_trusted) {
            counts.there += u64::from(is_same);
            return Some(as_it_was);
        }
        if has_copy {
            counts.doubted += 1;
            let may_be_logout = old.subject.is_some() && subject.is_none();
            let unchanged = KnownKey { value, subject, was_there: false, ..as_it_was };
            return Some(if may_be_logout { as_it_was } else { unchanged });
        }
        if self.copies_again || old.stage == Stage::Deleted && is_trusted {
            return None;
        }
        if old.stage == Stage::Copied && is_same && !old.has_expired(clock.now()) {
            counts.ended += 1;
            return Some(as_it_was);
        }
        self.may_be_session(subject.or(old.subject)).then(|| {
            counts.doubted += 1;
            KnownKey { was_there: false, ..as_it_was }
        })
    }

    /// Counts or deletes the copies of keys that vanished from Redis between runs. Requires a
    /// complete pass first.
    pub async fn find_vanished(&mut self, deletes: bool, counts: &mut Counts) -> Result<()> {
        counts.vanished = 0;
        let mut cursor = self.journal.has_unmet_keys().then(|| Bytes::from("0"));
        while let Some(at) = cursor {
            let (next, mut deletions) = self.target.scan(&at).await?;
            cursor = next;
            deletions
                .retain(|name| self.selection.contains(name) && self.journal.has_vanished(name));
            if deletes {
                self.delete_copies(&deletions, counts).await?;
            } else {
                counts.vanished += deletions.len() as u64;
            }
        }
        self.save().await
    }
}
