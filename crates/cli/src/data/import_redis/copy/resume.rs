//! Continues where earlier runs have stopped.
//!
//! Redis may have lost data since then, or have gone back to an older state. So a key that is gone
//! proves no logout, and a key that has a new user proves no login.

use anyhow::{Result, bail};
use bytes::Bytes;
use jeton_core::reply::RedisAnswer;
use tokio::time::Instant;

use super::super::journal::Written;
use super::super::keys::command;
use super::super::report::Counts;
use super::super::scan::Page;
use super::{Copier, CopyState, KnownKey, user_hash, value_hash};

impl Copier<'_> {
    /// Notes the copies for later runs.
    pub async fn save(&mut self) -> Result<()> {
        let now = self.clock.now();
        for (name, key) in self.known.iter().filter(|(_, key)| key.was_there) {
            let ends = key.copy_ends.map(|ends| self.clock.at(ends));
            self.journal.note(name, Written { value: key.value, subject: key.subject, ends }, now);
        }
        self.journal.save(now).await
    }

    /// Takes over what earlier runs knew of these keys.
    pub(super) async fn recall(&mut self, page: &Page, counts: &mut Counts) -> Result<()> {
        let new = page.keys.iter().filter(|key| !self.known.contains_key(&key.name));
        let met: Vec<_> = new.filter_map(|it| Some((it, self.journal.meet(&it.name)?))).collect();
        let questions: Vec<_> = met.iter().map(|(key, _)| command("EXISTS", &key.name)).collect();
        for ((key, old), exists) in met.into_iter().zip(self.target.numbers(&questions).await?) {
            let (value, subject) = key.value.as_ref().map_or((old.value, old.subject), |value| {
                let subject = self.owners.subject(&key.name, value);
                (value_hash(key, value), subject.map(|it| user_hash(&key.name, it.as_str())))
            });
            let mut known = KnownKey {
                state: CopyState::Foreign,
                value: old.value,
                subject: old.subject,
                // This makes the pass extend the copy.
                copy_ends: key.ends.map(|_| Instant::now()),
                was_there: true,
                ..self.unknown(key, page.shard)
            };
            let is_as_before = value == old.value && !old.has_expired(self.clock.now());
            let is_login = value != old.value && subject.is_some() && subject != old.subject;
            let is_new_data = !is_as_before && !self.may_be_session(subject.or(old.subject));
            if exists == 0 && (is_new_data || self.copies_again) {
                continue;
            }
            if is_login && !self.copies_again {
                known = KnownKey { value, subject, was_there: false, ..known };
                counts.doubted += 1;
            } else if exists > 0 {
                known.state = CopyState::Copied;
                counts.there += u64::from(value == old.value);
            } else if is_as_before {
                counts.ended += 1;
            } else {
                known.was_there = false;
                counts.doubted += 1;
            }
            if value == old.value {
                // The rules may be newer than the copy.
                known.subject = subject;
            }
            self.known.insert(key.name.clone(), known);
        }
        Ok(())
    }

    /// Counts or deletes the copies whose keys have left Redis before their ends, while no run was
    /// following. This needs a complete pass first.
    pub async fn find_vanished(&mut self, deletes: bool, counts: &mut Counts) -> Result<()> {
        let mut cursor = self.journal.has_unmet_keys().then(|| Bytes::from("0"));
        while let Some(at) = cursor {
            let scan = vec!["SCAN".into(), at, "COUNT".into(), "200".into()];
            let answers = self.target.ask(&[scan]).await?;
            let [RedisAnswer::List(page)] = &answers[..] else { bail!("SCAN failed: {answers:?}") };
            let [RedisAnswer::Text(next), RedisAnswer::List(names)] = &page[..] else {
                bail!("the node doesn't list its keys")
            };
            cursor = (next != "0").then(|| next.clone());
            let mut deletions = Vec::new();
            for name in names {
                if let RedisAnswer::Text(name) = name
                    && self.selection.contains(name)
                    && self.journal.unmet(name).is_some_and(|it| !it.has_expired(self.clock.now()))
                {
                    deletions.push(command("DEL", name));
                }
            }
            if deletes {
                counts.deleted += self.target.numbers(&deletions).await?.iter().sum::<u64>();
            } else {
                counts.vanished += deletions.len() as u64;
            }
        }
        Ok(())
    }
}
