//! Records which API caller (*identity*) requested a revocation or suspension.
//!
//! Every ended login reports the position of its revocation, so one row under that position serves
//! all kinds of revocations. The row names no user, and no decision depends on it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::read_row;
use crate::command::Command;
use crate::context::{Context, expiry};
use crate::ids::{DurationMs, Position, TenantId, UnixMs};
use crate::reply::{Reply, Success};
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult, TablesError};

/// How long the identity is stored. It is the default retention of the history of logins.
const REVOKER_RETENTION: DurationMs = DurationMs::from_secs(30 * 24 * 60 * 60);

/// The identity that has made the revocation or suspension at one position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Revoker {
    identity: Arc<str>,
    pub(crate) at: UnixMs,
}

impl Revoker {
    pub(crate) fn ends_at(&self) -> UnixMs {
        self.at.plus(REVOKER_RETENTION)
    }
}

/// Returns the identity that has made the revocation or suspension at `position`, if it is known.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn revoker(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    position: Position,
) -> Result<Option<Arc<str>>, TablesError> {
    Ok(read_row::<Revoker>(tables, &keys::revoker(tenant_id, position))?.map(|row| row.identity))
}

/// Stores the caller of a command that has just revoked or suspended something. Must be called
/// before the command's changes are moved to the feed.
pub(crate) fn record(ctx: &mut Context<'_>, command: &Command, reply: &Reply) -> RowsResult<()> {
    let (Some(identity), Some(tenant_id)) = (&command.caller, &command.tenant) else {
        return Ok(());
    };

    // Most revocations queue a feed entry in `ctx.changes`. Those by predicate or grant may not, so
    // they are recognised by their reply.
    let has_revoked =
        !ctx.changes.is_empty() || matches!(reply.outcome, Ok(Success::RevokedWhere(_)));
    // The reply to a retry has the log position of the first attempt.
    let is_retry = reply.position != ctx.position;
    if !has_revoked || is_retry {
        return Ok(());
    }

    let row = Revoker { identity: Arc::clone(identity), at: ctx.now };
    let old_value = None;
    expiry::put(ctx, keys::revoker(tenant_id, ctx.position), old_value, &row, row.ends_at())
}
