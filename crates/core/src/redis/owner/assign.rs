//! Gives each changed key its owner, from the value that it has after all commands of an entry.
//!
//! | the value | the key |
//! |---|---|
//! | names a user | belongs to that user |
//! | names no user, or is not a session | has no owner |
//! | can't be read | keeps its owner |
//! | continues a session that has ended | stays as it is: the write is dropped |
//! | continues it by a create-only command | refused: the caller would rely on a lock |
//! | belongs to a suspended user | refused: nobody could read it |
//! | is a hash that has outgrown a session's size | refused: its user could not be checked |
//!
//! An adopted session is neither a late save nor a new login. So logouts by the app and suspensions
//! don't block it, but a revocation since the session began does.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::ended::EndedKey;
use super::finding::{KeyRules, OwnerFinding};
use super::formats::PathContent;
use crate::budget::{Budget, Work};
use crate::command::{RedisCommand, RedisError, RunKeys};
use crate::ids::{Position, SubjectId, UnixMs};
use crate::limits;
use crate::redis::draft::{CommandAbort, KeySource};
use crate::redis::key::Key;
use crate::redis::read::DatabaseRows;
use crate::redis::row::{KeyOwner, KeyState, KeyValue};
use crate::revocation::{find_cutoff_since, roots};

/// The changes of an entry, with their owners.
#[derive(Default)]
pub(in crate::redis) struct OwnedChanges {
    pub(in crate::redis) keys: Vec<(Bytes, Option<Key>)>,
    /// The number of values that may be sessions but could not be parsed.
    pub(in crate::redis) unreadable: u32,
    /// How many writes were dropped.
    pub(in crate::redis) late: u32,
}

/// The inputs for assigning owners to the keys that one log entry changed.
pub(in crate::redis) struct OwnerAssignment<'a> {
    pub(in crate::redis) rows: DatabaseRows<'a>,
    pub(in crate::redis) command: &'a RunKeys,
    /// The steps of the command that were executed.
    pub(in crate::redis) steps: &'a [RedisCommand],
    /// The owners of the keys that existed before.
    pub(in crate::redis) former: BTreeMap<Bytes, KeyOwner>,
    /// The sessions that were stored in pages. Only they can have lost a field by its expiry.
    pub(in crate::redis) paged: BTreeSet<Bytes>,
    /// The keys of `JETON.ADOPT`, each with the earliest time at which its session may have begun.
    pub(in crate::redis) adopted: BTreeMap<Bytes, UnixMs>,
    pub(in crate::redis) position: Position,
    pub(in crate::redis) budget: &'a Budget,
}

impl OwnerAssignment<'_> {
    /// Assigns the owners. If that is refused, none of the changes may be written.
    pub(in crate::redis) fn run(
        &self,
        changes: Vec<(Bytes, Option<Key>)>,
    ) -> Result<OwnedChanges, CommandAbort> {
        let RunKeys { owners, owner_rules, .. } = self.command;
        let named: BTreeMap<_, _> = owners.iter().map(|(name, subject)| (name, subject)).collect();
        let mut owned = OwnedChanges::default();
        let mut dropped = BTreeSet::new();
        for (name, mut key) in changes {
            let named = named.get(&name).copied();
            if let Some(key) = key.as_mut().filter(|_| named.is_some() || !owner_rules.is_empty())
                && !self.assign(&name, key, named, &mut owned.unreadable)?
            {
                dropped.insert(name);
                owned.late += 1;
                continue;
            }
            if let Some(owner) = key.as_ref().and_then(|key| key.owner.as_ref())
                && !self.survives_adoption(&name, owner)?
            {
                key = None;
            }
            owned.keys.push((name, key));
        }
        let created = self.steps.iter().flat_map(RedisCommand::created_if_absent);
        // If a renamed key stayed, two keys would share its pages.
        let moved = owned.keys.iter().filter_map(|(_, key)| Some(&key.as_ref()?.origin()?.name));
        if owned.late > 0 && created.chain(moved).any(|name| dropped.contains(name)) {
            return Err(RedisError::OwnerRevoked.into());
        }
        Ok(owned)
    }

    /// Sets the owner of a key. Returns `false` if the key must not be written.
    fn assign(
        &self,
        name: &[u8],
        key: &mut Key,
        named: Option<&SubjectId>,
        unreadable: &mut u32,
    ) -> Result<bool, CommandAbort> {
        let rules = KeyRules::new(&self.command.owner_rules, name);
        let finding = match named {
            Some(subject) => OwnerFinding::Read(PathContent::Subject(subject.clone())),
            None => rules.find_in_key(key, self.rows, self.budget)?,
        };
        self.charge(Work::visited(name.len() + self.command.owner_rules.len()))?;
        // Commands that keep or move a value have left its owner in the draft.
        let carried = key.owner.take();
        let is_hash = matches!(key.value, KeyValue::Hash(_));
        let may_be_owned = match finding {
            OwnerFinding::Read(PathContent::Subject(_)) => true,
            OwnerFinding::Read(PathContent::Nothing) => false,
            OwnerFinding::Read(_) | OwnerFinding::Collection => {
                self.former.contains_key(name) || carried.is_some()
            }
            _ => false,
        };
        // The hash may have exceeded the limit before owner rules were configured.
        let before = key.origin().filter(|origin| origin.name == name);
        let bytes_max = before.map_or(0, |origin| origin.bytes).max(limits::KEY_VALUE_BYTES_MAX);
        if is_hash && may_be_owned && key.bytes() > bytes_max {
            return Err(RedisError::ValueTooLarge { bytes: key.bytes() as u64 }.into());
        }
        let content = match finding {
            OwnerFinding::Read(content) if is_hash || content != PathContent::Nothing => content,
            // A request that logs its user out everywhere saves the rest of its session next. The
            // browser would then keep a name under which that user can't log in.
            OwnerFinding::Read(_) if rules.has_unique_name(None) => {
                return Ok(!self.has_just_ended(name)?);
            }
            _ => return Ok(true),
        };
        let closes_name = rules.closes_name();
        if closes_name && content != PathContent::Nothing && self.has_lost_user(name, &rules)? {
            return Ok(false);
        }
        // Fast path: most writes save an active session again, and need no further reads.
        if let (PathContent::Subject(subject), Some(former)) = (&content, self.former.get(name))
            && former.subject == *subject
        {
            let has_unique_name = rules.has_unique_name(Some(subject));
            key.owner = Some(KeyOwner { has_unique_name, closes_name, ..former.clone() });
            return Ok(true);
        }
        // Charge for reading the old row, the tombstone, a cutoff and a suspension.
        self.charge(Work::rows(4))?;
        let head = self.rows.head(name)?;
        let state = head.as_ref().map(|head| self.rows.head_state(head)).transpose()?;
        let stored = head.as_ref().and_then(|head| head.owner.clone());
        let stored =
            stored.filter(|_| matches!(state, Some(KeyState::Exists | KeyState::Suspended)));
        let subject = match content {
            PathContent::Subject(subject) => Some(subject),
            PathContent::Nothing => None,
            unparsed => {
                let previous_subject =
                    carried.or_else(|| stored.clone()).map(|owner| owner.subject);
                // Without a prefix, most values of other formats are counters and the like.
                let is_session = previous_subject.is_some() || rules.has_prefix();
                *unreadable += u32::from(is_session || unparsed != PathContent::OtherFormat);
                previous_subject
            }
        };
        let has_unique_name = rules.has_unique_name(subject.as_ref());
        let stored = stored.filter(|owner| Some(&owner.subject) == subject.as_ref());
        // A new key without a user may be a late request's partial update of a session.
        let is_new =
            if subject.is_some() { stored.is_none() } else { state != Some(KeyState::Exists) };
        let DatabaseRows { rows, db, .. } = self.rows;
        let is_adopted = self.adopted.contains_key(name);
        if is_new {
            let ended = EndedKey::load(rows, db, name, head.as_ref())?;
            if ended.is_late_save(rows, name, subject.as_ref(), has_unique_name)? {
                return Ok(false);
            }
            if let Some(subject) = &subject
                && ended.is_revoked_after_logout(rows, name, subject, closes_name)?
            {
                return Ok(false);
            }
            if closes_name && !is_adopted && ended.blocks_name(self.rows, name, head.as_ref())? {
                return Ok(false);
            }
        }
        let Some(subject) = subject else { return Ok(true) };
        let since = stored.map_or(self.position, |owner| owner.since);
        let owner = key.owner.insert(KeyOwner { subject, since, has_unique_name, closes_name });
        if !is_adopted && roots::suspended_by(rows, &owner.roots())?.is_some() {
            return Err(RedisError::OwnerSuspended.into());
        }
        Ok(true)
    }

    /// Compares an adopted session with the revocations of its new owner. If one has ended it, a
    /// key that was stored without an owner must be deleted, and any other write is refused.
    fn survives_adoption(&self, name: &[u8], owner: &KeyOwner) -> Result<bool, CommandAbort> {
        let Some(since) = self.adopted.get(name).filter(|_| owner.since == self.position) else {
            return Ok(true);
        };
        self.charge(Work::rows(4))?;
        if find_cutoff_since(self.rows.rows, &owner.roots(), *since)?.is_none() {
            return Ok(true);
        }
        let head = self.rows.head(name)?.filter(|head| head.owner.is_none());
        let state = head.map(|head| self.rows.head_state(&head)).transpose()?;
        match state {
            Some(KeyState::Exists) => Ok(false),
            _ => Err(RedisError::OwnerRevoked.into()),
        }
    }

    /// Returns whether the stored hash still exists, but the field that named its user has expired.
    fn has_lost_user(&self, name: &[u8], rules: &KeyRules<'_>) -> Result<bool, CommandAbort> {
        if !self.paged.contains(name)
            || !self.former.contains_key(name)
            || self.adopted.contains_key(name)
        {
            return Ok(false);
        }
        self.charge(Work::rows(3))?;
        let Some(found) = self.rows.find(name)? else { return Ok(false) };
        let mut stored = Key::from_row(name, found.key);
        let finding = rules.find_in_key(&mut stored, self.rows, self.budget)?;
        self.charge(Work::NONE)?;
        Ok(finding == OwnerFinding::Read(PathContent::Nothing))
    }

    /// Returns whether a session of this name has just ended, and no key has replaced it.
    fn has_just_ended(&self, name: &[u8]) -> Result<bool, CommandAbort> {
        self.charge(Work::rows(4))?;
        let head = self.rows.head(name)?;
        let state = head.as_ref().map(|head| self.rows.head_state(head)).transpose()?;
        let DatabaseRows { rows, db, .. } = self.rows;
        Ok(state != Some(KeyState::Exists)
            && EndedKey::load(rows, db, name, head.as_ref())?
                .is_late_save(rows, name, None, false)?)
    }

    fn charge(&self, work: Work) -> Result<(), RedisError> {
        self.budget.spend(work);
        if self.budget.is_spent() { Err(RedisError::TooCostly) } else { Ok(()) }
    }
}
