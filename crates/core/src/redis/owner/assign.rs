//! Assigns an owner to each changed key, based on its value after all commands of a log entry.
//!
//! An *owner rule* is a setting that specifies which Redis keys are web sessions, and where they
//! contain the user id. That user is the key's *owner*, and revoking the user ends the key.
//!
//! | the value | the key |
//! |---|---|
//! | names a user | belongs to that user |
//! | names no user, or is not a session | has no owner |
//! | can't be read | keeps its owner |
//! | continues a session that has ended | stays as it is: the write is dropped |
//! | continues an ended session by `SETNX` or similar | refused: success would imply a lock |
//! | belongs to a suspended user | refused: nobody could read it |
//! | is a hash that has outgrown a session's size | refused: its user could not be checked |
//!
//! A *late save* is a write by a request that was still running when its session ended. A session
//! that `JETON.ADOPT` imports is neither a late save nor a new login. Logouts by the app and
//! suspensions therefore don't block it, but a revocation since the session began does.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::ended::EndedKey;
use super::finding::{KeyRules, OwnerFinding};
use super::formats::PathContent;
use crate::budget::{Budget, Work};
use crate::command::{RedisCommand, RedisError, RunKeys};
use crate::ids::{CallerMs, Position, SubjectId};
use crate::limits;
use crate::redis::draft::{CommandAbort, KeySource};
use crate::redis::head::KeyHead;
use crate::redis::key::Key;
use crate::redis::read::DatabaseRows;
use crate::redis::row::{KeyOwner, KeyState, KeyValue};
use crate::revocation::{find_cutoff_since, roots};

/// The keys that one log entry writes or deletes, after their owners have been assigned.
#[derive(Default)]
pub(in crate::redis) struct OwnedChanges {
    pub(in crate::redis) keys: Vec<(Bytes, Option<Key>)>,
    /// The number of values that may be sessions but could not be parsed.
    pub(in crate::redis) unreadable: u32,
    /// The number of writes that were dropped because they would have recreated an ended session.
    pub(in crate::redis) late: u32,
}

/// The inputs for assigning owners to the keys that one log entry changed.
pub(in crate::redis) struct OwnerAssignment<'a> {
    pub(in crate::redis) rows: DatabaseRows<'a>,
    pub(in crate::redis) command: &'a RunKeys,
    /// The Redis commands of the batch that were actually executed.
    pub(in crate::redis) steps: &'a [RedisCommand],
    /// The owners that the changed keys had before this log entry, by key name.
    pub(in crate::redis) former_owners: BTreeMap<Bytes, KeyOwner>,
    /// The key names of the web sessions that were stored in pages instead of in a single row. Only
    /// such hashes can have expiring fields, so only in these sessions can the field with the user
    /// id have expired.
    pub(in crate::redis) paged_sessions: BTreeSet<Bytes>,
    /// The keys that `JETON.ADOPT` has declared to be existing sessions. Each name maps to the
    /// earliest time at which its session may have begun.
    pub(in crate::redis) adopted: BTreeMap<Bytes, CallerMs>,
    /// The log position of the command that is being applied.
    pub(in crate::redis) position: Position,
    pub(in crate::redis) budget: &'a Budget,
}

impl OwnerAssignment<'_> {
    /// Assigns an owner to each changed key, and drops the writes that would recreate an ended
    /// session. If this returns an error, none of the changes may be written.
    pub(in crate::redis) fn run(
        &self,
        changes: Vec<(Bytes, Option<Key>)>,
    ) -> Result<OwnedChanges, CommandAbort> {
        let RunKeys { owners, owner_rules, .. } = self.command;
        let explicit_owners: BTreeMap<_, _> =
            owners.iter().map(|(name, subject)| (name, subject)).collect();
        let mut owned_changes = OwnedChanges::default();
        let mut dropped_keys = BTreeSet::new();

        for (name, mut key) in changes {
            let explicit_owner = explicit_owners.get(&name).copied();
            let may_have_owner = explicit_owner.is_some() || !owner_rules.is_empty();
            if may_have_owner && let Some(key) = &mut key {
                let may_write =
                    self.assign(&name, key, explicit_owner, &mut owned_changes.unreadable)?;
                if !may_write {
                    dropped_keys.insert(name);
                    owned_changes.late += 1;
                    continue;
                }
            }

            if let Some(owner) = key.as_ref().and_then(|key| key.owner.as_ref())
                && !self.survives_adoption(&name, owner)?
            {
                key = None;
            }
            owned_changes.keys.push((name, key));
        }

        // Two kinds of writes must be refused instead of being dropped silently. The first is a
        // create-only command such as `SETNX`, whose caller would wrongly assume that it holds a
        // lock.
        let created_names = self.steps.iter().flat_map(RedisCommand::created_if_absent);
        // The second is a write to a key whose pages a rename has given to another key. If that
        // write were dropped, both keys would refer to the same pages.
        let page_source_names =
            owned_changes.keys.iter().filter_map(|(_, key)| Some(&key.as_ref()?.origin()?.name));
        if owned_changes.late > 0
            && created_names.chain(page_source_names).any(|name| dropped_keys.contains(name))
        {
            return Err(RedisError::OwnerRevoked.into());
        }

        Ok(owned_changes)
    }

    /// Sets the owner of a key. Returns `false` if the key must not be written.
    ///
    /// It finds the user in the new value, returns early if that user already owns the key, checks
    /// that a new session is not a late save, and finally sets the owner. Three earlier owners
    /// occur: the *former* owner had this key name before the log entry, the *carried* owner came
    /// with an edited, renamed or copied value, and the *stored* owner is read from the key's row,
    /// even if a suspension hides the key.
    fn assign(
        &self,
        name: &[u8],
        key: &mut Key,
        explicit_owner: Option<&SubjectId>,
        unreadable_count: &mut u32,
    ) -> Result<bool, CommandAbort> {
        let rules = KeyRules::new(&self.command.owner_rules, name);
        let owner_lookup = match explicit_owner {
            Some(subject) => OwnerFinding::Read(PathContent::Subject(subject.clone())),
            None => rules.find_in_key(key, self.rows, self.budget)?,
        };
        self.charge(Work::visited(name.len() + self.command.owner_rules.len()))?;

        // If a command has edited, renamed or copied an existing key, `key.owner` still holds the
        // owner of that original key.
        let carried_owner = key.owner.take();
        let is_hash = matches!(key.value, KeyValue::Hash(_));
        let may_be_owned = match owner_lookup {
            OwnerFinding::Read(PathContent::Subject(_)) => true,
            OwnerFinding::Read(PathContent::Nothing) => false,
            OwnerFinding::Read(_) | OwnerFinding::Collection => {
                self.former_owners.contains_key(name) || carried_owner.is_some()
            }
            _ => false,
        };

        if is_hash && may_be_owned {
            check_session_size(name, key)?;
        }

        let no_subject = None;
        let content = match owner_lookup {
            // A hash needs the checks below even if it names no user, because a late save may write
            // only some of its fields.
            OwnerFinding::Read(content) if is_hash || content != PathContent::Nothing => content,
            // The value names no user. If the key's session was just revoked, drop the write: it
            // typically comes from the request that logged the user out everywhere, and then saves
            // its emptied session. Storing it would leave the browser with a session id under which
            // the user can't log in again.
            OwnerFinding::Read(_) if rules.has_unique_name(no_subject) => {
                return Ok(!self.was_just_revoked(name)?);
            }
            _ => return Ok(true),
        };

        // If the hash field with the user id has expired, the session has ended. Under
        // `names=unique`, drop a write that would recreate the session.
        //
        // `closes_name` is set by `names=unique`: even a logout or an expiry then blocks the key
        // name. `has_unique_name` below is weaker: it only lengthens the block after a revocation.
        let closes_name = rules.closes_name();
        if closes_name
            && content != PathContent::Nothing
            && self.has_user_field_expired(name, &rules)?
        {
            return Ok(false);
        }

        // Fast path: most writes save an active session whose user is unchanged. Assigning the
        // owner then needs no further reads.
        if let PathContent::Subject(subject) = &content
            && let Some(former) = self.former_owners.get(name)
            && former.subject == *subject
        {
            let has_unique_name = rules.has_unique_name(Some(subject));
            key.owner = Some(KeyOwner { has_unique_name, closes_name, ..former.clone() });
            return Ok(true);
        }

        self.assign_from_stored_row(name, key, &rules, content, carried_owner, unreadable_count)
    }

    /// The slow path of [`Self::assign`], for a key that is new, changes its user, or has no
    /// readable user id. `content` is what the rules found in the new value. Returns `false` if the
    /// write would recreate a session that has ended.
    fn assign_from_stored_row(
        &self,
        name: &[u8],
        key: &mut Key,
        rules: &KeyRules<'_>,
        content: PathContent,
        carried_owner: Option<KeyOwner>,
        unreadable_count: &mut u32,
    ) -> Result<bool, CommandAbort> {
        // Charge for reading the old row, the tombstone, a cutoff and a suspension.
        self.charge(Work::rows(4))?;
        let head = self.rows.head(name)?;
        let state = head.as_ref().map(|head| self.rows.head_state(head)).transpose()?;
        let is_stored = matches!(state, Some(KeyState::Exists | KeyState::Suspended));
        let stored_owner = match &head {
            Some(head) if is_stored => head.owner.clone(),
            _ => None,
        };

        let subject = match content {
            PathContent::Subject(subject) => Some(subject),
            PathContent::Nothing => None,
            unparsed => {
                // The value can't be parsed, so the key keeps its previous owner.
                let previous_subject =
                    carried_owner.or_else(|| stored_owner.clone()).map(|owner| owner.subject);
                // Rules without a prefix also match counters and the like. So a value of unknown
                // format only counts as unreadable if the key is known to be a session.
                let is_session = previous_subject.is_some() || rules.has_prefix();
                *unreadable_count += u32::from(is_session || unparsed != PathContent::OtherFormat);
                previous_subject
            }
        };

        let has_unique_name = rules.has_unique_name(subject.as_ref());
        let stored_owner = stored_owner.filter(|owner| Some(&owner.subject) == subject.as_ref());

        // Check a new key against the tombstone of ended sessions even if its value names no user.
        // A request that was still running when its session ended may have written only some
        // fields, without the user id.
        let is_new = if subject.is_some() {
            stored_owner.is_none()
        } else {
            state != Some(KeyState::Exists)
        };
        if is_new && self.recreates_ended_session(name, head.as_ref(), subject.as_ref(), rules)? {
            return Ok(false);
        }

        // If the key's user is unchanged, keep the position since which that user has owned the
        // key. That position decides which cutoffs revoke the key.
        let Some(subject) = subject else { return Ok(true) };
        let owned_since = stored_owner.map_or(self.position, |owner| owner.since);
        let owner = key.owner.insert(KeyOwner {
            subject,
            since: owned_since,
            has_unique_name,
            closes_name: rules.closes_name(),
        });
        let is_adopted = self.adopted.contains_key(name);
        if !is_adopted && roots::suspended_by(self.rows.rows, &owner.roots())?.is_some() {
            return Err(RedisError::OwnerSuspended.into());
        }
        Ok(true)
    }

    /// Returns whether the tombstone of the key `name` blocks a new session of `subject`. `head` is
    /// the stored key's metadata, if its row still exists.
    fn recreates_ended_session(
        &self,
        name: &[u8],
        head: Option<&KeyHead>,
        subject: Option<&SubjectId>,
        rules: &KeyRules<'_>,
    ) -> Result<bool, CommandAbort> {
        let DatabaseRows { rows, db, .. } = self.rows;
        let tombstone = EndedKey::load(rows, db, name, head)?;
        if tombstone.is_late_save(rows, name, subject, rules.has_unique_name(subject))? {
            return Ok(true);
        }
        if let Some(subject) = subject
            && tombstone.is_revoked_after_logout(rows, name, subject, rules.closes_name())?
        {
            return Ok(true);
        }

        let is_adopted = self.adopted.contains_key(name);
        Ok(rules.closes_name() && !is_adopted && tombstone.blocks_name(self.rows, name, head)?)
    }

    /// Checks whether the user of a session that `JETON.ADOPT` imports was revoked after the
    /// session began. Returns `true` if not, or if the key is not being imported or already had
    /// this owner.
    ///
    /// If the user was revoked and the session is already stored without an owner, returns `false`,
    /// and the caller deletes the session. For any other revoked session, refuses the write.
    fn survives_adoption(&self, name: &[u8], owner: &KeyOwner) -> Result<bool, CommandAbort> {
        let Some(began_at) = self.adopted.get(name) else { return Ok(true) };
        let is_new_owner = owner.since == self.position;
        if !is_new_owner {
            return Ok(true);
        }

        self.charge(Work::rows(4))?;
        if find_cutoff_since(self.rows.rows, &owner.roots(), *began_at)?.is_none() {
            return Ok(true);
        }

        if let Some(head) = self.rows.head(name)?
            && head.owner.is_none()
            && self.rows.head_state(&head)? == KeyState::Exists
        {
            return Ok(false);
        }
        Err(RedisError::OwnerRevoked.into())
    }

    /// Returns whether the stored hash still exists, but the field that named its user has expired.
    fn has_user_field_expired(
        &self,
        name: &[u8],
        rules: &KeyRules<'_>,
    ) -> Result<bool, CommandAbort> {
        if !self.paged_sessions.contains(name)
            || !self.former_owners.contains_key(name)
            || self.adopted.contains_key(name)
        {
            return Ok(false);
        }

        self.charge(Work::rows(3))?;
        let Some(found_key) = self.rows.find(name)? else { return Ok(false) };
        let mut stored_key = Key::from_row(name, found_key.key);
        let owner_lookup = rules.find_in_key(&mut stored_key, self.rows, self.budget)?;
        // Fail if the search for the user id has exhausted the budget, because its result is then
        // unreliable. Charging no work performs only that check.
        self.charge(Work::NONE)?;
        Ok(owner_lookup == OwnerFinding::Read(PathContent::Nothing))
    }

    /// Returns whether the session under `name` was revoked a short time ago, and no new key has
    /// been stored under that name since.
    fn was_just_revoked(&self, name: &[u8]) -> Result<bool, CommandAbort> {
        self.charge(Work::rows(4))?;
        let head = self.rows.head(name)?;
        if let Some(head) = &head
            && self.rows.head_state(head)? == KeyState::Exists
        {
            return Ok(false);
        }

        let DatabaseRows { rows, db, .. } = self.rows;
        let tombstone = EndedKey::load(rows, db, name, head.as_ref())?;
        // Treat the name as reusable, which selects the short blocking period.
        let any_subject = None;
        let has_unique_name = false;
        Ok(tombstone.is_late_save(rows, name, any_subject, has_unique_name)?)
    }

    fn charge(&self, work: Work) -> Result<(), RedisError> {
        self.budget.spend(work);
        if self.budget.is_spent() { Err(RedisError::TooCostly) } else { Ok(()) }
    }
}

/// Checks that a Redis hash which holds a session stays small enough to be searched for its user
/// id. A hash that was already too large before owner rules were configured may keep its size, but
/// must not grow.
fn check_session_size(name: &[u8], key: &Key) -> Result<(), CommandAbort> {
    let stored_bytes = match key.origin() {
        Some(origin) if origin.name == name => origin.bytes,
        _ => 0,
    };
    if key.bytes() > stored_bytes.max(limits::KEY_VALUE_BYTES_MAX) {
        return Err(RedisError::ValueTooLarge { bytes: key.bytes() as u64 }.into());
    }
    Ok(())
}
