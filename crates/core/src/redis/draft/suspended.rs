//! Decides how Redis commands affect a web session that is hidden because its user is suspended.
//!
//! - A write that deletes or replaces the session, or the field with its user id, is a logout. It
//!   ends the session.
//! - An extension of the lifetime is ignored, because apps request one with each read.
//! - Any other change is refused. Applying it would lose the hidden session, and ignoring it would
//!   bring back data that the app meant to change.
//!
//! Each command first runs as if the key didn't exist. If the command was a logout, this module
//! then clears the key's `is_protected` flag. The state machine refuses a draft that has changed a
//! protected key, so any change that this module doesn't recognise is refused.

use bytes::Bytes;

use super::{CommandAbort, Draft};
use crate::budget::Work;
use crate::command::{
    ExpiryChange, ExpiryCondition, FieldCommand, GenericCommand, HashCommand, RedisCommand,
    RedisError, SetCondition, StringCommand,
};
use crate::ids::UnixMs;
use crate::redis::any::should_replace_expiry;
use crate::redis::collection::Member;
use crate::redis::key::Key;
use crate::redis::owner::{KeyRules, OwnerFinding, PathContent};
use crate::redis::row::{KeyType, KeyValue};
use crate::reply::RedisReply;

impl Draft<'_> {
    /// Returns whether a Redis command has changed the web session of a suspended user without
    /// logging that session out.
    pub(in crate::redis) fn changes_suspended_session(&self) -> bool {
        self.cached_keys.values().any(|cached| cached.is_protected && cached.is_changed)
    }

    /// Fails if the key `name` holds the web session of a suspended user. The draft must already
    /// have loaded the key.
    pub(in crate::redis) fn refuse_if_suspended(
        &mut self,
        name: &Bytes,
    ) -> Result<(), CommandAbort> {
        if self.is_protected(name) {
            self.mark_changed_if_protected(name)?;
            return Err(RedisError::OwnerSuspended.into());
        }
        Ok(())
    }

    /// Applies a successful Redis command to any web sessions of suspended users that it names. The
    /// command counts as a logout, counts as a change that will be refused, or has no effect on the
    /// session.
    pub(super) fn apply_to_suspended(
        &mut self,
        command: &RedisCommand,
        reply: &RedisReply,
    ) -> Result<(), CommandAbort> {
        use RedisCommand::{Any, Field, Hash, Text};
        match command {
            Any(GenericCommand::Delete { names }) => {
                names.iter().try_for_each(|name| self.log_out(name))
            }
            Text(StringCommand::SetMany { pairs, only_new: false }) => {
                pairs.iter().try_for_each(|(name, _)| self.log_out(name))
            }
            Text(StringCommand::GetDelete { name })
            | Any(GenericCommand::Rename { to: name, only_new: false, .. }) => self.log_out(name),
            Any(GenericCommand::Copy { to, replace: true, .. })
                if *reply == RedisReply::from(true) =>
            {
                self.log_out(to)
            }
            Text(StringCommand::Set(set)) if self.is_protected(&set.name) => match set.when {
                SetCondition::Always => self.log_out(&set.name),
                // `SET ... XX` is a logout only if the new value no longer names the same user.
                SetCondition::Present
                    if self.contains_owner_id(&set.name, &KeyValue::Text(set.value.clone()))
                        == Some(false) =>
                {
                    self.log_out(&set.name)
                }
                _ => self.mark_changed_if_protected(&set.name),
            },
            Any(GenericCommand::SetExpiry { name, end, when }) => {
                self.handle_expiry_change(name, ExpiryChange::Set(*end), *when)
            }
            Text(StringCommand::GetEx { name, end }) => {
                self.handle_expiry_change(name, *end, ExpiryCondition::Always)
            }
            Hash(HashCommand::Delete { name, fields }) => {
                self.handle_field_changes(name, fields.iter())
            }
            Hash(HashCommand::Set { name, pairs, .. })
            | Field(FieldCommand::Set { name, pairs, when: SetCondition::Always, .. }) => {
                self.handle_field_changes(name, pairs.iter().map(|(field, _)| field))
            }
            Field(FieldCommand::Set { name, .. }) => self.mark_changed_if_protected(name),
            Field(FieldCommand::SetExpiry { name, fields, end, when }) => {
                self.handle_field_expiry_change(name, fields, ExpiryChange::Set(*end), *when)
            }
            Field(FieldCommand::Get { name, fields, end }) => {
                self.handle_field_expiry_change(name, fields, *end, ExpiryCondition::Always)
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the key `name` holds a suspended session that no command has logged out.
    fn is_protected(&self, name: &Bytes) -> bool {
        self.has_suspended && self.cached_keys.get(name).is_some_and(|cached| cached.is_protected)
    }

    /// Marks the key as changed if it holds the web session of a suspended user. The state machine
    /// will then refuse the draft's changes, unless a command also logs that session out.
    fn mark_changed_if_protected(&mut self, name: &Bytes) -> Result<(), CommandAbort> {
        if self.is_protected(name) {
            let write_cost = self.load_key(name)?.mark_changed(name);
            self.charge(write_cost)?;
        }
        Ok(())
    }

    /// Ends the suspended session under `name`, if any, by allowing the draft to overwrite or
    /// delete its row.
    fn log_out(&mut self, name: &Bytes) -> Result<(), CommandAbort> {
        if self.is_protected(name) {
            self.mark_changed_if_protected(name)?;
            self.load_key(name)?.is_protected = false;
        }
        Ok(())
    }

    /// Handles a new expiry for a suspended session. An expiry in the past is a logout, any other
    /// shortening is refused, and an extension is ignored.
    fn handle_expiry_change(
        &mut self,
        name: &Bytes,
        change: ExpiryChange,
        when: ExpiryCondition,
    ) -> Result<(), CommandAbort> {
        let Some(new_expiry) = self.resolve_expiry(change, None) else { return Ok(()) };
        let Some(session) = self.suspended_key(name)? else { return Ok(()) };
        if !shortens_expiry(when, session.end.map(|old| old.at), new_expiry.at) {
            return Ok(());
        }

        if new_expiry.at <= self.now {
            self.log_out(name)
        } else {
            self.mark_changed_if_protected(name)
        }
    }

    /// Handles a new expiry for fields of a suspended session. An expiry in the past counts as
    /// deleting the fields, any other shortening is refused, and an extension is ignored.
    fn handle_field_expiry_change(
        &mut self,
        name: &Bytes,
        fields: &[Bytes],
        change: ExpiryChange,
        when: ExpiryCondition,
    ) -> Result<(), CommandAbort> {
        let Some(new_expiry) = self.resolve_expiry(change, None) else { return Ok(()) };
        let Some(mut shortened_fields) = self.suspended_fields(name, fields.iter())? else {
            return self.mark_changed_if_protected(name);
        };

        // A field's `number` is its expiry time, or 0 if it has none.
        shortened_fields.retain(|field| {
            shortens_expiry(when, (field.number > 0).then_some(UnixMs(field.number)), new_expiry.at)
        });
        if new_expiry.at <= self.now {
            return self
                .handle_field_changes(name, shortened_fields.iter().map(|field| &field.name));
        }
        if shortened_fields.is_empty() { Ok(()) } else { self.mark_changed_if_protected(name) }
    }

    /// Logs a suspended session out if one of `fields`, which a command has deleted or replaced,
    /// contained the session's user id.
    fn handle_field_changes<'f>(
        &mut self,
        name: &Bytes,
        fields: impl Iterator<Item = &'f Bytes>,
    ) -> Result<(), CommandAbort> {
        let Some(stored_fields) = self.suspended_fields(name, fields)? else { return Ok(()) };
        let pairs = stored_fields.into_iter().map(|field| (field.name, field.value));
        if self.contains_owner_id(name, &KeyValue::Hash(pairs.collect())) == Some(true) {
            self.log_out(name)?;
        }
        Ok(())
    }

    /// Returns whether the user id in `value` is that of the stored key's owner. Returns `None` if
    /// the key has no owner, or if the owner rules can't parse `value`.
    fn contains_owner_id(&self, name: &Bytes, value: &KeyValue) -> Option<bool> {
        let (owner, _) = self.cached_keys.get(name)?.owner.as_ref()?;
        match KeyRules::new(self.owner_rules, name).find(value, &self.budget) {
            OwnerFinding::Read(PathContent::Subject(subject)) => Some(subject == owner.subject),
            OwnerFinding::Read(PathContent::Nothing) => Some(false),
            _ => None,
        }
    }

    /// Reads the key `name` from its row if it holds the web session of a suspended user. Returns
    /// `None` for any other key.
    fn suspended_key(&self, name: &Bytes) -> Result<Option<Key>, CommandAbort> {
        if !self.is_protected(name) {
            return Ok(None);
        }

        let Some(stored_key) = self.source.find(name)? else { return Ok(None) };
        let value = &stored_key.key.value;
        self.charge(
            Work::rows(3) + Work::read(value.bytes()) + Work::built(value.element_count()),
        )?;
        Ok(Some(Key::from_row(name, stored_key.key)))
    }

    /// Reads the given fields of a suspended session that is stored as a hash. Returns `None` for
    /// any other key. Also returns `None` while a script runs on a node: that draft has no owner
    /// rules, so the state machine decides later.
    fn suspended_fields<'f>(
        &self,
        name: &Bytes,
        fields: impl Iterator<Item = &'f Bytes>,
    ) -> Result<Option<Vec<Member>>, CommandAbort> {
        let Some(mut session) = self.suspended_key(name)? else { return Ok(None) };
        if self.owner_rules.is_empty() || session.value.kind() != KeyType::Hash {
            return Ok(None);
        }

        let hash = session.unpack().open(&*self.source, &self.budget, self.now);
        let mut stored_fields = Vec::new();
        for field in fields {
            stored_fields.extend(hash.get(field)?.cloned());
        }
        Ok(Some(stored_fields))
    }
}

/// Returns whether a command with the condition `when` moves an expiry to an earlier time.
fn shortens_expiry(when: ExpiryCondition, old: Option<UnixMs>, new: UnixMs) -> bool {
    should_replace_expiry(when, old, new)
        && should_replace_expiry(ExpiryCondition::Earlier, old, new)
}
