//! Runs commands on keys without writing rows.
//!
//! A draft reads each key once, and buffers all changes in memory. It has three uses:
//!
//! - The state machine runs writes on a draft, and then stores the changes.
//! - A node runs read-only commands on a draft, which leaves no changes.
//! - A node runs a Lua script on a draft, and then proposes the script's commands as a log entry.
//!   The entry has a guard for each key that the script read, and only applies if those keys are
//!   unchanged.
//!
//! A command that exhausts the draft's budget may be only partly applied. Its reply is
//! [`RedisError::TooCostly`], and the caller must discard the draft's changes.

mod collections;
mod rewrite;
mod suspended;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::collection::Collection;
use super::key::Key;
use super::row::{FoundKey, KeyExpiry, KeyOwner, KeyState, KeyValue, PagesOrigin, version};
use crate::budget::{Budget, Work};
use crate::command::{
    ChannelMessage, ExpiryChange, NewExpiry, OwnerRule, RedisCommand, RedisError, RedisKeyGuard,
};
use crate::context::level::Level;
use crate::error::Error;
use crate::ids::{CallerMs, Position, SubjectId, UnixMs};
use crate::limits;
use crate::reply::{KeyEvent, KeyNotice, RedisReply, Refusal};
use crate::tables::{RowsResult, TablesError};

/// The storage from which a [`Draft`] loads the keys and pages of one Redis database.
pub trait KeySource {
    /// Returns the row of a key, even if the key has expired or was revoked.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    fn find(&self, name: &[u8]) -> Result<Option<FoundKey>, TablesError>;

    /// Returns the row of a collection's page.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    fn page(&self, origin: &PagesOrigin, number: u64) -> Result<Option<Bytes>, TablesError>;

    /// Returns how many subscribers would receive a published message. The default is 0, because
    /// subscriptions belong to a node's connections and the state machine doesn't know them.
    fn count_receivers(&self, _: &ChannelMessage) -> usize {
        0
    }
}

/// The cached state of a key that a draft has accessed.
#[derive(Default)]
struct CachedKey {
    /// The current key, or `None` if it doesn't exist.
    key: Option<Key>,
    is_changed: bool,
    /// The [`version`] that was read, or `None` if the key didn't exist.
    read_version: Option<Position>,
    /// Whether the key was looked up in storage, so that `read_version` is meaningful. After a
    /// flush, the draft treats keys as missing without looking them up.
    was_read: bool,
    /// Whether the stored key has expired.
    has_expired: bool,
    /// Whether changes to the key must be refused, because the stored key is a [suspended] session.
    /// A command that logs the session out clears this flag.
    is_protected: bool,
    /// Whether the stored key is a paged collection. A hash with expiring fields is always paged.
    has_pages: bool,
    /// The user who owns the stored key, and whether that key is visible, expired, suspended or
    /// revoked. `None` if the key is not stored or has no owner.
    owner: Option<(KeyOwner, KeyState)>,
    /// The estimated number of bytes that storing this key writes; see [`Key::written_bytes`].
    bytes: usize,
    /// The number of written bytes already charged to the budget.
    bytes_charged: usize,
}

impl CachedKey {
    /// Marks the key as changed, and returns the additional cost of writing it.
    fn mark_changed(&mut self, name: &Bytes) -> Work {
        let added_bytes = self.bytes.saturating_sub(self.bytes_charged);
        self.bytes_charged += added_bytes;
        let was_changed = self.is_changed;
        self.is_changed = true;
        if was_changed {
            Work::written(added_bytes)
        } else {
            // The first change also pays for reading the old row again, and for updating the expiry
            // index.
            Work::rows(3) + Work::written(name.len() + added_bytes)
        }
    }
}

/// The keys that a flush deletes.
#[derive(Clone, Copy)]
pub(super) enum FlushScope {
    /// `FLUSHDB`: the keys of the selected database.
    Database,
    /// `FLUSHALL`: the keys of all the tenant's databases.
    AllDatabases,
}

/// The keys that commands have read and changed, before any row is written.
pub struct Draft<'a> {
    source: Box<dyn KeySource + 'a>,
    pub(super) now: UnixMs,
    /// The later of `now` and the time on the hosts' clocks.
    pub(super) latest_caller_time: CallerMs,
    /// The log position of the entry that is being applied, if any.
    pub(super) position: Position,
    cached_keys: BTreeMap<Bytes, CachedKey>,
    /// The widest flush among the commands, if any.
    flushed: Option<FlushScope>,
    /// Bytes of the values that were read.
    bytes_read: usize,
    budget: Budget,
    /// The cluster's feature level, which decides which commands and limits apply.
    level: Level,
    /// The notifications to send to subscribers if the changes are written.
    pub(super) notices: Vec<KeyNotice>,
    /// An empty collection, which commands read in place of a key that doesn't exist.
    empty_collection: Option<Collection>,
    /// The estimated cost of searching Redis hashes for user ids. `None` unless the batch is a
    /// pipeline whose owner rules may require such a search.
    pub(super) search_cost: Option<Work>,
    /// The keys that `JETON.ADOPT` has declared to be existing sessions. Each name maps to the
    /// earliest time at which its session may have begun.
    pub(super) adopted_keys: BTreeMap<Bytes, CallerMs>,
    /// The rules that extract a session's user from its value. Empty outside of the state machine.
    pub(super) owner_rules: &'a [OwnerRule],
    /// Whether any key that the draft has read holds the web session of a suspended user.
    has_suspended: bool,
}

/// The replies to the commands of a batch that fit within the limits.
pub(super) struct BatchResult {
    pub(super) replies: Vec<RedisReply>,
    /// Whether the first command that has no reply exceeded a limit. The draft then contains
    /// changes of that command, and must not be written.
    pub(super) exceeded_limit: bool,
}

/// The reason why a command was aborted.
#[derive(Debug)]
pub(super) enum CommandAbort {
    Refused(RedisError),
    Failed(TablesError),
}

impl From<RedisError> for CommandAbort {
    fn from(error: RedisError) -> Self {
        Self::Refused(error)
    }
}

impl From<TablesError> for CommandAbort {
    fn from(error: TablesError) -> Self {
        Self::Failed(error)
    }
}

pub(super) type CommandResult = Result<RedisReply, CommandAbort>;

/// A group of Redis commands that can run on a draft.
pub(super) trait RunnableCommand {
    /// Runs the command on the draft and returns its reply.
    fn run(&self, draft: &mut Draft<'_>) -> CommandResult;
}

impl From<CommandAbort> for Error {
    /// Converts a [`CommandAbort`] to a general error, for code that reads a collection outside of
    /// a Redis command. Every refusal becomes "too costly", because such a read is only refused if
    /// it exceeds its budget.
    fn from(abort: CommandAbort) -> Self {
        match abort {
            CommandAbort::Refused(_) => Refusal::too_costly().into(),
            CommandAbort::Failed(error) => error.into(),
        }
    }
}

fn check_value_size(bytes: usize) -> Result<(), RedisError> {
    if bytes > limits::KEY_VALUE_BYTES_MAX {
        return Err(RedisError::ValueTooLarge { bytes: bytes as u64 });
    }
    Ok(())
}

impl<'a> Draft<'a> {
    /// Creates a draft over the keys of `source`. `position` is the log entry's position, if any.
    #[must_use]
    pub fn new(source: impl KeySource + 'a, now: UnixMs, position: Position) -> Self {
        Self {
            source: Box::new(source),
            now,
            latest_caller_time: now.into(),
            position,
            cached_keys: BTreeMap::new(),
            flushed: None,
            bytes_read: 0,
            budget: Budget::new(Work::COMMAND),
            level: Level::KNOWN,
            notices: Vec::new(),
            empty_collection: None,
            search_cost: None,
            adopted_keys: BTreeMap::new(),
            owner_rules: &[],
            has_suspended: false,
        }
    }

    /// Sets the draft's budget to `max`, instead of the default [`Work::COMMAND`].
    #[must_use]
    pub fn with_budget(self, max: Work) -> Self {
        Self { budget: Budget::new(max), ..self }
    }

    /// Makes the draft follow the rules of the feature level `level` instead of the newest one.
    #[must_use]
    pub fn at_level(self, level: Level) -> Self {
        Self { level, ..self }
    }

    /// Returns the budget that all commands of the draft share.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Returns how many keys the commands have accessed.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.cached_keys.len()
    }

    /// Runs one Redis command, and returns its reply, which may be a Redis error.
    ///
    /// A refused command leaves the draft unchanged, because commands perform their fallible steps
    /// first. The exception is [`RedisError::TooCostly`], after which the draft must be discarded.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    pub fn run(&mut self, command: &RedisCommand) -> Result<RedisReply, TablesError> {
        let reply = match self.try_run(command) {
            Ok(reply) => reply,
            Err(CommandAbort::Refused(error)) => error.into(),
            Err(CommandAbort::Failed(error)) => return Err(error),
        };

        let bytes = reply.estimated_size();
        // The reply can be larger than the data that was read, because a command may request the
        // same value many times.
        let is_too_large = bytes > limits::KEY_READ_BYTES_MAX;
        // Charge four times the reply's size, because it is copied several times on its way out.
        self.budget.spend(Work::built(2) + Work::read(if is_too_large { 0 } else { 4 * bytes }));

        if self.budget.is_spent() {
            return Ok(RedisError::TooCostly.into());
        }
        if is_too_large {
            return Ok(RedisError::ReadLimitExceeded.into());
        }
        Ok(reply)
    }

    /// Runs one Redis command, without charging for its reply.
    fn try_run(&mut self, command: &RedisCommand) -> CommandResult {
        if command.level() > self.level {
            return Err(RedisError::BeyondLevel.into());
        }
        // The command that exhausted the budget may have left a collection half changed, so no
        // further command may run.
        if self.budget.is_spent() {
            return Err(RedisError::TooCostly.into());
        }

        let reply = match command {
            RedisCommand::Field(command) => command.run(self)?,
            RedisCommand::Any(command) => command.run(self)?,
            RedisCommand::Text(command) => command.run(self)?,
            RedisCommand::Hash(command) => command.run(self)?,
            RedisCommand::List(command) => command.run(self)?,
            RedisCommand::Set(command) => command.run(self)?,
            RedisCommand::Sorted(command) => command.run(self)?,
        };
        self.apply_to_suspended(command, &reply)?;
        Ok(reply)
    }

    /// Returns whether a command was refused because the draft exceeded its budget or read limit.
    pub(super) fn exceeds_limits(&self, reply: &RedisReply) -> bool {
        let has_read_too_much = self.bytes_read > limits::KEY_READ_BYTES_MAX;
        let hit_read_limit = has_read_too_much && *reply == RedisError::ReadLimitExceeded.into();
        self.budget.is_spent() || hit_read_limit
    }

    /// Runs commands until their replies or reads reach the size limits, or their work exceeds
    /// `soft_limit`.
    pub(super) fn run_all(
        &mut self,
        commands: &[RedisCommand],
        soft_limit: Work,
    ) -> RowsResult<BatchResult> {
        let mut replies = Vec::with_capacity(commands.len());
        let mut reply_bytes = 0;
        for command in commands {
            if self.budget.spent() + self.search_cost.unwrap_or_default() > soft_limit {
                break;
            }

            let reply = self.run(command)?;
            reply_bytes += reply.estimated_size();
            // If the first command alone exceeds the read limit, that error is its reply. A later
            // command gets no reply instead, because it may succeed in a batch of its own.
            let exceeds_limits = self.budget.is_spent()
                || reply_bytes > limits::KEY_ANSWER_BYTES_MAX
                || !replies.is_empty() && self.exceeds_limits(&reply);
            if exceeds_limits {
                return Ok(BatchResult { replies, exceeded_limit: true });
            }
            replies.push(reply);
        }

        Ok(BatchResult { replies, exceeded_limit: false })
    }

    /// Returns the name and version of each key that the draft has read. The draft's changes may
    /// only be applied if all those keys still have these versions.
    #[must_use]
    pub fn guards(&self) -> Vec<RedisKeyGuard> {
        let read_keys = self.cached_keys.iter().filter(|(_, cached)| cached.was_read);
        read_keys
            .map(|(name, cached)| RedisKeyGuard {
                name: name.clone(),
                changed: cached.read_version,
            })
            .collect()
    }

    /// Returns whether the commands have left all keys as they were, and have published nothing.
    #[must_use]
    pub fn is_unchanged(&self) -> bool {
        let is_key_unchanged = |cached: &CachedKey| {
            // Deleting a key that appears missing changes nothing, unless the key still has a row
            // that could become visible again when its owner is resumed or the clock is set back.
            let may_reappear = cached.owner.is_some() || cached.has_expired;
            let was_absent = cached.read_version.is_none() && !may_reappear;
            let stays_absent = was_absent && cached.key.is_none();
            !cached.is_changed || stays_absent
        };

        self.flushed.is_none()
            && self.notices.is_empty()
            && self.cached_keys.values().all(is_key_unchanged)
    }

    /// Returns whether the commands changed a session whose owner rule has `names=unique`. If the
    /// change is a logout, later writes under the same key name are blocked.
    #[must_use]
    pub fn may_block_key_name(&self) -> bool {
        self.cached_keys.values().any(|cached| {
            cached.is_changed && cached.owner.as_ref().is_some_and(|(owner, _)| owner.closes_name)
        })
    }

    /// Returns the time against which expiry is checked.
    #[must_use]
    pub fn now(&self) -> UnixMs {
        self.now
    }

    /// Returns whether every Redis key in `guards` still has its recorded version in storage, and
    /// has not been changed by this draft.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    pub fn guards_hold(&mut self, guards: &[RedisKeyGuard]) -> Result<bool, TablesError> {
        for guard in guards {
            match self.load_key(&guard.name) {
                Ok(cached) if cached.is_changed || cached.read_version != guard.changed => {
                    return Ok(false);
                }
                Ok(_) | Err(CommandAbort::Refused(_)) => {}
                Err(CommandAbort::Failed(error)) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Charges `work` to the budget, and aborts the command if the budget is exhausted.
    pub(super) fn charge(&self, work: Work) -> Result<(), CommandAbort> {
        self.budget.spend(work);
        if self.budget.is_spent() { Err(RedisError::TooCostly.into()) } else { Ok(()) }
    }

    /// Fails if the key name `name` is too long, or if a value of `bytes` bytes is too large.
    pub(super) fn check_sizes(&self, name: &Bytes, bytes: usize) -> Result<(), RedisError> {
        let max = if self.level >= Level::OF_LONG_KEY_NAMES {
            limits::KEY_NAME_BYTES_MAX
        } else {
            limits::KEY_SHORT_NAME_BYTES
        };
        if name.len() > max {
            return Err(RedisError::NameTooLong { bytes: name.len() as u64 });
        }
        check_value_size(bytes)
    }

    /// Returns the cached state of a key, and loads the key from storage on first access.
    fn load_key(&mut self, name: &Bytes) -> Result<&mut CachedKey, CommandAbort> {
        let value_bytes = 0;
        self.check_sizes(name, value_bytes)?;
        // Charging nothing only checks that the budget isn't exhausted yet.
        self.charge(Work::NONE)?;

        if !self.cached_keys.contains_key(name) {
            let cached = self.read_key(name)?;
            self.cached_keys.insert(name.clone(), cached);
        }
        Ok(self.cached_keys.get_mut(name).expect("the key was cached above"))
    }

    /// Reads a key from storage, and charges the budget. After a flush, all keys are missing.
    fn read_key(&mut self, name: &Bytes) -> Result<CachedKey, CommandAbort> {
        let was_read = self.flushed.is_none();
        let stored_key = if was_read { self.source.find(name)? } else { None };
        let mut cached = CachedKey { was_read, ..CachedKey::default() };
        self.budget.spend(Work::rows(1) + Work::read(name.len()));

        let Some(FoundKey { key, state }) = stored_key else { return Ok(cached) };
        let bytes = key.value.bytes();
        let elements = key.value.element_count();
        // If the key belongs to a user, also charge for reading two rows: that user's
        // cutoff and suspension.
        let owner_check_cost = Work::rows(if key.owner.is_some() { 2 } else { 0 });
        self.budget.spend(owner_check_cost + Work::read(bytes) + Work::built(elements));

        cached.has_expired = key.ends_at().is_some_and(|end| end <= self.now);
        cached.owner = key.owner.clone().map(|owner| (owner, state));
        cached.has_pages = key.pages.is_some();
        cached.is_protected =
            state == KeyState::Suspended && self.level >= Level::OF_HIDDEN_KEY_DELETION;
        self.has_suspended |= cached.is_protected;

        // Expired, revoked and suspended keys appear missing to commands.
        if state != KeyState::Exists {
            return Ok(cached);
        }

        let last_change_position = key.changed;
        let mut key = Key::from_row(name, key);
        let expired_fields = match &mut key.collection {
            Some(collection) => {
                collection.open(&*self.source, &self.budget, self.now).expired_count()?
            }
            None => 0,
        };

        self.search_cost = self.search_cost.map(|before| before + key.search_work());
        self.bytes_read += bytes;
        cached.bytes = key.written_bytes();
        cached.read_version = Some(version(last_change_position, expired_fields));
        cached.key = Some(key);
        Ok(cached)
    }

    /// Returns the key `name`, if it exists.
    pub(super) fn get(&mut self, name: &Bytes) -> Result<Option<&Key>, CommandAbort> {
        self.load_key(name)?;
        if self.bytes_read > limits::KEY_READ_BYTES_MAX {
            return Err(RedisError::ReadLimitExceeded.into());
        }
        Ok(self.cached_keys[name].key.as_ref())
    }

    /// Returns the value of a string key. Fails if the key has another type.
    pub(super) fn text(&mut self, name: &Bytes) -> Result<Option<&Bytes>, CommandAbort> {
        let Some(key) = self.get(name)? else { return Ok(None) };
        Ok(Some(key.value.text().ok_or(RedisError::WrongType)?))
    }

    /// Creates or replaces a key, and charges the budget for building and writing its value.
    pub(super) fn put(&mut self, name: &Bytes, key: Key) -> Result<(), CommandAbort> {
        self.charge(Work::built(key.value.element_count()))?;
        // The size limit of a value doesn't apply to a collection that can move into pages.
        let may_have_pages = key.collection.is_some() && self.level >= Level::OF_PAGED_COLLECTIONS;
        self.check_sizes(name, if may_have_pages { 0 } else { key.bytes() })?;

        // Storing a key whose expiry has already passed deletes the key.
        let has_expired = key.end.is_some_and(|end| end.at <= self.now);
        let key = if has_expired { None } else { Some(key) };
        let cached = self.load_key(name)?;
        cached.bytes = key.as_ref().map_or(0, Key::written_bytes);
        // The write is a deletion if the key existed before, and no longer does.
        let is_deleted = cached.key.is_some() && key.is_none();
        cached.key = key;
        let write_cost = cached.mark_changed(name);

        if is_deleted {
            self.notify(KeyEvent::Deleted, name);
        }
        self.charge(write_cost)
    }

    /// Replaces a key's value, or creates the key. Preserves its expiry and owner.
    pub(super) fn put_value(&mut self, name: &Bytes, value: KeyValue) -> Result<(), CommandAbort> {
        let (end, owner) =
            self.get(name)?.map(|key| (key.end, key.owner.clone())).unwrap_or_default();
        self.put(name, Key { owner, ..Key::new(value, end) })
    }

    /// Deletes a key, and returns whether there was one.
    pub(super) fn delete(&mut self, name: &Bytes) -> Result<bool, CommandAbort> {
        let existed = self.take(name)?.is_some();
        if existed {
            self.notify(KeyEvent::Deleted, name);
        }
        Ok(existed)
    }

    /// Removes and returns a key without notifying subscribers.
    pub(super) fn take(&mut self, name: &Bytes) -> Result<Option<Key>, CommandAbort> {
        let cached = self.load_key(name)?;
        // Mark the key as changed even if it appears missing. This removes the row of a suspended
        // session, which would otherwise reappear when its subject is resumed.
        let removed_key = cached.key.take();
        cached.bytes = 0;
        let removal_cost = cached.mark_changed(name);
        self.budget.spend(removal_cost);

        // A deleted value takes no memory, so it no longer counts towards the read limit.
        let inline_key = removed_key.as_ref().filter(|key| key.origin().is_none());
        self.bytes_read -= inline_key.map_or(0, Key::bytes).min(self.bytes_read);
        Ok(removed_key)
    }

    /// Runs `JETON.ADOPT`: records that the session in the key `name` began no earlier than
    /// `since`. A key without an owner is marked as changed, so that an owner is assigned to it.
    pub(super) fn adopt(&mut self, name: &Bytes, since: CallerMs) -> Result<(), CommandAbort> {
        if since > self.latest_caller_time.plus(limits::ACCESS_SKEW) {
            let message = "ERR the time is in the future: give it in Unix milliseconds";
            return Err(RedisError::new(message).into());
        }

        let cached = self.load_key(name)?;
        // Allow the commands after `JETON.ADOPT` to overwrite a suspended user's session, so that a
        // repeated import can update the session. If a command before `JETON.ADOPT` has changed the
        // session, the change is still refused.
        cached.is_protected &= cached.is_changed;
        if cached.key.is_some() && cached.owner.is_none() {
            let write_cost = cached.mark_changed(name);
            self.charge(write_cost)?;
        }

        self.adopted_keys.insert(name.clone(), since);
        Ok(())
    }

    /// Queues a keyspace event, which subscribers get if the changes are written.
    pub(super) fn notify(&mut self, event: KeyEvent, name: &Bytes) {
        self.notices.push(KeyNotice::Event(event, name.clone()));
    }

    /// Queues the event `expire` if `change` sets an expiry in the future.
    pub(super) fn notify_expiry_set(&mut self, name: &Bytes, change: ExpiryChange) {
        if self.resolve_expiry(change, None).is_some_and(|end| end.at > self.now) {
            self.notify(KeyEvent::ExpirySet, name);
        }
    }

    /// Queues a message for publication. Returns the number of subscribers, as reported by the
    /// draft's [`KeySource`].
    pub(super) fn publish(&mut self, message: &ChannelMessage) -> Result<usize, CommandAbort> {
        self.charge(Work::rows(4) + Work::written(message.channel.len() + message.text.len()))?;
        self.notices.push(KeyNotice::Published(message.clone()));
        Ok(self.source.count_receivers(message))
    }

    /// Deletes the row of a key that is hidden because it is expired or suspended.
    ///
    /// Commands that remove all or part of a key call this. Otherwise the removed data would
    /// reappear if the clock were set back or the user resumed. For a suspended session, the
    /// [`suspended`] module then decides whether the deletion is refused.
    pub(super) fn delete_hidden(&mut self, name: &Bytes) -> Result<(), CommandAbort> {
        let level = self.level;
        let cached = self.load_key(name)?;
        let is_suspended = matches!(cached.owner, Some((_, KeyState::Suspended)));
        let reappears_on_clock_correction = cached.has_expired && level >= Level::OF_DOUBTED_JUMPS;
        let reappears_on_resume = is_suspended && level >= Level::OF_HIDDEN_KEY_DELETION;
        let may_reappear = reappears_on_clock_correction || reappears_on_resume;
        if may_reappear && cached.key.is_none() {
            self.delete(name)?;
        }
        Ok(())
    }

    /// Calls [`Self::delete_hidden`] if `change` sets an expiry that has already passed.
    pub(super) fn delete_hidden_if_expiring(
        &mut self,
        name: &Bytes,
        change: ExpiryChange,
    ) -> Result<(), CommandAbort> {
        match self.resolve_expiry(change, None) {
            Some(end) if end.at <= self.now => self.delete_hidden(name),
            _ => Ok(()),
        }
    }

    /// Sets or removes the expiry of a key, and returns whether the key existed.
    pub(super) fn set_expiry(
        &mut self,
        name: &Bytes,
        change: ExpiryChange,
    ) -> Result<bool, CommandAbort> {
        self.delete_hidden_if_expiring(name, change)?;
        let Some(old_expiry) = self.get(name)?.map(|key| key.end) else { return Ok(false) };
        let new_expiry = self.resolve_expiry(change, old_expiry);
        self.notify_expiry_set(name, change);
        if new_expiry == old_expiry {
            return Ok(true);
        }

        let cached = self.cached_keys.get_mut(name).expect("the key was loaded above");
        if new_expiry.is_some_and(|end| end.at <= self.now) {
            // The new expiry has already passed, which deletes the key.
            cached.key = None;
            cached.bytes = 0;
            self.notices.push(KeyNotice::Event(KeyEvent::Deleted, name.clone()));
        } else if let Some(key) = &mut cached.key {
            key.end = new_expiry;
            if new_expiry.is_none() {
                self.notices.push(KeyNotice::Event(KeyEvent::ExpiryRemoved, name.clone()));
            }
        }

        self.budget.spend(cached.mark_changed(name));
        Ok(true)
    }

    /// Returns the expiry that results from applying `change` to `old`. Only [`ExpiryChange::Keep`]
    /// uses `old`, so a caller that only needs a newly set expiry passes `None`.
    pub(super) fn resolve_expiry(
        &self,
        change: ExpiryChange,
        old: Option<KeyExpiry>,
    ) -> Option<KeyExpiry> {
        match change {
            ExpiryChange::Keep => old,
            ExpiryChange::Remove => None,
            // `set` is the position of the command that set a relative expiry. Zero marks an
            // absolute timestamp.
            ExpiryChange::Set(NewExpiry::At(at)) => {
                Some(KeyExpiry { at, set: Position::default() })
            }
            ExpiryChange::Set(NewExpiry::After(span)) => {
                Some(KeyExpiry { at: self.now.plus(span), set: self.position })
            }
        }
    }

    /// Deletes all keys of the database, or of all databases.
    pub(super) fn flush(&mut self, all_databases: bool) {
        if all_databases {
            self.flushed = Some(FlushScope::AllDatabases);
        } else if self.flushed.is_none() {
            self.flushed = Some(FlushScope::Database);
        }
        self.budget.spend(Work::visited(self.cached_keys.len()));
        for cached in self.cached_keys.values_mut() {
            cached.is_protected = false;
            cached.key = None;
            cached.bytes = 0;
        }
    }

    /// Returns the pending flush, and the keys to write after it.
    pub(super) fn into_changes(self) -> (Option<FlushScope>, Vec<(Bytes, Option<Key>)>) {
        let changed_keys = self.cached_keys.into_iter().filter(|(_, cached)| cached.is_changed);
        let keys =
            changed_keys.map(|(name, cached)| (name, cached.key.map(|key| key.pack(self.level))));
        (self.flushed, keys.collect())
    }

    /// Returns the owner that each changed key had before the draft, by key name. Omits keys that
    /// had no owner, didn't exist, or were not read from storage.
    pub(super) fn former_owners(&self) -> BTreeMap<Bytes, KeyOwner> {
        let changed_keys = self.cached_keys.iter().filter(|(_, cached)| cached.is_changed);
        let owners = changed_keys.filter_map(|(name, cached)| match &cached.owner {
            Some((owner, KeyState::Exists)) => Some((name.clone(), owner.clone())),
            _ => None,
        });
        owners.collect()
    }

    /// Returns the names of the loaded keys that belong to a user and are split across several rows
    /// (pages).
    pub(super) fn paged_sessions(&self) -> BTreeSet<Bytes> {
        let owned_paged_keys =
            self.cached_keys.iter().filter(|(_, key)| key.has_pages && key.owner.is_some());
        owned_paged_keys.map(|(name, _)| name.clone()).collect()
    }

    /// Assigns the given owners to changed keys. Used at feature levels that predate owner rules.
    pub(super) fn assign_owners(&mut self, owners: &[(Bytes, SubjectId)]) {
        for (name, subject) in owners {
            let Some(cached) = self.cached_keys.get_mut(name) else { continue };
            if !cached.is_changed {
                continue;
            }
            let Some(key) = &mut cached.key else { continue };

            // Keep the position since which the user has owned the key, if the user is unchanged,
            // and the key still exists or was only just revoked. A request that saves a revoked
            // session again then can't make the session newer than its cutoff.
            let continued_owner = cached.owner.as_ref().filter(|(owner, state)| {
                let is_same_session = match state {
                    KeyState::Exists => true,
                    KeyState::Revoked(at) => self.now.since(*at) < limits::KEY_ENDED_REUSED,
                    KeyState::Expired | KeyState::Suspended => false,
                };
                is_same_session && owner.subject == *subject
            });

            let owned_since = continued_owner.map_or(self.position, |(owner, _)| owner.since);
            key.owner = Some(KeyOwner::new(subject.clone(), owned_since));
        }
    }
}
