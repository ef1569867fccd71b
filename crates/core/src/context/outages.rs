//! Records the cluster's outages, so that they don't use up the grace period in which a client may
//! present an already rotated refresh token again.
//!
//! An idle leader writes an empty entry every [`IDLE_ENTRY_INTERVAL`], and appends nothing once it
//! has been without a majority for an election timeout. A longer gap between the timestamps of two
//! entries therefore indicates an outage. The first entry after the gap records the outage before
//! its commands are applied. A leader with a full disk writes only revocations, and marks their
//! entries, so that these don't hide the outage.

use serde::{Deserialize, Serialize};

use crate::codec::read_row;
use crate::context::Context;
use crate::context::level::Level;
use crate::ids::{DurationMs, UnixMs};
use crate::planted::PlantedFault;
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult};

/// The interval at which an idle leader writes an empty entry to show that it is serving.
pub const IDLE_ENTRY_INTERVAL: DurationMs = DurationMs::from_secs(1);

/// If more than this time passes between two log entries, the gap counts as an outage. An idle
/// leader writes empty entries more often, which leaves a margin in case one of them is late.
const OUTAGE_THRESHOLD: DurationMs = DurationMs::from_secs(3);

/// How long a node may reject writes after it resumes from a stall.
pub const STALL_RECOVERY_PERIOD: DurationMs = DurationMs::from_secs(2);

/// The maximum number of interruptions in one row.
const INTERRUPTIONS_MAX: usize = 64;

/// A period in which no refresh could succeed.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Interruption {
    pub(crate) from: UnixMs,
    pub(crate) to: UnixMs,
}

/// The latest outages of the cluster, or the latest suspensions of one subject, client or other
/// suspendable entity.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Interruptions {
    /// The interruptions, oldest first.
    pub(crate) periods: Vec<Interruption>,
}

impl Interruptions {
    /// Adds an interruption that has just ended. Merges it with the previous one if they are
    /// adjacent. Evicts the oldest if the list is full.
    pub(crate) fn push(&mut self, interruption: Interruption) {
        match self.periods.last_mut() {
            Some(last) if last.to == interruption.from => last.to = interruption.to,
            _ => self.periods.push(interruption),
        }

        if self.periods.len() > INTERRUPTIONS_MAX {
            self.periods.remove(0);
        }
    }

    /// Applies a clock correction to all timestamps. Returns whether any of them changed.
    pub(crate) fn correct_timestamps(&mut self, correct: impl Fn(&mut UnixMs) -> bool) -> bool {
        let mut has_changed = false;
        for period in &mut self.periods {
            has_changed |= correct(&mut period.from);
            has_changed |= correct(&mut period.to);
        }
        has_changed
    }
}

/// Returns the latest outages.
pub(crate) fn load_recent(tables: &dyn ReadTables) -> RowsResult<Interruptions> {
    Ok(read_row(tables, &keys::outages())?.unwrap_or_default())
}

/// Records the time since the previous log entry as an outage, if it exceeds [`OUTAGE_THRESHOLD`]
/// or if the leader `refuses_rotations`.
pub(crate) fn record_gap(
    ctx: &mut Context<'_>,
    previous_entry_at: UnixMs,
    refuses_rotations: bool,
) -> RowsResult<()> {
    let gap = ctx.now.since(previous_entry_at);
    let is_outage = gap > OUTAGE_THRESHOLD || (refuses_rotations && gap.0 > 0);
    // A planted fault is a deliberate bug, which only tests enable.
    if !is_outage
        || ctx.level < Level::OF_INTERRUPTED_GRACE
        || PlantedFault::UnnoticedOutage.is_planted()
    {
        return Ok(());
    }

    let mut outages = load_recent(ctx.tables)?;
    outages.push(Interruption { from: previous_entry_at, to: ctx.now });
    ctx.write(keys::outages().to_vec(), &outages)
}
