//! Levels: they allow nodes with different releases to work in one cluster.
//!
//! A level is a number for everything that a release can read and apply: operations, bytes of rows,
//! rules, base files. A release that adds to these supports a new level. It uses none of the
//! additions until that level is *in force*. The level in force is a row that an entry of the log
//! raises, so all replicas change their rules at the same position. The leader proposes that entry
//! once every member has reported that it supports the level. The level is never lowered.
//!
//! A newer rule checks `Context::level`; a read checks [`in_force`]:
//!
//! ```text
//!  if ctx.level >= Level::OF_THE_NEW_RULE { … } else { as before }
//! ```
//!
//! The encoding of this row, and of the entry, must never change. An older release needs both to
//! find out that it can't support the level.

use crate::codec::read_row;
use crate::context::{Context, clock};
use crate::error::Outcome;
use crate::reply::Done;
use crate::rows::keys;
use crate::tables::{ReadTables, TablesError};

pub use crate::command::level::{Level, UnsupportedLevel};

/// Returns the level in force in a state.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn in_force(tables: &dyn ReadTables) -> Result<Level, TablesError> {
    Ok(read_row(tables, &keys::level())?.unwrap_or(Level::FIRST))
}

/// Puts a level in force. Does nothing if the current level is the same or higher.
pub(crate) fn raise(ctx: &mut Context<'_>, level: Level) -> Outcome {
    if level > ctx.level {
        ctx.write(keys::level().to_vec(), &level)?;
        if ctx.level < Level::OF_CLOCK && level >= Level::OF_CLOCK {
            clock::start_tracking(ctx)?;
        }
        if ctx.level < Level::OF_COMPLETE_FEED && level >= Level::OF_COMPLETE_FEED {
            crate::revocation::report::begin_backfill(ctx)?;
        }
        ctx.level = level;
    }
    Ok(Done::LevelInForce(ctx.level))
}
