//! Tombstones of revoked web sessions. They prevent a *late save*, in which a request that was
//! still running at the revocation writes the session back.
//!
//! An *owner rule* specifies which Redis keys are sessions, and how to find their users. Its option
//! `names=unique` (`closes_name` in the code) declares that no later login reuses a key's name. A
//! key's *head* is its metadata, such as its owner and expiry.
//!
//! As long as a revoked key still has its row, the row and the revocation show that the session has
//! ended. The tombstone is written by the same command that replaces or removes the row, so a crash
//! can't lose it. From then on, the tombstone alone blocks late saves. It contains digests and a
//! time, but no key name, subject or value.
//!
//! An app may log a session out just before its user is revoked, so that the revocation finds no
//! key. A logout therefore leaves a short-lived tombstone with the session's position, and a late
//! save is dropped if a revocation covers that position. If the owner rule has `names=unique`, this
//! tombstone blocks writes to the key name even without a revocation, and an expired session leaves
//! a tombstone, too.
//!
//! ```text
//!  position 10  Alice signs in under key K
//!  position 20  the app deletes K           tombstone with logged_out = 10, the session's start
//!  position 30  Alice is revoked            there is no key to revoke
//!  position 40  a slow request saves K      dropped: 10 is before the revocation at 30
//! ```
//!
//! A session can also switch to another user and back, as in an impersonation. If the first user is
//! revoked in between, the revocation finds no key of that user. Under `names=unique`, the
//! tombstone therefore stores the first user's position, for as long as it would store a revoked
//! session.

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
    /// A digest of the Redis key's name and the session's user id. The key name acts as a secret
    /// salt: without it, an attacker who reads the data files can't confirm a guessed user id.
    owner: [u8; 16],
    /// When the session ended.
    pub(crate) at: UnixMs,
    /// Whether no later login is expected to reuse the key name, so that writes can be blocked for
    /// longer.
    has_unique_name: bool,
    /// `None` if a revocation ended the session. Otherwise the log position at which the session
    /// *began* (not that of the logout), for comparison with later revocations.
    logged_out: Option<Position>,
    /// Whether the session switched to another user, as in an impersonation. It may switch back,
    /// unless the original user has been revoked.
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
        let mut ended_key = tombstone.unwrap_or_default();
        if let Some(head) = head {
            ended_key.sessions.extend(EndedSession::from_revoked_row(rows, name, head)?);
        }
        Ok(ended_key)
    }

    /// Returns whether writing the key would recreate a revoked session of `subject`, or of any
    /// user if `subject` is `None`. `has_unique_name` comes from the current owner rules, so that
    /// correcting a rule also affects existing tombstones.
    pub(super) fn is_late_save(
        &self,
        rows: TenantRows<'_>,
        name: &[u8],
        subject: Option<&SubjectId>,
        has_unique_name: bool,
    ) -> RowsResult<bool> {
        for session in self.blocking_sessions(rows, has_unique_name)? {
            let was_revoked = session.logged_out.is_none();
            if was_revoked && subject.is_none_or(|user| session.owner == owner_digest(name, user)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether writes to a key name are blocked because its session was logged out, was
    /// revoked or expired. This is for owner rules with `names=unique`. The block applies to all
    /// users, because the session may have changed its user. `head` is the key's metadata, if its
    /// row still exists.
    pub(super) fn blocks_name(
        mut self,
        database: DatabaseRows<'_>,
        name: &[u8],
        head: Option<&KeyHead>,
    ) -> RowsResult<bool> {
        if let Some(head) = head.filter(|head| !database.is_flushed(head)) {
            self.sessions.extend(EndedSession::from_expired_row(name, head, database.rows.now));
        }
        let has_unique_name = true;
        let mut sessions = self.blocking_sessions(database.rows, has_unique_name)?;
        Ok(sessions.any(|session| session.has_unique_name))
    }

    /// Returns the ended sessions that still block writes to the key name. A forward jump of the
    /// clock doesn't make a block expire until the jump is confirmed.
    fn blocking_sessions(
        &self,
        rows: TenantRows<'_>,
        has_unique_name: bool,
    ) -> RowsResult<impl Iterator<Item = &EndedSession>> {
        let confirmed_now = if self.sessions.is_empty() {
            rows.now
        } else {
            clock::real_time_lower_bound(rows.tables, rows.now)?
        };
        let now = rows.now;

        // If the clock has recently jumped forward, use the time without the jump. The exception is
        // a session that ended after the jump: its timestamp includes the jump, so compare it with
        // the current time.
        let now_for = move |session: &EndedSession| {
            if session.at <= confirmed_now { confirmed_now } else { now }
        };
        Ok(self
            .sessions
            .iter()
            .filter(move |session| now_for(session) < session.blocked_until(has_unique_name)))
    }

    /// Returns whether `subject` was revoked after the app logged the subject's session out, or
    /// switched it to another user. A switch only counts if `closes_name` is set, which means that
    /// the current owner rule has `names=unique`.
    pub(super) fn is_revoked_after_logout(
        &self,
        rows: TenantRows<'_>,
        name: &[u8],
        subject: &SubjectId,
        closes_name: bool,
    ) -> RowsResult<bool> {
        // Treat the name as reusable, so that a logout only counts for the short blocking period.
        let has_unique_name = false;
        let subject_sessions = self
            .blocking_sessions(rows, has_unique_name)?
            .filter(|session| closes_name || !session.was_switched)
            .filter(|session| session.owner == owner_digest(name, subject));
        let Some(earliest_origin) = subject_sessions.filter_map(|session| session.logged_out).min()
        else {
            return Ok(false);
        };

        // Check whether the oldest of these sessions would be revoked now.
        let owner = KeyOwner::new(subject.clone(), earliest_origin);
        Ok(revoked_by(rows, &owner)?.is_some())
    }

    /// Adds an ended session to the tombstone. If the tombstone is full, it first drops sessions
    /// that switched to another user, then logged-out sessions, and revoked sessions last. Of
    /// several user switches, it keeps the earliest one longest, because that one records the user
    /// who began the impersonation.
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

        // Put the most important entries first, so that truncation keeps them: revoked sessions,
        // then logged-out sessions, then sessions that switched to another user. The sort is
        // stable.
        self.sessions.sort_by_key(|session| (session.logged_out.is_some(), session.was_switched));
        self.sessions.truncate(ENDED_SESSIONS_MAX);
    }

    /// Returns when the tombstone expires.
    pub(crate) fn ends_at(&self) -> UnixMs {
        self.sessions.iter().map(EndedSession::retained_until).max().unwrap_or_default()
    }
}

impl EndedSession {
    /// Builds the tombstone entry for a stored session that was revoked, also by the restore of a
    /// backup. Returns `None` if the session was not revoked, or had expired before.
    fn from_revoked_row(
        rows: TenantRows<'_>,
        name: &[u8],
        head: &KeyHead,
    ) -> RowsResult<Option<Self>> {
        let Some(owner) = &head.owner else { return Ok(None) };
        let Some(revocation) = revoked_by(rows, owner)? else { return Ok(None) };
        if !had_not_expired(rows, head, revocation.at)? {
            return Ok(None);
        }
        Ok(Some(Self {
            owner: owner_digest(name, &owner.subject),
            at: revocation.at,
            has_unique_name: owner.has_unique_name,
            logged_out: None,
            was_switched: false,
        }))
    }

    /// Builds the tombstone entry for a stored session that the app is logging out. Returns `None`
    /// if the key has no owner or has already expired.
    fn from_logout(rows: TenantRows<'_>, name: &[u8], head: &KeyHead) -> RowsResult<Option<Self>> {
        let Some(owner) = &head.owner else { return Ok(None) };
        if !had_not_expired(rows, head, rows.now)? {
            return Ok(None);
        }
        Ok(Some(Self {
            owner: owner_digest(name, &owner.subject),
            at: rows.now,
            // Don't treat the key name as unique to this session: after a logout, many apps log the
            // user in again under the same key name.
            has_unique_name: false,
            logged_out: Some(owner.since),
            was_switched: false,
        }))
    }

    /// Builds the tombstone entry for a stored session that has expired, or returns `None` if it
    /// hasn't. Only call it for keys whose owner rule has `names=unique`.
    fn from_expired_row(name: &[u8], head: &KeyHead, now: UnixMs) -> Option<Self> {
        let owner = head.owner.as_ref()?;
        Some(Self {
            at: head.ends_at().filter(|end| *end <= now)?,
            owner: owner_digest(name, &owner.subject),
            has_unique_name: true,
            logged_out: Some(owner.since),
            was_switched: false,
        })
    }

    /// Returns the latest time until which this ended session can block writes, under any rules.
    fn retained_until(&self) -> UnixMs {
        let is_still_unique = true;
        self.blocked_until(is_still_unique)
    }

    /// Returns when this ended session stops blocking writes to its key name. `is_still_unique` is
    /// whether the current owner rules assume that no later login reuses the name.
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
    let Some(expires_at) = head.ends_at().filter(|expires_at| *expires_at <= at) else {
        return Ok(true);
    };
    Ok(clock::real_time_lower_bound(rows.tables, rows.now)? < expires_at)
}

/// Returns the revocation or restore that has ended the owner's session. Ignores suspensions.
fn revoked_by(rows: TenantRows<'_>, owner: &KeyOwner) -> RowsResult<Option<RevokedBy>> {
    let revocation =
        roots::revoked_by(rows, &Roots { is_revoked_by_restore: true, ..owner.roots() })?;
    Ok(revocation.filter(RevokedBy::is_permanent))
}

fn owner_digest(key_name: &[u8], subject: &SubjectId) -> [u8; 16] {
    // A zero byte separates the two parts unambiguously, because no subject contains one.
    let digest =
        Sha256::new().chain_update(subject.as_str()).chain_update([0]).chain_update(key_name);
    *digest.finalize().first_chunk().expect("a SHA-256 digest is longer than 16 bytes")
}

/// If the web session under `row_key` has ended, records that in a tombstone, so that a request
/// that is still running can't write the session back. Does nothing if the blocking period is
/// already over.
///
/// Call this function before the row is removed or its owner changes. `switches_user` means that
/// the key remains and gets another user.
pub(in crate::redis) fn write_tombstone_if_ended(
    ctx: &mut Context<'_>,
    row_key: &[u8],
    head: &KeyHead,
    switches_user: bool,
) -> RowsResult<()> {
    if ctx.level < Level::OF_OWNER_RULES || head.owner.is_none() {
        return Ok(());
    }

    let RedisKey { tenant: tenant_id, db, name, .. } =
        RedisKey::parse(row_key).expect("a valid row key");
    let Some(tenant) = ctx.tenant(&tenant_id)? else { return Ok(()) };
    let name = head.name(name);

    // If `FLUSHDB` or `FLUSHALL` deleted the session, don't block later writes to its key name,
    // because the same sessions may be imported again.
    let closes_name = head.owner.as_ref().is_some_and(|owner| owner.closes_name)
        && !flush::is_flushed(ctx.tables, row_key, head)?;

    let rows = ctx.tenant_rows(&tenant);
    let session = describe_end(rows, name, head, closes_name, switches_user)?;

    // Write no tombstone if the period during which it would block writes is already over.
    let confirmed_now = clock::real_time_lower_bound(ctx.tables, ctx.now)?;
    let Some(session) = session.filter(|session| confirmed_now < session.retained_until()) else {
        return Ok(());
    };

    let tombstone_key = keys::redis::ended(&tenant_id, db, name);
    let old = ctx.tables.get(&tombstone_key)?;
    let mut tombstone: EndedKey = old.as_deref().map(decode_row).transpose()?.unwrap_or_default();
    tombstone.sessions.retain(|older| confirmed_now < older.retained_until());
    tombstone.add(session);
    expiry::put(ctx, tombstone_key, old.as_ref(), &tombstone, tombstone.ends_at())
}

/// Builds the tombstone entry that describes how a session has ended, if that end needs one. A
/// revocation takes precedence over the other causes.
fn describe_end(
    rows: TenantRows<'_>,
    name: &[u8],
    head: &KeyHead,
    closes_name: bool,
    switches_user: bool,
) -> RowsResult<Option<EndedSession>> {
    if let Some(revoked) = EndedSession::from_revoked_row(rows, name, head)? {
        return Ok(Some(revoked));
    }

    let logout = EndedSession::from_logout(rows, name, head)?;
    if !closes_name {
        return Ok(logout);
    }
    if switches_user {
        return Ok(logout.map(|session| EndedSession { was_switched: true, ..session }));
    }
    match logout {
        Some(session) => Ok(Some(EndedSession { has_unique_name: true, ..session })),
        None => Ok(EndedSession::from_expired_row(name, head, rows.now)),
    }
}
