//! Compares times from callers' clocks, such as `iat` and `exp`, with the cluster's clock.
//!
//! The cluster's clock follows the hosts' clocks only slowly. After those were stepped, the two
//! disagree for a while, and nobody knows which of them a caller follows. So a [`CallerMs`] is
//! never converted. It is compared with the later or the earlier clock, whichever is safe:
//!
//! | question | clock |
//! |---|---|
//! | Is a time in the future, or an expiry too distant? | the later one |
//! | Was a token issued before this revocation? | the later one, also before a recent step back |
//! | Has a denial expired? May the sweep remove a denial, a proof or an event? | the earlier one |
//! | Has a proof expired? May a view drop an event? | the earlier one, but it never goes back |
//!
//! Each log entry carries the offset between the clocks, and one row stores it.

use serde::{Deserialize, Serialize};

use crate::codec::read_row;
use crate::context::Context;
use crate::context::level::Level;
use crate::ids::{CallerMs, DurationMs, UnixMs};
use crate::limits;
use crate::planted::PlantedFault;
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult, TablesError, unmetered};

/// A smaller offset counts as zero, and a smaller change of the offset is not stored.
pub const OFFSET_STEP_MS: u64 = 1_000;
/// If hosts that were ahead step back by up to this much, revocations still cover the tokens that
/// were issued before the step. Covering a larger step would lock users out for too long, because
/// their new tokens would count as older than their logout.
const COVERED_STEP_MAX: DurationMs = DurationMs::from_secs(15 * 60);

/// The row with the offset between the hosts' clocks and the cluster's.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct ClockOffset {
    /// The median of the voters' wall clocks, minus the cluster's clock.
    hosts_ahead_ms: i64,
    /// The highest time that the earlier clock had shown when this row was written.
    floor: UnixMs,
    /// The highest time that the later clock had shown when this row was written, except before a
    /// step of more than [`COVERED_STEP_MAX`].
    ceiling: CallerMs,
}

/// The present, as far as it is known on the callers' clocks.
#[derive(Debug, Clone, Copy)]
pub struct CallerClock {
    now: UnixMs,
    offset: ClockOffset,
}

impl CallerClock {
    /// Reads the offset. `now` is the time on the cluster's clock.
    ///
    /// # Errors
    /// [`TablesError`] if the rows can't be read.
    pub fn load(tables: &dyn ReadTables, now: UnixMs) -> Result<Self, TablesError> {
        // Older releases don't make this read, and a command must cost the same on all replicas.
        let offset = unmetered(tables, |tables| read_row(tables, &keys::clock_offset()))?;
        Ok(Self { now, offset: offset.unwrap_or_default() })
    }

    /// Returns this clock as it is when the cluster's clock shows `now`.
    #[must_use]
    pub fn at(self, now: UnixMs) -> Self {
        Self { now, ..self }
    }

    /// Returns how far the hosts are ahead of the cluster, or zero if they are not.
    fn hosts_lead(&self) -> DurationMs {
        DurationMs(self.offset.hosts_ahead_ms.max(0).unsigned_abs())
    }

    /// Returns how far the cluster is ahead of the hosts, or zero if it is not.
    fn cluster_lead(&self) -> DurationMs {
        DurationMs(self.offset.hosts_ahead_ms.min(0).unsigned_abs())
    }

    /// Returns the time on the later clock.
    #[must_use]
    pub fn latest(&self) -> CallerMs {
        self.now.plus(self.hosts_lead()).into()
    }

    /// Returns how far the `iat` of a token that was issued until now can be ahead of the cluster.
    pub(crate) fn issuers_lead(&self) -> DurationMs {
        self.latest().max(self.offset.ceiling).to_unix().since(self.now)
    }

    /// Returns the time on the earlier clock.
    pub(crate) fn earliest(&self) -> UnixMs {
        self.now.minus(self.cluster_lead())
    }

    /// Returns the highest time that the earlier clock has ever shown. Whatever had expired by then
    /// may have been removed.
    pub(crate) fn earliest_floor(&self) -> UnixMs {
        self.earliest().max(self.offset.floor)
    }

    /// Returns whether `time` is further ahead than the skew between clocks explains.
    pub(crate) fn is_future(&self, time: CallerMs) -> bool {
        self.is_beyond(time, limits::ACCESS_SKEW)
    }

    /// Returns whether `time` is more than `span` ahead on both clocks.
    pub(crate) fn is_beyond(&self, time: CallerMs, span: DurationMs) -> bool {
        time > self.latest().plus(span)
    }

    /// Returns whether both clocks have reached `time`.
    pub(crate) fn has_passed(&self, time: CallerMs) -> bool {
        time.to_unix() <= self.earliest()
    }

    /// Returns whether both clocks have ever reached `time`, even if one was set back since.
    pub(crate) fn has_ever_passed(&self, time: CallerMs) -> bool {
        time.to_unix() <= self.earliest_floor()
    }

    /// Returns the latest time that the cluster's clock can show when a caller's shows `time`.
    pub(crate) fn latest_cluster_time(&self, time: CallerMs) -> UnixMs {
        time.to_unix().plus(self.cluster_lead())
    }
}

/// Remembers the stored offset, so that an entry needn't read its row.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct OffsetCache(Option<i64>);

impl OffsetCache {
    /// Stores the offset that an entry carries, if it has changed by [`OFFSET_STEP_MS`].
    pub(crate) fn record(&mut self, ctx: &mut Context<'_>, hosts_ahead_ms: i64) -> RowsResult<()> {
        let stored_ms = match self.0 {
            Some(stored_ms) => stored_ms,
            None => *self.0.insert(ctx.caller_clock()?.offset.hosts_ahead_ms),
        };
        if hosts_ahead_ms.abs_diff(stored_ms) < OFFSET_STEP_MS
            || ctx.level < Level::OF_CLOCK_OFFSETS
            || PlantedFault::IgnoredClockStep.is_planted()
        {
            return Ok(());
        }

        self.0 = Some(hosts_ahead_ms);
        let old = ctx.caller_clock()?;
        let mut offset = ClockOffset { hosts_ahead_ms, floor: old.earliest_floor(), ..old.offset };
        let new = CallerClock { offset, ..old };
        if old.latest().since(new.latest()) <= COVERED_STEP_MAX {
            offset.ceiling = offset.ceiling.max(old.latest());
        }
        ctx.write(keys::clock_offset().to_vec(), &offset)
    }
}

/// Forgets the offset and its floor, after the cluster's clock was set back by `step`. Issuers may
/// have followed the wrong clock, so a small step leaves a ceiling, as one of the hosts does.
pub(crate) fn record_set_back(ctx: &mut Context<'_>, step: DurationMs) -> RowsResult<()> {
    if ctx.level < Level::OF_CLOCK_OFFSETS {
        return Ok(());
    }
    let old = ctx.caller_clock()?.at(ctx.now.plus(step));
    let is_covered = |time: &CallerMs| time.to_unix().since(ctx.now) <= COVERED_STEP_MAX;
    let ceiling = [old.offset.ceiling, old.latest()].into_iter().filter(is_covered).max();
    let offset = ClockOffset { ceiling: ceiling.unwrap_or_default(), ..ClockOffset::default() };
    ctx.write(keys::clock_offset().to_vec(), &offset)
}
