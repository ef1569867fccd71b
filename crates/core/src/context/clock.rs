//! Detects jumps of the machine's clock, and defines how to set it back.
//!
//! A running cluster writes an entry every few seconds. So if a stamp is far ahead of the clock,
//! either no node was running (or all were suspended), or all hosts started with wrong clocks. The
//! machine can't know which. So its clock follows the stamp, and a row records the jump:
//!
//! - for [`JUMP_DOUBT_PERIOD`], sweeps remove nothing;
//! - until the next jump, the clock can be set back, but not further than without the jump. So
//!   revocations and deletions also reach what has only expired because of the jump;
//! - replies from before the jump are remembered as if they were new.
//!
//! Rows that were written since the jump contain wrong instants. They are corrected together with
//! the clock ([`crate::maintenance::clock_correction`]). So existing data stays active, and a
//! lifetime of three seconds still lasts three seconds. This reads all rows once.

use serde::{Deserialize, Serialize};

use crate::codec::{read_row, read_rows};
use crate::context::Context;
use crate::context::level::{self, Level};
use crate::ids::{DurationMs, Position, UnixMs};
use crate::limits;
use crate::rows::keys::{self, kind};
use crate::tables::{self, ReadTables, RowsResult, TablesError};
use crate::tenant::TenantRow;

/// How long sweeps keep expired rows after a clock jump.
pub const JUMP_DOUBT_PERIOD: DurationMs = DurationMs::from_secs(10 * 60);

/// A larger gap between two entries counts as a clock jump. A running cluster never reaches it.
const JUMP_THRESHOLD: DurationMs = DurationMs::from_secs(60);

/// If a jump is undone within this time after [`JUMP_DOUBT_PERIOD`], nothing that has ended becomes
/// valid again.
pub(crate) const LATE_CORRECTION_WINDOW: DurationMs = DurationMs::from_secs(24 * 60 * 60);

/// The last jump of the clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Jump {
    /// The clock before the jump; 0 if the state has no data from before it.
    pub from: UnixMs,
    /// The clock after the jump.
    pub to: UnixMs,
    /// Position of the first entry after the jump.
    pub since: Position,
    /// Sweeps remove no expired rows before this time.
    pub doubted_until: UnixMs,
}

impl Jump {
    /// Returns the last jump, if there was one since the cluster began to record them.
    ///
    /// # Errors
    /// [`TablesError`] if the rows can't be read.
    pub fn last(tables: &dyn ReadTables) -> Result<Option<Self>, TablesError> {
        Ok(read_row(tables, &keys::clock_jump())?.filter(|jump: &Self| !jump.is_undone()))
    }

    /// Whether the clock was set back, which is stored as a zero-length jump at that command's
    /// position.
    fn is_undone(&self) -> bool {
        self.from == self.to
    }

    /// Returns the time that the clock would show without the jump.
    #[must_use]
    pub fn time_without_jump(&self, now: UnixMs) -> UnixMs {
        self.from.plus(now.since(self.to))
    }

    /// Returns the size of the jump, or zero for the initial clock of a new state.
    #[must_use]
    pub fn span(&self) -> DurationMs {
        if self.from == UnixMs(0) { DurationMs(0) } else { self.to.since(self.from) }
    }

    /// Whether rows that expired because of the jump must still be kept, in case the jump is
    /// undone.
    #[must_use]
    pub fn is_doubted(&self, now: UnixMs) -> bool {
        self.span() > DurationMs(0) && now < self.doubted_until
    }

    /// Returns how long a reply from `at` must stay cached because of this jump or a smaller one
    /// after it. A request's age doesn't jump, so the retry window restarts.
    pub(crate) fn reply_retention_deadline(&self, at: UnixMs) -> Option<UnixMs> {
        let jumped_to = self.doubted_until.minus(JUMP_DOUBT_PERIOD);
        (at < jumped_to).then(|| jumped_to.plus(limits::REQUEST_TTL).plus(limits::REQUEST_TTL))
    }
}

/// Returns the time that has certainly been reached, even if the last jump is undone.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn certain_time(tables: &dyn ReadTables, now: UnixMs) -> Result<UnixMs, TablesError> {
    let jump = Jump::last(tables)?.filter(|jump| jump.is_doubted(now));
    Ok(jump.map_or(now, |jump| jump.time_without_jump(now)))
}

/// Returns [`certain_time`] if it is before `now` and the level supports doubted jumps.
pub(crate) fn without_doubted_jump(
    tables: &dyn ReadTables,
    now: UnixMs,
) -> RowsResult<Option<UnixMs>> {
    let certain = certain_time(tables, now)?;
    Ok((certain < now && level::in_force(tables)? >= Level::OF_DOUBTED_JUMPS).then_some(certain))
}

/// Returns the time without the last jump, if that jump is recent. Logins that had not expired by
/// then must still be revoked, in case the jump is undone.
pub(crate) fn without_recent_jump(
    tables: &dyn ReadTables,
    now: UnixMs,
) -> RowsResult<Option<UnixMs>> {
    if tables::unmetered(tables, level::in_force)? < Level::OF_LATE_CLOCK_CORRECTION {
        return without_doubted_jump(tables, now);
    }
    let jump =
        Jump::last(tables)?.filter(|jump| jump.is_doubted(now.minus(LATE_CORRECTION_WINDOW)));
    Ok(jump.map(|jump| jump.time_without_jump(now)))
}

/// Whether a row must outlast a recent jump, because its removal would make a token or proof valid
/// again.
pub(crate) fn outlasts_jump(level: Level, key: &[u8]) -> bool {
    level >= Level::OF_LATE_CLOCK_CORRECTION
        && matches!(key[0], kind::DENIED | kind::SEEN | kind::FEED)
}

/// Whether a denial that expires at `end` is still in force. A doubted jump does not expire it.
pub(crate) fn is_in_force(tables: &dyn ReadTables, now: UnixMs, end: UnixMs) -> RowsResult<bool> {
    Ok(now < end
        || level::in_force(tables)? >= Level::OF_DOUBTED_JUMPS && certain_time(tables, now)? < end)
}

/// Returns the earliest time to which the clock can be set back. Rows that had not expired by then
/// may become active again, so revocations and deletions must still cover them.
pub(crate) fn earliest_time(ctx: &Context<'_>) -> RowsResult<UnixMs> {
    if ctx.level < Level::OF_DOUBTED_JUMPS {
        return Ok(ctx.now);
    }
    let jump = Jump::last(ctx.tables)?.filter(|jump| jump.span() > DurationMs(0));
    Ok(jump.map_or(ctx.now, |jump| jump.time_without_jump(ctx.now)))
}

/// Advances the clock to an entry's stamp. `ctx` must belong to the entry.
pub(crate) fn advance(ctx: &mut Context<'_>, stamp: UnixMs) -> RowsResult<()> {
    let from = ctx.now;
    ctx.now = from.max(stamp);
    if ctx.level >= Level::OF_CLOCK && ctx.now.since(from) > JUMP_THRESHOLD {
        let doubted_until = ctx.now.plus(JUMP_DOUBT_PERIOD);
        let jump = Jump { from, to: ctx.now, since: ctx.position, doubted_until };
        // If all nodes restart again with wrong clocks, the larger jump can still be undone.
        let larger = Jump::last(ctx.tables)?
            .filter(|last| last.is_doubted(from) && last.span() >= jump.span());
        record_jump(ctx, larger.map_or(jump, |last| Jump { doubted_until, ..last }))?;
    }
    Ok(())
}

/// Begins to record jumps. If all data in the state is new, its first clock counts as a jump,
/// because hosts that start for the first time are most likely to have wrong clocks.
pub(crate) fn start_tracking(ctx: &mut Context<'_>) -> RowsResult<()> {
    let tenants: Vec<(_, TenantRow)> =
        read_rows(ctx.tables, keys::all(kind::TENANT), limits::TENANTS_MAX, keys::parse_tenant)?;
    let creation_times = tenants.iter().map(|(_, tenant)| tenant.created_at);
    let first = creation_times.min().map_or(ctx.now, |first| first.min(ctx.now));
    if first.passed(JUMP_DOUBT_PERIOD, ctx.now) {
        return Ok(());
    }
    let doubted_until = first.plus(JUMP_DOUBT_PERIOD);
    record_jump(ctx, Jump { from: UnixMs(0), to: first, since: Position::default(), doubted_until })
}

/// Records that the clock has just been set back.
pub(crate) fn record_set_back(ctx: &mut Context<'_>) -> RowsResult<()> {
    if ctx.level < Level::OF_DOUBTED_JUMPS {
        return ctx.remove(&keys::clock_jump());
    }
    record_jump(
        ctx,
        Jump { from: ctx.now, to: ctx.now, since: ctx.position, doubted_until: ctx.now },
    )
}

/// Returns the position at which the clock was set back, if it has not jumped since.
pub(crate) fn set_back_at(tables: &dyn ReadTables) -> RowsResult<Option<Position>> {
    Ok(read_row(tables, &keys::clock_jump())?.filter(Jump::is_undone).map(|jump| jump.since))
}

fn record_jump(ctx: &mut Context<'_>, jump: Jump) -> RowsResult<()> {
    ctx.write(keys::clock_jump().to_vec(), &jump)
}
