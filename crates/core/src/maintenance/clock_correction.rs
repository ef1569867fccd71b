//! Sets the clock back after a jump, and corrects the timestamps that were written since the jump.
//!
//! In a row that was created after the jump, all timestamps are corrected. In an older row, only
//! the times of events after the jump, and values derived from them, are corrected. Its original
//! expiry doesn't change. Times that a caller supplied (`exp` claims, absolute expiries of records
//! and keys) don't change either, because they come from the caller's clock. The exception is data
//! that was both written and expired after the jump: its expiry is shifted, so that it stays
//! expired.
//!
//! The entries of the expiry index are rescheduled together with their rows.
//!
//! For example, the clock jumps from 09:00 to 15:00, and is then set back by six hours:
//!
//! ```text
//!  session  created  expires      corrected: created  expires
//!  A        08:30    20:30                   08:30    20:30
//!  B        15:10    16:10                   09:10    10:10
//! ```
//!
//! `dispatch::correct` selects the `correct_*` method for each kind of row. Several of them share
//! one signature, hence their unused parameters. A *new* row is one that was created after the
//! jump. The `shift*` methods change timestamps in place, and return whether they did. Their
//! results are combined with `|`, because `||` would skip the second call.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{decode_row, encode, read_row};
use crate::command::SetClockBack;
use crate::context::clock::{self, ClockJump};
use crate::context::level::Level;
use crate::context::{Context, caller_clock, expiry};
use crate::error::ApplyResult;
use crate::family::FamilyRow;
use crate::family::opaque::OpaqueTokenRow;
use crate::ids::{DurationMs, Position, UnixMs};
use crate::limits;
use crate::maintenance::dispatch;
use crate::record::{self, RecordPath, RecordRow};
use crate::redis::owner::EndedKey;
use crate::redis::{self, KeyExpiry, StoredKey};
use crate::reply::{Refusal, Success};
use crate::request::StoredReply;
use crate::revocation::predicate::Predicate;
use crate::rows::keys::{self, kind};
use crate::session::SessionRow;
use crate::signals::issuer::Issuer;
use crate::tables::{PagedScan, ReadTables, RowsResult};
use crate::tenant::{self, TenantRow};

/// The number of rows per scan.
const PAGE_ROWS: usize = 1_000;

/// A row with corrected timestamps; `None` if they were correct already.
type CorrectedRow = RowsResult<Option<Vec<u8>>>;

/// The parameters for undoing a clock jump.
#[derive(Clone, Copy)]
pub(crate) struct ClockCorrection {
    jump: ClockJump,
    /// The amount by which the clock is set back.
    offset: DurationMs,
    /// The current time after the correction.
    corrected_now: UnixMs,
    /// The cluster's feature level. At older levels, the correction must behave exactly like older
    /// releases, so that all replicas agree.
    level: Level,
}

/// Sets the clock back, and corrects everything that was written since it jumped.
pub(crate) fn set_clock_back(ctx: &mut Context<'_>, command: SetClockBack) -> ApplyResult {
    let Some(jump) = ClockJump::last(ctx.tables)? else {
        let problem = "it has not jumped since it was last set back: there is nothing to take back";
        return Err(Refusal::invalid("clock", problem).into());
    };

    // Don't set the clock back by more than it has jumped.
    let corrected_now = command.to.max(jump.time_without_jump(ctx.now));
    if corrected_now >= ctx.now {
        let problem = "it is not ahead of the time that it is to be set back to";
        return Err(Refusal::invalid("clock", problem).into());
    }

    let offset = ctx.now.since(corrected_now);
    let correction = ClockCorrection { jump, offset, corrected_now, level: ctx.level };
    correction.correct_rows(ctx)?;
    ctx.now = corrected_now;

    // The fields within a Redis key can have expiries of their own.
    for_each_row(ctx, keys::all(kind::REDIS_KEY), |ctx, key, bytes| {
        redis::correct_field_expiries(ctx, key, bytes, |end, changed| {
            correction.correct_key_expiry(end, changed)
        })
    })?;

    clock::record_set_back(ctx)?;
    caller_clock::record_set_back(ctx, offset)?;
    Ok(Success::ClockSetBack(offset))
}

impl ClockCorrection {
    /// Corrects the timestamps in all rows, and reschedules their entries in the expiry index.
    fn correct_rows(&self, ctx: &mut Context<'_>) -> RowsResult<()> {
        let mut keys_to_reschedule = BTreeSet::new();
        // Keys begin with their row's kind, so a range of kinds is a range of keys. First correct
        // all rows except the expiry index, which lies between these two key ranges.
        for (from, to) in [(kind::TENANT, kind::EXPIRY), (kind::EXPIRY + 1, u8::MAX)] {
            for_each_row(ctx, (vec![from], vec![to]), |ctx, key, bytes| {
                if key[0] == kind::RECORD {
                    return self.correct_record(ctx, key, bytes);
                }

                // The row's handler clears this flag if the row's entry in the expiry index must
                // keep its time.
                let mut moves_expiry_entry = true;
                if let Some(row) =
                    dispatch::correct(self, ctx.tables, key, bytes, &mut moves_expiry_entry)?
                {
                    ctx.put(key.to_vec(), Some(bytes), row);
                    if moves_expiry_entry {
                        keys_to_reschedule.insert(key.clone());
                    }
                }
                Ok(())
            })?;
        }

        self.correct_expiry_index(ctx, &keys_to_reschedule)?;

        // The cached tenants may contain uncorrected timestamps.
        ctx.tenants.clear();
        Ok(())
    }

    /// Reschedules entries in the expiry index, after the rows have been corrected.
    fn correct_expiry_index(
        &self,
        ctx: &mut Context<'_>,
        keys_to_reschedule: &BTreeSet<Bytes>,
    ) -> RowsResult<()> {
        let due_after_jump = (keys::expiry_from(self.jump.to), vec![kind::EXPIRY + 1]);
        for_each_row(ctx, due_after_jump, |ctx, entry, value| {
            let Some((due_ms, target)) = keys::due_target(entry) else { return Ok(()) };
            let mut due = UnixMs(due_ms);
            let needs_rescheduling = keys_to_reschedule.contains(target)
                || self.is_new_untimed_row(target)
                || clock::must_outlast_jump(self.level, target);
            let has_shifted = self.shift(&mut due);
            if needs_rescheduling && has_shifted {
                expiry::remove(ctx, entry, value)?;
                expiry::schedule(ctx, target, due)?;
            }
            Ok(())
        })
    }

    /// If the timestamp is at or after the clock jump, moves it back by the size of the correction.
    /// Returns whether the timestamp changed.
    pub(crate) fn shift(&self, at: &mut UnixMs) -> bool {
        let is_after_jump = *at >= self.jump.to;
        if is_after_jump {
            *at = at.minus(self.offset);
        }
        is_after_jump
    }

    fn shift_optional(&self, at: Option<&mut UnixMs>) -> bool {
        at.is_some_and(|at| self.shift(at))
    }

    /// Corrects an expiry that was set after the clock jump, and returns whether it changed.
    ///
    /// An absolute expiry comes from the caller's clock, and normally needs no correction. It is
    /// shifted only if it has already passed, so that setting the clock back doesn't revive expired
    /// data.
    fn shift_expiry(&self, at: &mut UnixMs, is_absolute: bool) -> bool {
        let uncorrected_now = self.corrected_now.plus(self.offset);
        let has_passed = *at <= uncorrected_now;
        if is_absolute && !has_passed {
            return false;
        }
        self.shift(at)
    }

    /// Returns whether the command at `position` was applied at or after the clock jump.
    pub(crate) fn is_new(&self, position: Position) -> bool {
        position >= self.jump.since
    }

    /// Returns whether `key` belongs to a row that stores no timestamp, and is treated as created
    /// after the clock jump. For such a row, only the entry in the expiry index needs a correction.
    fn is_new_untimed_row(&self, key: &[u8]) -> bool {
        // Older releases don't check the row kind here. They treat every key of the right length as
        // the key of a family's opaque tokens. Do the same below
        // `Level::OF_EXACT_CLOCK_CORRECTION`, so that all replicas agree.
        let may_be_chain =
            key[0] == kind::ANCESTOR || self.level < Level::OF_EXACT_CLOCK_CORRECTION;
        match key[0] {
            kind::RECORD_CUT
            | kind::REDIS_FLUSH
            | kind::REDIS_DROPPED
            | kind::SUBJECT_BACKFILL
            | kind::DELETED_TENANT => true,
            _ => {
                may_be_chain
                    && keys::parse_chain(key).is_some_and(|(.., created)| self.is_new(created))
            }
        }
    }

    pub(crate) fn correct_family(
        &self,
        tables: &dyn ReadTables,
        key: &[u8],
        bytes: &Bytes,
        moves_expiry_entry: &mut bool,
    ) -> CorrectedRow {
        let mut row = FamilyRow::decode(bytes)?;
        *moves_expiry_entry = self.is_new(row.created);
        let keeps_expiry = self.inherits_pre_jump_expiry(tables, key, &row)?;
        Ok(self.shift_family_times(&mut row, keeps_expiry).then(|| row.encode()))
    }

    pub(crate) fn correct_session(
        &self,
        _: &dyn ReadTables,
        _: &[u8],
        bytes: &Bytes,
        moves_expiry_entry: &mut bool,
    ) -> CorrectedRow {
        let mut row: SessionRow = decode_row(bytes)?;
        *moves_expiry_entry = self.is_new(row.created);
        Ok(self.shift_session_times(&mut row).then(|| encode(&row)))
    }

    /// Corrects the timestamp in a row that maps an opaque token's digest to its family. The rows
    /// for the reverse lookup contain no timestamp.
    pub(crate) fn correct_ancestor(
        &self,
        _: &dyn ReadTables,
        key: &[u8],
        bytes: &Bytes,
        _: &mut bool,
    ) -> CorrectedRow {
        if keys::is_ancestor(key) {
            change(bytes, |row: &mut OpaqueTokenRow| self.shift(&mut row.at))
        } else {
            Ok(None)
        }
    }

    /// Corrects a Redis key's expiry, and the time of its next sweep visit, after a clock jump. An
    /// absolute expiry that the client supplied is preserved, unless it has already passed.
    pub(crate) fn correct_redis_key(
        &self,
        _: &dyn ReadTables,
        _: &[u8],
        bytes: &Bytes,
        moves_expiry_entry: &mut bool,
    ) -> CorrectedRow {
        change(bytes, |row: &mut StoredKey| {
            let has_exact_correction = self.level >= Level::OF_EXACT_CLOCK_CORRECTION;
            *moves_expiry_entry =
                row.end.as_mut().is_some_and(|end| self.correct_key_expiry(end, row.changed));

            // For a Redis key with an owner, also reschedule a sweep visit that is too far in the
            // future. If the owner is logged out, the sweep must visit the key while the logout's
            // cutoff still exists.
            let is_visit_too_late = row
                .due
                .is_some_and(|due| due > self.corrected_now.plus(redis::OWNED_KEY_SWEEP_INTERVAL));
            *moves_expiry_entry |= has_exact_correction && is_visit_too_late && row.owner.is_some();

            if *moves_expiry_entry {
                self.shift_optional(row.due.as_mut());
            }
            *moves_expiry_entry
        })
    }

    /// Corrects the expiry of a Redis key or field after a clock jump, and returns whether it
    /// changed. `changed` is the latest log position at which the expiry can have been set.
    fn correct_key_expiry(&self, end: &mut KeyExpiry, changed: Position) -> bool {
        // `end.set` is the log position at which a relative expiry was set. If it is zero, the
        // expiry is an absolute time from the client's clock.
        let is_absolute =
            self.level >= Level::OF_EXACT_CLOCK_CORRECTION && end.set == Position::default();
        let set_at = if is_absolute { changed } else { end.set };
        self.is_new(set_at) && self.shift_expiry(&mut end.at, is_absolute)
    }

    pub(crate) fn correct_ended_key(&self, row: &mut EndedKey) -> bool {
        let mut has_changed = false;
        for session in &mut row.sessions {
            has_changed |= self.shift(&mut session.at);
        }
        has_changed
    }

    /// Corrects the time of a cached reply after a clock jump, and returns whether the row changed.
    ///
    /// Replies from before the jump stay cached for longer, until a deadline that is computed from
    /// the stored jump. The correction overwrites the stored jump, so this function copies that
    /// deadline into the reply's row.
    pub(crate) fn correct_reply(&self, row: &mut StoredReply) -> bool {
        let deadline = self.jump.reply_retention_deadline(row.reply.at);
        let mut has_changed = self.shift(&mut row.reply.at);

        if self.level >= Level::OF_EXACT_CLOCK_CORRECTION
            && let Some(deadline) = deadline
        {
            let corrected_deadline = deadline.minus(self.offset);
            if corrected_deadline > row.expires_at() {
                row.kept_until = corrected_deadline;
                has_changed = true;
            }
        }
        has_changed
    }

    pub(crate) fn correct_tenant(&self, row: &mut TenantRow) -> bool {
        let mut has_changed = self.shift(&mut row.created_at);

        // No existing access token can be valid for longer than `ACCESS_TTL_MAX` after the
        // corrected current time. Limit `older_tokens_until` to that time.
        let latest_token_expiry = self.corrected_now.plus(limits::ACCESS_TTL_MAX);
        if row.older_tokens_until > latest_token_expiry {
            row.older_tokens_until = latest_token_expiry;
            has_changed = true;
        }
        has_changed
    }

    pub(crate) fn correct_predicate(&self, row: &mut Predicate) -> bool {
        let has_shifted_done_at = self.shift_optional(row.progress.done_at.as_mut());
        self.shift(&mut row.at) | has_shifted_done_at
    }

    pub(crate) fn correct_issuer(&self, issuer: &mut Issuer) -> bool {
        let mut has_changed = false;
        for key in &mut issuer.keys {
            has_changed |=
                self.shift(&mut key.signs_from) | self.shift_optional(key.ends_at.as_mut());
        }
        has_changed
    }

    /// Returns whether a family inherited its expiry from a session or parent family that was
    /// created before the jump. Such an expiry is correct, and must not be shifted.
    fn inherits_pre_jump_expiry(
        &self,
        tables: &dyn ReadTables,
        key: &[u8],
        row: &FamilyRow,
    ) -> RowsResult<bool> {
        let Some((id, _)) = keys::parse_family(key) else { return Ok(false) };

        if let Some(parent) = row.links.parent
            && let Some(parent) = tables.get(&keys::family(&id, parent))?
        {
            let parent = FamilyRow::decode(&parent)?;
            if parent.expires_at == row.expires_at {
                if !self.is_new(parent.created) {
                    return Ok(true);
                }

                // Even a parent family that was created after the clock jump may have inherited its
                // expiry from a session or family from before the jump.
                let should_recurse =
                    self.level >= Level::OF_EXACT_CLOCK_CORRECTION && parent.created < row.created;
                // `key` is still the child's key, but only its tenant is used.
                if should_recurse && self.inherits_pre_jump_expiry(tables, key, &parent)? {
                    return Ok(true);
                }
            }
        }

        let Some(session_id) = &row.session else { return Ok(false) };
        let session: Option<SessionRow> = read_row(tables, &keys::session(&id, session_id))?;
        Ok(session.is_some_and(|session| {
            !self.is_new(session.created) && session.expires_at == row.expires_at
        }))
    }

    fn shift_family_times(&self, row: &mut FamilyRow, keeps_expiry: bool) -> bool {
        let mut has_changed = self.shift(&mut row.rate_limit_state);
        has_changed |= self.shift_optional(row.head.confirmed_at.as_mut());
        has_changed |= self.shift_optional(row.own_revocation.as_mut().map(|by| &mut by.at));
        has_changed |=
            self.shift_optional(row.suspended.as_mut().map(|suspended| &mut suspended.at));
        for spent in &mut row.ring {
            has_changed |= self.shift(&mut spent.rotated_at);
        }

        if self.is_new(row.created) {
            has_changed |= self.shift(&mut row.created_at);
            if !keeps_expiry {
                has_changed |= self.shift(&mut row.expires_at);
            }
        }

        let was_issued_after_jump = self.shift(&mut row.head.made_at);
        if was_issued_after_jump {
            row.idle_expires_at = row.head.made_at.plus(row.idle).min(row.expires_at);
            has_changed = true;
        }

        row.assert_invariants();
        has_changed
    }

    fn shift_session_times(&self, row: &mut SessionRow) -> bool {
        let mut has_changed = self.shift_optional(row.own_revocation.as_mut().map(|by| &mut by.at));
        has_changed |= self.shift_optional(row.proof.as_mut().and_then(|proof| proof.at.as_mut()));

        if self.is_new(row.created) {
            has_changed |= self.shift(&mut row.created_at) | self.shift(&mut row.expires_at);
        }

        let was_touched_after_jump = self.shift(&mut row.touched_at);
        if was_touched_after_jump {
            row.idle_expires_at = row.touched_at.plus(row.idle).min(row.expires_at);
            has_changed = true;
        }

        row.check();
        has_changed
    }

    /// Corrects a record and its index entries, which also contain its expiry.
    fn correct_record(&self, ctx: &mut Context<'_>, key: &[u8], bytes: &Bytes) -> RowsResult<()> {
        let Some((id, kind, key_digest)) = keys::record::parse_record(key) else { return Ok(()) };
        let old: RecordRow = decode_row(bytes)?;
        let mut new = old.clone();

        self.shift(&mut new.created_at);
        self.shift_optional(new.consumed_at.as_mut());
        if self.level >= Level::OF_EXACT_CLOCK_CORRECTION {
            self.correct_record_expiry(&mut new);
        } else if self.is_new(new.last_write) {
            self.shift_optional(new.expires_at.as_mut());
            self.shift_optional(new.absolute_expiry.as_mut());
        }

        if new != old {
            let path = RecordPath { id: &id, kind: &kind, key: &key_digest };
            record::write(ctx, path, Some((bytes, &old)), Some(&new))?;
        }
        Ok(())
    }

    /// Corrects a record's expiry after a clock jump. The expiry depends on the limit that the
    /// caller set, and on the time of the record's last use. Each is corrected separately, because
    /// either may date from before the jump.
    fn correct_record_expiry(&self, row: &mut RecordRow) {
        let mut renewal = row.last_renewal();
        self.shift_optional(renewal.as_mut());

        // With an idle lifetime, the caller's limit is stored in `absolute_expiry`, and
        // `expires_at` is recomputed below. Without one, `expires_at` itself is the limit.
        let end = if row.idle.is_some() { &mut row.absolute_expiry } else { &mut row.expires_at };
        if let Some(end) = end
            && self.is_new(row.expiry_write.unwrap_or(row.last_write))
        {
            self.shift_expiry(end, row.is_end_absolute);
            // Enforce the maximum lifetime, so that the record can't outlive a cutoff that revokes
            // it.
            *end = self.corrected_now.plus(limits::RECORD_LIFETIME_MAX).min(*end);
        }

        match renewal {
            Some(at) => row.renew(at, self.level),
            None if row.idle.is_some() => row.expires_at = row.absolute_expiry,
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
fn for_each_row(
    ctx: &mut Context<'_>,
    range: (Vec<u8>, Vec<u8>),
    mut visit: impl FnMut(&mut Context<'_>, &Bytes, &Bytes) -> RowsResult<()>,
) -> RowsResult<()> {
    let mut pages = PagedScan::new(range, PAGE_ROWS);
    while let Some(page) = pages.next(ctx.tables)? {
        for (key, bytes) in &page {
            if !tenant::is_leftover(ctx, key)? {
                visit(ctx, key, bytes)?;
            }
        }
    }
    Ok(())
}
