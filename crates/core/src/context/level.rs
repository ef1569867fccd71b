//! Feature levels, which allow nodes that run different releases to work in one cluster.
//!
//! A level identifies a set of features: operations, row encodings, rules and snapshot file
//! formats. A release that adds a feature supports a new level, but doesn't use the feature until
//! that level is *in force*. The level in force is stored in a row and raised by a log entry, so
//! all replicas change their rules at the same log position. The leader proposes that entry once
//! every member has reported that it supports the level. The level is never lowered.
//!
//! A command handler checks `Context::level`, and a read calls [`in_force`]:
//!
//! ```text
//!  if ctx.level >= Level::OF_THE_NEW_RULE { … } else { as before }
//! ```
//!
//! The encodings of the level's row and of the entry that raises it must never change. An older
//! release has to decode them to detect that it doesn't support the level.

use crate::codec::read_row;
use crate::context::{Context, clock};
use crate::error::ApplyResult;
use crate::reply::Success;
use crate::rows::keys;
use crate::tables::{ReadTables, TablesError};

pub use crate::command::level::{Level, UnsupportedLevel};

/// Returns the cluster's current feature level, as stored in `tables`.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn in_force(tables: &dyn ReadTables) -> Result<Level, TablesError> {
    Ok(read_row(tables, &keys::level())?.unwrap_or(Level::FIRST))
}

/// Raises the cluster's level to `level`. Does nothing if the current level is the same or higher.
pub(crate) fn raise(ctx: &mut Context<'_>, level: Level) -> ApplyResult {
    if level > ctx.level {
        ctx.write(keys::level().to_vec(), &level)?;

        // Some features need to be initialized once, when their level is first reached.
        if ctx.level < Level::OF_CLOCK && level >= Level::OF_CLOCK {
            clock::start_tracking(ctx)?;
        }
        if ctx.level < Level::OF_COMPLETE_FEED && level >= Level::OF_COMPLETE_FEED {
            crate::revocation::report::begin_backfill(ctx)?;
        }

        ctx.level = level;
    }
    Ok(Success::LevelInForce(ctx.level))
}
