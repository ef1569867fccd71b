//! The mark that a session has ended with its user, so that a late save can't bring it back.
//!
//! While the row of a revoked key exists, the row and the revocation show this. The command that
//! replaces or removes the row writes the mark, so a crash never loses it. The mark needs neither
//! the row nor the revocation. It contains digests and a time: no name, subject or value.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::codec::{decode_row, read_row};
use crate::context::level::Level;
use crate::context::{Context, expiry};
use crate::ids::{SubjectId, UnixMs};
use crate::limits;
use crate::redis::head::KeyHead;
use crate::revocation::roots::{self, Roots};
use crate::rows::keys;
use crate::rows::keys::redis::RedisKey;
use crate::tables::{ReadTables, RowsResult, Tables};
use crate::tenant::TenantRows;

/// Users of one name whose ends are remembered: the latest ones.
const OWNERS_MAX: usize = 8;

/// The sessions that have ended under one name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct EndedKey {
    pub(crate) sessions: Vec<EndedSession>,
}

/// A session that has ended with its user.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EndedSession {
    /// Digest of the key's name and its user. Without the name, it can't confirm a guessed user.
    owner: [u8; 16],
    pub(crate) at: UnixMs,
    has_unique_name: bool,
}

impl EndedKey {
    /// The ended sessions under a name: those in its mark, and that in its row, if it has one.
    pub(super) fn load(
        rows: TenantRows<'_, impl ReadTables>,
        db: u8,
        name: &[u8],
        head: Option<&KeyHead>,
    ) -> RowsResult<Self> {
        let mark: Option<Self> = read_row(rows.tables, &keys::redis::ended(rows.id(), db, name))?;
        let mut ended = mark.unwrap_or_default();
        if let Some(head) = head {
            ended.sessions.extend(EndedSession::in_row(rows, name, head)?);
        }
        Ok(ended)
    }

    /// Whether a save for this user comes late; `None`: for any user. `has_unique_name` is what the
    /// rules say now, so that an operator can correct them.
    pub(super) fn is_late(
        &self,
        name: &[u8],
        subject: Option<&SubjectId>,
        has_unique_name: bool,
        now: UnixMs,
    ) -> bool {
        let in_force = self.sessions.iter().filter(|it| now < it.until(has_unique_name));
        let mut owners = in_force.map(|session| session.owner);
        owners.any(|owner| subject.is_none_or(|subject| owner == digest(name, subject)))
    }

    /// When the mark is no longer needed.
    pub(crate) fn ends_at(&self) -> UnixMs {
        self.sessions.iter().map(|session| session.until(true)).max().unwrap_or_default()
    }
}

impl EndedSession {
    /// The session in a row, if a revocation or a restore has ended it before it expired.
    fn in_row(
        rows: TenantRows<'_, impl ReadTables>,
        name: &[u8],
        head: &KeyHead,
    ) -> RowsResult<Option<Self>> {
        let Some(owner) = &head.owner else { return Ok(None) };
        let by = roots::dead_by(rows, &Roots { cut_by_restore: true, ..owner.roots() })?;
        let by = by.filter(|by| by.is_for_ever() && head.end.is_none_or(|end| by.at < end.at));
        let has_unique_name = owner.has_unique_name;
        Ok(by.map(|by| Self { owner: digest(name, &owner.subject), at: by.at, has_unique_name }))
    }

    fn until(&self, is_still_unique: bool) -> UnixMs {
        self.at.plus(match self.has_unique_name && is_still_unique {
            true => limits::KEY_ENDED_UNIQUE,
            false => limits::KEY_ENDED_REUSED,
        })
    }
}

fn digest(name: &[u8], subject: &SubjectId) -> [u8; 16] {
    // No subject contains a zero byte.
    let digest = Sha256::new().chain_update(subject.as_str()).chain_update([0]).chain_update(name);
    *digest.finalize().first_chunk().expect("it has 32 bytes")
}

/// Writes the mark if the row under `key`, which is about to lose its owner, is an ended session.
pub(in crate::redis) fn mark_if_ended<T: Tables>(
    ctx: &mut Context<'_, T>,
    key: &[u8],
    head: &KeyHead,
) -> RowsResult<()> {
    if ctx.level < Level::OF_BUDGETS || head.owner.is_none() {
        return Ok(());
    }
    let RedisKey { tenant: id, db, name, .. } = RedisKey::of(key).expect("it is of its kind");
    let Some(tenant) = ctx.tenant(&id)? else { return Ok(()) };
    let session = EndedSession::in_row(ctx.rows_of(&tenant), name, head)?;
    let Some(session) = session.filter(|it| ctx.now < it.until(true)) else { return Ok(()) };
    let key = keys::redis::ended(&id, db, name);
    let old = ctx.tables.get(&key)?;
    let mut mark: EndedKey = old.as_deref().map(decode_row).transpose()?.unwrap_or_default();
    mark.sessions.retain(|older| ctx.now < older.until(true));
    mark.sessions.insert(0, session);
    mark.sessions.truncate(OWNERS_MAX);
    expiry::put(ctx, key, old.as_ref(), &mark, mark.ends_at())
}
