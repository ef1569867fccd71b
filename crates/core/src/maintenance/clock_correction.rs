//! Sets the clock back after a jump. The instants in rows that were written since the jump are
//! corrected.
//!
//! In rows that were created since the jump, all instants are corrected. In older rows, only the
//! instants of later events, and those derived from them, are corrected; the row's own expiry
//! stays. Instants from a caller (`exp` claims, absolute ends of records and keys) also stay,
//! because the caller has its own clock. But what was written and has ended since the jump stays
//! ended.
//!
//! Entries of the expiry index are corrected together with the rows that they were created with.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{decode_row, encode, read_row};
use crate::command::SetClockBack;
use crate::context::clock::{self, Jump};
use crate::context::level::Level;
use crate::context::{Context, expiry};
use crate::error::Outcome;
use crate::family::FamilyRow;
use crate::family::opaque::Ancestor;
use crate::ids::{DurationMs, Position, UnixMs};
use crate::limits;
use crate::maintenance::dispatch;
use crate::record::{self, RecordPath, RecordRow};
use crate::redis::owner::EndedKey;
use crate::redis::{self, KeyEnd, StoredKey};
use crate::reply::{Done, Refusal};
use crate::request::Remembered;
use crate::revocation::predicate::Predicate;
use crate::rows::keys::{self, kind};
use crate::session::SessionRow;
use crate::signals::issuer::Issuer;
use crate::tables::{Pages, ReadTables, RowsResult};
use crate::tenant::{self, TenantRow};

/// The number of rows per scan.
const PAGE: usize = 1_000;

/// A row with corrected timestamps; `None` if they were correct already.
type CorrectedRow = RowsResult<Option<Vec<u8>>>;

/// The parameters for undoing a clock jump.
#[derive(Clone, Copy)]
pub(crate) struct ClockCorrection {
    jump: Jump,
    by: DurationMs,
    /// The correct time now.
    to: UnixMs,
    level: Level,
}

/// Sets the clock back, and corrects everything that was written since it jumped.
pub(crate) fn set_clock_back(ctx: &mut Context<'_>, command: SetClockBack) -> Outcome {
    let Some(jump) = Jump::last(ctx.tables)? else {
        let problem = "it has not jumped since it was last set back: there is nothing to take back";
        return Err(Refusal::invalid("clock", problem).into());
    };
    let to = command.to.max(jump.without(ctx.now));
    if to >= ctx.now {
        let problem = "it is not ahead of the time that it is to be set back to";
        return Err(Refusal::invalid("clock", problem).into());
    }
    let by = ctx.now.since(to);
    let correction = ClockCorrection { jump, by, to, level: ctx.level };
    correction.move_rows(ctx)?;
    ctx.now = to;
    each(ctx, keys::all(kind::REDIS_KEY), |ctx, key, bytes| {
        redis::correct_field_ends(ctx, key, bytes, |end, changed| correction.key_end(end, changed))
    })?;
    clock::note_set_back(ctx)?;
    Ok(Done::ClockSetBack(by))
}

impl ClockCorrection {
    /// Corrects all rows with wrong instants, and their entries in the expiry index.
    fn move_rows(&self, ctx: &mut Context<'_>) -> RowsResult<()> {
        let mut made = BTreeSet::new();
        // The expiry index is between these two ranges. It is processed afterwards.
        for (from, to) in [(kind::TENANT, kind::EXPIRY), (kind::EXPIRY + 1, u8::MAX)] {
            each(ctx, (vec![from], vec![to]), |ctx, key, bytes| {
                if key[0] == kind::RECORD {
                    return self.record(ctx, key, bytes);
                }
                let mut whole = true;
                if let Some(row) = dispatch::correct(self, ctx.tables, key, bytes, &mut whole)? {
                    ctx.put(key.to_vec(), Some(bytes), row);
                    made.extend(whole.then(|| key.clone()));
                }
                Ok(())
            })?;
        }
        let due = (keys::expiry_from(self.jump.to), vec![kind::EXPIRY + 1]);
        each(ctx, due, |ctx, entry, mark| {
            if let Some((mut due, target)) =
                keys::due_target(entry).map(|(at, key)| (UnixMs(at), key))
                && (made.contains(target)
                    || self.made_without_instants(target)
                    || clock::outlasts_jump(self.level, target))
                && self.instant(&mut due)
            {
                expiry::remove(ctx, entry, mark)?;
                expiry::lead(ctx, target, due)?;
            }
            Ok(())
        })?;
        ctx.tenants.clear();
        Ok(())
    }

    /// Shifts a timestamp back if it is at or after the jump. Returns whether it was shifted.
    pub(crate) fn instant(&self, at: &mut UnixMs) -> bool {
        let never_was = *at >= self.jump.to;
        if never_was {
            *at = at.minus(self.by);
        }
        never_was
    }

    fn perhaps(&self, at: Option<&mut UnixMs>) -> bool {
        at.is_some_and(|at| self.instant(at))
    }

    /// Corrects an expiry that was set since the jump. An absolute expiry changes only if it has
    /// passed.
    fn end(&self, at: &mut UnixMs, is_absolute: bool) -> bool {
        (!is_absolute || *at <= self.to.plus(self.by)) && self.instant(at)
    }

    /// Whether a position is at or after the jump.
    pub(crate) fn made(&self, at: Position) -> bool {
        at >= self.jump.since
    }

    /// Whether a row without instants, but with an entry in the expiry index, was created since the
    /// jump.
    fn made_without_instants(&self, key: &[u8]) -> bool {
        // Older releases treat every key of the same length as a chain's key.
        let may_be_chain =
            key[0] == kind::ANCESTOR || self.level < Level::OF_EXACT_CLOCK_CORRECTION;
        matches!(
            key[0],
            kind::RECORD_CUT
                | kind::REDIS_FLUSH
                | kind::REDIS_DROPPED
                | kind::SUBJECT_BACKFILL
                | kind::DELETED_TENANT
        ) || may_be_chain && keys::chain_of(key).is_some_and(|(.., at)| self.made(at))
    }

    pub(crate) fn family(
        &self,
        tables: &dyn ReadTables,
        key: &[u8],
        bytes: &Bytes,
        whole: &mut bool,
    ) -> CorrectedRow {
        let mut row = FamilyRow::decode(bytes)?;
        *whole = self.made(row.created);
        let fixed = self.ends_with_older_root(tables, key, &row)?;
        Ok(self.instants_of_family(&mut row, fixed).then(|| row.encode()))
    }

    pub(crate) fn session(
        &self,
        _: &dyn ReadTables,
        _: &[u8],
        bytes: &Bytes,
        whole: &mut bool,
    ) -> CorrectedRow {
        let mut row: SessionRow = decode_row(bytes)?;
        *whole = self.made(row.created);
        Ok(self.instants_of_session(&mut row).then(|| encode(&row)))
    }

    /// Corrects a row of an opaque token. Only the rows keyed by digest contain a timestamp.
    pub(crate) fn ancestor(
        &self,
        _: &dyn ReadTables,
        key: &[u8],
        bytes: &Bytes,
        _: &mut bool,
    ) -> CorrectedRow {
        if keys::is_ancestor(key) {
            change(bytes, |row: &mut Ancestor| self.instant(&mut row.at))
        } else {
            Ok(None)
        }
    }

    /// Corrects a Redis key's expiry and due time. An expiry from the client's clock is preserved.
    pub(crate) fn redis_key(
        &self,
        _: &dyn ReadTables,
        _: &[u8],
        bytes: &Bytes,
        whole: &mut bool,
    ) -> CorrectedRow {
        change(bytes, |row: &mut StoredKey| {
            let is_exact = self.level >= Level::OF_EXACT_CLOCK_CORRECTION;
            *whole = row.end.as_mut().is_some_and(|end| self.key_end(end, row.changed));
            // The sweep must visit a key with an owner before a cutoff of that owner is removed.
            let is_late = row.due.is_some_and(|due| due > self.to.plus(redis::VISIT_EVERY));
            *whole |= is_exact && is_late && row.owner.is_some();
            if *whole {
                self.perhaps(row.due.as_mut());
            }
            *whole
        })
    }

    /// Corrects the expiry of a key or field, which was set at or before the position `changed`.
    fn key_end(&self, end: &mut KeyEnd, changed: Position) -> bool {
        let is_absolute =
            self.level >= Level::OF_EXACT_CLOCK_CORRECTION && end.set == Position::default();
        self.made(if is_absolute { changed } else { end.set }) && self.end(&mut end.at, is_absolute)
    }

    pub(crate) fn ended_key(&self, row: &mut EndedKey) -> bool {
        row.sessions.iter_mut().fold(false, |moved, it| self.instant(&mut it.at) | moved)
    }

    /// Corrects a cached reply. The jump's row is replaced, so an older reply must store its own
    /// retention deadline.
    pub(crate) fn reply(&self, row: &mut Remembered) -> bool {
        let kept = self
            .jump
            .keeps_reply(row.reply.at)
            .filter(|_| self.level >= Level::OF_EXACT_CLOCK_CORRECTION);
        let moved = self.instant(&mut row.reply.at);
        let kept = kept.map(|until| until.minus(self.by)).filter(|it| *it > row.forgotten_at());
        row.kept_until = kept.unwrap_or(row.kept_until);
        moved || kept.is_some()
    }

    pub(crate) fn tenant(&self, row: &mut TenantRow) -> bool {
        let mut moved = self.instant(&mut row.created_at);
        // An access token that was issued before now expires by then, whichever clock was used.
        let last = self.to.plus(limits::ACCESS_TTL_MAX);
        if row.older_tokens_until > last {
            row.older_tokens_until = last;
            moved = true;
        }
        moved
    }

    pub(crate) fn revocation(&self, row: &mut Predicate) -> bool {
        let done = self.perhaps(row.progress.done_at.as_mut());
        self.instant(&mut row.at) | done
    }

    pub(crate) fn issuer(&self, issuer: &mut Issuer) -> bool {
        let mut moved = false;
        for key in &mut issuer.keys {
            moved |= self.instant(&mut key.signs_from) | self.perhaps(key.ends_at.as_mut());
        }
        moved
    }

    /// Whether a family's absolute expiry is that of a session or family from before the jump.
    fn ends_with_older_root(
        &self,
        tables: &dyn ReadTables,
        key: &[u8],
        row: &FamilyRow,
    ) -> RowsResult<bool> {
        let Some((id, _)) = keys::family_of(key) else { return Ok(false) };
        if let Some(parent) = row.links.parent
            && let Some(parent) = tables.get(&keys::family(&id, parent))?
        {
            let parent = FamilyRow::decode(&parent)?;
            // A parent created since the jump may have inherited its expiry from an older root.
            let has_it_from_older = |parent: &FamilyRow| -> RowsResult<bool> {
                let looks =
                    self.level >= Level::OF_EXACT_CLOCK_CORRECTION && parent.created < row.created;
                Ok(looks && self.ends_with_older_root(tables, key, parent)?)
            };
            if parent.expires_at == row.expires_at
                && (!self.made(parent.created) || has_it_from_older(&parent)?)
            {
                return Ok(true);
            }
        }
        let Some(name) = &row.session else { return Ok(false) };
        let session: Option<SessionRow> = read_row(tables, &keys::session(&id, name))?;
        Ok(session.is_some_and(|it| !self.made(it.created) && it.expires_at == row.expires_at))
    }

    fn instants_of_family(&self, row: &mut FamilyRow, fixed_end: bool) -> bool {
        let mut moved = self.instant(&mut row.arrival);
        moved |= self.perhaps(row.head.confirmed_at.as_mut());
        moved |= self.perhaps(row.dead.as_mut().map(|by| &mut by.at));
        moved |= self.perhaps(row.suspended.as_mut().map(|suspended| &mut suspended.at));
        for spent in &mut row.ring {
            moved |= self.instant(&mut spent.rotated_at);
        }
        if self.made(row.created) {
            moved |= self.instant(&mut row.created_at);
            moved |= !fixed_end && self.instant(&mut row.expires_at);
        }
        if self.instant(&mut row.head.made_at) {
            row.idle_expires_at = row.head.made_at.plus(row.idle).min(row.expires_at);
            moved = true;
        }
        row.check();
        moved
    }

    fn instants_of_session(&self, row: &mut SessionRow) -> bool {
        let mut moved = self.perhaps(row.dead.as_mut().map(|by| &mut by.at));
        moved |= self.perhaps(row.proof.as_mut().and_then(|proof| proof.at.as_mut()));
        if self.made(row.created) {
            moved |= self.instant(&mut row.created_at) | self.instant(&mut row.expires_at);
        }
        if self.instant(&mut row.touched_at) {
            row.idle_expires_at = row.touched_at.plus(row.idle).min(row.expires_at);
            moved = true;
        }
        row.check();
        moved
    }

    /// Corrects a record and its index entries, which also contain its expiry.
    fn record(&self, ctx: &mut Context<'_>, key: &[u8], bytes: &Bytes) -> RowsResult<()> {
        let Some((id, kind, name)) = keys::record::record_of(key) else { return Ok(()) };
        let old: RecordRow = decode_row(bytes)?;
        let mut new = old.clone();
        self.instant(&mut new.created_at);
        self.perhaps(new.consumed_at.as_mut());
        if self.level >= Level::OF_EXACT_CLOCK_CORRECTION {
            self.ends_of_record(&mut new);
        } else if self.made(new.rooted) {
            self.perhaps(new.expires_at.as_mut());
            self.perhaps(new.last.as_mut());
        }
        if new != old {
            let place = RecordPath { id: &id, kind: &kind, key: &name };
            record::write(ctx, place, Some((bytes, &old)), Some(&new))?;
        }
        Ok(())
    }

    /// Corrects a record's caller-supplied expiry and its last use separately. Either may be older
    /// than the jump.
    fn ends_of_record(&self, row: &mut RecordRow) {
        let mut renewal = row.last_renewal();
        self.perhaps(renewal.as_mut());
        let end = if row.idle.is_some() { &mut row.last } else { &mut row.expires_at };
        if let Some(end) = end
            && self.made(row.end_set.unwrap_or(row.rooted))
        {
            self.end(end, row.is_end_absolute);
            // No record may last longer than the cutoffs that revoke it.
            *end = self.to.plus(limits::RECORD_LIFETIME_MAX).min(*end);
        }
        match renewal {
            Some(at) => row.renew(at, self.level),
            None if row.idle.is_some() => row.expires_at = row.last,
            None => {}
        }
    }
}

/// Decodes a row and applies `change`. Returns the new encoding, or `None` if nothing changed.
pub(crate) fn change<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    change: impl FnOnce(&mut T) -> bool,
) -> CorrectedRow {
    let mut row: T = decode_row(bytes)?;
    Ok(change(&mut row).then(|| encode(&row)))
}

/// Visits all rows in a range, except those of deleted tenants. `visit` may change its row.
fn each(
    ctx: &mut Context<'_>,
    range: (Vec<u8>, Vec<u8>),
    mut visit: impl FnMut(&mut Context<'_>, &Bytes, &Bytes) -> RowsResult<()>,
) -> RowsResult<()> {
    let mut pages = Pages::new(range, PAGE);
    while let Some(page) = pages.next(ctx.tables)? {
        for (key, bytes) in &page {
            if !tenant::is_leftover(ctx, key)? {
                visit(ctx, key, bytes)?;
            }
        }
    }
    Ok(())
}
