//! Tombstones of revoked sessions, which keep a late save from recreating the session.
//!
//! While the row of a revoked key exists, the row and the revocation are enough. The command that
//! replaces or removes the row writes the tombstone, so a crash never loses it. The tombstone needs
//! neither the row nor the revocation. It contains digests and a time, but no name, subject or
//! value.
//!
//! An app may log a session out just before its user is revoked, so that the revocation finds no
//! key. For that case a short-lived tombstone keeps the session's position, which revocations are
//! compared with. Under `names=unique`, that tombstone alone blocks writes to the key name, and an
//! expiry also leaves one.
//!
//! A session can also switch to another user and back, as in an impersonation. A revocation of the
//! first user finds no key meanwhile. So under `names=unique`, the tombstone keeps that user's
//! position for as long as it would keep a revocation.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::codec::{decode_row, read_row};
use crate::context::level::Level;
use crate::context::{Context, clock, expiry};
use crate::ids::{Position, SubjectId, UnixMs};
use crate::limits;
use crate::redis::flush;
use crate::redis::head::KeyHead;
use crate::redis::read::DatabaseRows;
use crate::redis::row::KeyOwner;
use crate::reply::RevokedBy;
use crate::revocation::roots::{self, Roots};
use crate::rows::keys;
use crate::rows::keys::redis::RedisKey;
use crate::tables::RowsResult;
use crate::tenant::TenantRows;

/// The maximum number of ended sessions that a tombstone remembers.
const ENDED_SESSIONS_MAX: usize = 8;

/// The tombstone of a key name, which lists the sessions that have ended under that name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct EndedKey {
    pub(crate) sessions: Vec<EndedSession>,
}

/// A session that has ended.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "EndedSession")]
pub(crate) struct EndedSession {
    /// Digest of the key's name and its user. Without the name, it can't confirm a guessed user.
    owner: [u8; 16],
    pub(crate) at: UnixMs,
    has_unique_name: bool,
    /// The session's start position, if a logout by the app or an expiry ended it before any
    /// revocation.
    logged_out: Option<Position>,
    /// Whether the key switched to another user. It may switch back, unless this user is revoked.
    was_switched: bool,
}

impl EndedKey {
    /// Loads the ended sessions of a key name from its tombstone and from its row, if any.
    pub(super) fn load(
        rows: TenantRows<'_>,
        db: u8,
        name: &[u8],
        head: Option<&KeyHead>,
    ) -> RowsResult<Self> {
        let tombstone: Option<Self> =
            read_row(rows.tables, &keys::redis::ended(rows.id(), db, name))?;
        let mut ended = tombstone.unwrap_or_default();
        if let Some(head) = head {
            ended.sessions.extend(EndedSession::from_revoked_row(rows, name, head)?);
        }
        Ok(ended)
    }

    /// Returns whether a save would recreate a revoked session of `subject`, or of any user if
    /// `None`. `has_unique_name` comes from the current rules, so that an operator can correct
    /// them.
    pub(super) fn is_late_save(
        &self,
        rows: TenantRows<'_>,
        name: &[u8],
        subject: Option<&SubjectId>,
        has_unique_name: bool,
    ) -> RowsResult<bool> {
        let revoked = self
            .blocking_sessions(rows, has_unique_name)?
            .filter(|session| session.logged_out.is_none());
        let mut owners = revoked.map(|session| session.owner);
        Ok(owners.any(|owner| subject.is_none_or(|subject| owner == digest(name, subject))))
    }

    /// Returns whether a logout, revocation or expiry blocks a key name under `names=unique`. The
    /// block applies to all users, because the session may have changed its user. `head` is the
    /// head of the key's row, if that still exists.
    pub(super) fn blocks_name(
        mut self,
        database: DatabaseRows<'_>,
        name: &[u8],
        head: Option<&KeyHead>,
    ) -> RowsResult<bool> {
        if let Some(head) = head.filter(|head| !database.is_flushed(head)) {
            self.sessions.extend(EndedSession::expired(name, head, database.rows.now));
        }
        let mut sessions = self.blocking_sessions(database.rows, true)?;
        Ok(sessions.any(|session| session.has_unique_name))
    }

    /// Returns the sessions that still block the key name. An unconfirmed clock jump lifts no
    /// block.
    fn blocking_sessions(
        &self,
        rows: TenantRows<'_>,
        has_unique_name: bool,
    ) -> RowsResult<impl Iterator<Item = &EndedSession>> {
        let confirmed_now = if self.sessions.is_empty() {
            rows.now
        } else {
            clock::certain_time(rows.tables, rows.now)?
        };
        let now = rows.now;
        // A session that ended after the jump has a post-jump timestamp.
        let now_for = move |session: &EndedSession| {
            if session.at <= confirmed_now { confirmed_now } else { now }
        };
        Ok(self
            .sessions
            .iter()
            .filter(move |session| now_for(session) < session.blocked_until(has_unique_name)))
    }

    /// Returns whether the app has just logged this user's session out, or has switched it to
    /// another user, and the user was revoked since. `closes_name` comes from the current rules.
    pub(super) fn is_revoked_after_logout(
        &self,
        rows: TenantRows<'_>,
        name: &[u8],
        subject: &SubjectId,
        closes_name: bool,
    ) -> RowsResult<bool> {
        let own_sessions = self
            .blocking_sessions(rows, false)?
            .filter(|session| closes_name || !session.was_switched)
            .filter(|session| session.owner == digest(name, subject));
        let Some(since) = own_sessions.filter_map(|session| session.logged_out).min() else {
            return Ok(false);
        };
        let owner = KeyOwner::new(subject.clone(), since);
        Ok(revoked_by(rows, &owner)?.is_some())
    }

    /// Adds a session. If the list is full, revocations displace logouts, and both displace
    /// switches. The earliest switch stays longest, because it is that of the impersonating user.
    fn add(&mut self, session: EndedSession) {
        let is_same_switch =
            |older: &EndedSession| older.was_switched && older.owner == session.owner;
        if !session.was_switched {
            self.sessions.insert(0, session);
        } else if let Some(index) = self.sessions.iter().position(is_same_switch) {
            self.sessions[index] = session;
        } else {
            self.sessions.push(session);
        }
        self.sessions.sort_by_key(|session| (session.logged_out.is_some(), session.was_switched));
        self.sessions.truncate(ENDED_SESSIONS_MAX);
    }

    /// Returns when the tombstone expires.
    pub(crate) fn ends_at(&self) -> UnixMs {
        self.sessions.iter().map(|session| session.blocked_until(true)).max().unwrap_or_default()
    }
}

impl EndedSession {
    /// Returns the row's session if a revocation or a restore ended it before it expired.
    fn from_revoked_row(
        rows: TenantRows<'_>,
        name: &[u8],
        head: &KeyHead,
    ) -> RowsResult<Option<Self>> {
        let Some(owner) = &head.owner else { return Ok(None) };
        let Some(by) = revoked_by(rows, owner)? else { return Ok(None) };
        Ok(had_not_expired(rows, head, by.at)?.then(|| Self {
            owner: digest(name, &owner.subject),
            at: by.at,
            has_unique_name: owner.has_unique_name,
            logged_out: None,
            was_switched: false,
        }))
    }

    /// Returns the session in a row that the app is removing, unless it has expired.
    fn logged_out(rows: TenantRows<'_>, name: &[u8], head: &KeyHead) -> RowsResult<Option<Self>> {
        let Some(owner) = &head.owner else { return Ok(None) };
        Ok(had_not_expired(rows, head, rows.now)?.then(|| Self {
            owner: digest(name, &owner.subject),
            at: rows.now,
            // After a logout, many apps log the user in again under the same name.
            has_unique_name: false,
            logged_out: Some(owner.since),
            was_switched: false,
        }))
    }

    /// Returns the row's session if it has expired. The key name must be unique.
    fn expired(name: &[u8], head: &KeyHead, now: UnixMs) -> Option<Self> {
        let owner = head.owner.as_ref()?;
        Some(Self {
            at: head.ends_at().filter(|end| *end <= now)?,
            owner: digest(name, &owner.subject),
            has_unique_name: true,
            logged_out: Some(owner.since),
            was_switched: false,
        })
    }

    fn blocked_until(&self, is_still_unique: bool) -> UnixMs {
        self.at.plus(if self.was_switched {
            limits::KEY_ENDED_UNIQUE
        } else if !(self.has_unique_name && is_still_unique) {
            limits::KEY_ENDED_REUSED
        } else if self.logged_out.is_some() {
            limits::KEY_LOGGED_OUT
        } else {
            limits::KEY_ENDED_UNIQUE
        })
    }
}

/// Returns whether a key was unexpired at `at`, ignoring a clock jump that may still be undone.
fn had_not_expired(rows: TenantRows<'_>, head: &KeyHead, at: UnixMs) -> RowsResult<bool> {
    let Some(end) = head.ends_at().filter(|end| *end <= at) else { return Ok(true) };
    Ok(clock::certain_time(rows.tables, rows.now)? < end)
}

fn revoked_by(rows: TenantRows<'_>, owner: &KeyOwner) -> RowsResult<Option<RevokedBy>> {
    let by = roots::revoked_by(rows, &Roots { is_revoked_by_restore: true, ..owner.roots() })?;
    Ok(by.filter(RevokedBy::is_permanent))
}

fn digest(name: &[u8], subject: &SubjectId) -> [u8; 16] {
    // No subject contains a zero byte.
    let digest = Sha256::new().chain_update(subject.as_str()).chain_update([0]).chain_update(name);
    *digest.finalize().first_chunk().expect("it has 32 bytes")
}

/// Writes the tombstone for the row under `key`, which is about to lose its owner. If
/// `switches_user`, the key stays and gets another user.
pub(in crate::redis) fn mark_if_ended(
    ctx: &mut Context<'_>,
    key: &[u8],
    head: &KeyHead,
    switches_user: bool,
) -> RowsResult<()> {
    if ctx.level < Level::OF_OWNER_RULES || head.owner.is_none() {
        return Ok(());
    }
    let RedisKey { tenant: id, db, name, .. } = RedisKey::parse(key).expect("it is of its kind");
    let Some(tenant) = ctx.tenant(&id)? else { return Ok(()) };
    let name = head.name(name);
    // After a flush, the same sessions may be imported again.
    let closes_name = head.owner.as_ref().is_some_and(|owner| owner.closes_name)
        && !flush::is_flushed(ctx.tables, key, head)?;
    let session = match EndedSession::from_revoked_row(ctx.tenant_rows(&tenant), name, head)? {
        None if closes_name && switches_user => {
            EndedSession::logged_out(ctx.tenant_rows(&tenant), name, head)?
                .map(|session| EndedSession { was_switched: true, ..session })
        }
        None if closes_name => EndedSession::logged_out(ctx.tenant_rows(&tenant), name, head)?
            .map(|session| EndedSession { has_unique_name: true, ..session })
            .or_else(|| EndedSession::expired(name, head, ctx.now)),
        None => EndedSession::logged_out(ctx.tenant_rows(&tenant), name, head)?,
        revoked => revoked,
    };
    let confirmed_now = clock::certain_time(ctx.tables, ctx.now)?;
    let Some(session) = session.filter(|session| confirmed_now < session.blocked_until(true))
    else {
        return Ok(());
    };
    let key = keys::redis::ended(&id, db, name);
    let old = ctx.tables.get(&key)?;
    let mut tombstone: EndedKey = old.as_deref().map(decode_row).transpose()?.unwrap_or_default();
    tombstone.sessions.retain(|older| confirmed_now < older.blocked_until(true));
    tombstone.add(session);
    expiry::put(ctx, key, old.as_ref(), &tombstone, tombstone.ends_at())
}
