//! State transitions of a lock: release, grant and enqueue. A command writes the lock's row once,
//! at the end.
//!
//! `schedule` and `unschedule` maintain the lease index, from which `ExpireLeases` learns when a
//! lease or a wait ends. Each held lock and each waiter must have exactly one entry there.

use bytes::Bytes;

use super::row::{CurrentLease, LockRow, Waiter};
use super::{schedule, unschedule};
use crate::codec::{decode_row, encode};
use crate::command::LeaseName;
use crate::context::Context;
use crate::ids::{Fence, LockName, Position, TenantId};
use crate::planted::PlantedFault;
use crate::reply::{LeaseNotice, LockGrant, Reply, Success};
use crate::request;
use crate::rows::keys;
use crate::tables::{PagedScan, RowsResult};

/// The number of waiters to read at a time when searching for the next holder. The search may have
/// to skip waiters that have timed out, but have not been removed yet.
const WAITER_PAGE_ROWS: usize = 32;

/// A lock that a command is changing. Its row is written once, at the end.
pub(super) struct LoadedLock<'a> {
    tenant_id: &'a TenantId,
    name: &'a LockName,
    key: Vec<u8>,
    stored_bytes: Option<Bytes>,
    /// The row as it was loaded, to detect whether `row` has changed.
    stored_row: LockRow,
    pub(super) row: LockRow,
    /// The log position of the current command if it has granted the lock, and otherwise `None`.
    granted_at: Option<Position>,
}

impl<'a> LoadedLock<'a> {
    /// Reads the lock. The caller must call [`LoadedLock::store`] after changes.
    pub(super) fn load(
        ctx: &Context<'_>,
        tenant_id: &'a TenantId,
        name: &'a LockName,
    ) -> RowsResult<Self> {
        let key = keys::lock(tenant_id, name);
        let stored_bytes = ctx.tables.get(&key)?;
        let row: LockRow = match &stored_bytes {
            Some(bytes) => decode_row(bytes)?,
            None => LockRow::default(),
        };
        Ok(Self {
            tenant_id,
            name,
            key,
            stored_bytes,
            stored_row: row.clone(),
            row,
            granted_at: None,
        })
    }

    /// Ends a lease whose time has run out, and grants a free lock to the first waiter.
    pub(super) fn expire_and_grant_next(&mut self, ctx: &mut Context<'_>) -> RowsResult<()> {
        if self.row.lease.as_ref().is_some_and(|current| current.expires <= ctx.lease_now) {
            self.end_lease(ctx);
        }
        self.grant_next(ctx)
    }

    /// Whether `lease` is the current lease, and has not ended.
    pub(super) fn is_held_by(&self, ctx: &Context<'_>, lease: &LeaseName) -> bool {
        self.row.lease.as_ref().is_some_and(|current| {
            current.fence == lease.fence
                && current.holder == lease.holder
                && current.expires > ctx.lease_now
        })
    }

    /// Ends the current lease.
    pub(super) fn end_lease(&mut self, ctx: &mut Context<'_>) {
        if let Some(current) = self.row.lease.take() {
            unschedule(ctx, current.next_check, &self.key);
            self.notify_changed(ctx);
        }
    }

    /// Signals that the lock's state has changed, to wake callers that wait for a published result.
    pub(super) fn notify_changed(&self, ctx: &mut Context<'_>) {
        let tenant = self.tenant_id.clone();
        let lock = self.name.clone();
        ctx.replies.lease(LeaseNotice::Changed { tenant, lock });
    }

    /// Grants the lock, which must be free, and returns the reply. `waited` is true if the caller
    /// had been in the queue.
    pub(super) fn grant(&mut self, ctx: &mut Context<'_>, waiter: Waiter, waited: bool) -> Reply {
        assert!(self.row.lease.is_none(), "only a free lock can be granted");
        assert!(
            self.granted_at.is_none(),
            "a second grant by the same command would reuse its fence"
        );
        self.granted_at = Some(ctx.position);

        let Waiter { holder, ttl, request, last_attempt, .. } = waiter;
        // Log positions only increase, so they serve as fencing tokens.
        let mut fence = Fence::from(ctx.position);
        let expires = ctx.lease_now.plus(ttl);
        // A deliberate bug that only tests enable. The low `PLACE_BITS` of a log position are the
        // command's offset in its log entry. Clearing them and four more bits gives all grants
        // within a block of 16 entries the same fence.
        if PlantedFault::RepeatedFence.is_planted() {
            fence.0 &= !0 << (Position::PLACE_BITS + 4);
        }

        schedule(ctx, expires, &self.key);
        self.row.lease = Some(CurrentLease {
            holder,
            fence,
            ttl,
            expires,
            next_check: expires,
            request,
            last_attempt,
        });
        ctx.reply(Ok(Success::Granted(LockGrant { fence, ttl, waited })))
    }

    /// Grants the lock, if it is free, to the first waiter whose time has not run out.
    fn grant_next(&mut self, ctx: &mut Context<'_>) -> RowsResult<()> {
        if self.row.lease.is_some() || self.row.waiters == 0 {
            return Ok(());
        }

        let waiter_key =
            |position| keys::lock_waiter(self.tenant_id, self.name, Position(position));
        let mut waiters = PagedScan::new((waiter_key(0), waiter_key(u64::MAX)), WAITER_PAGE_ROWS);
        while let Some(page) = waiters.next(ctx.tables)? {
            for (key, bytes) in &page {
                let waiter: Waiter = decode_row(bytes)?;
                if waiter.deadline > ctx.lease_now {
                    return self.grant_to_waiter(ctx, key, bytes, waiter);
                }
            }
        }
        Ok(())
    }

    /// Removes a waiter from the queue, grants it the lock, and notifies it. The lock must be free.
    pub(super) fn grant_to_waiter(
        &mut self,
        ctx: &mut Context<'_>,
        key: &[u8],
        bytes: &Bytes,
        waiter: Waiter,
    ) -> RowsResult<()> {
        let request = waiter.request;
        self.remove_waiter(ctx, key, bytes, &waiter);
        let waited = true;
        let reply = self.grant(ctx, waiter, waited);
        // Replace the cached `Queued` reply, so that a retry of the request also gets the grant.
        request::replace_reply(ctx, self.tenant_id, request, &reply)?;
        self.send_reply(ctx, key, reply);
        Ok(())
    }

    /// Removes a waiter from the queue.
    pub(super) fn remove_waiter(
        &mut self,
        ctx: &mut Context<'_>,
        key: &[u8],
        bytes: &Bytes,
        waiter: &Waiter,
    ) {
        unschedule(ctx, waiter.deadline, key);
        ctx.delete(key, bytes);
        assert!(self.row.waiters > 0, "the waiter count is too low");
        self.row.waiters -= 1;
    }

    /// Sends a reply to the waiter whose row has this key.
    pub(super) fn send_reply(&self, ctx: &mut Context<'_>, key: &[u8], reply: Reply) {
        // A waiter is identified by the log position at which it joined the queue.
        if let Some((_, _, Some(queued_at))) = keys::parse_lock(key) {
            ctx.replies.lease(LeaseNotice::Settled { place: queued_at, reply });
        }
    }

    /// Adds a waiter at the end of the queue.
    pub(super) fn enqueue(&mut self, ctx: &mut Context<'_>, waiter: &Waiter) -> Reply {
        let key = keys::lock_waiter(self.tenant_id, self.name, ctx.position);
        schedule(ctx, waiter.deadline, &key);
        ctx.put(key, None, encode(waiter));
        self.row.waiters += 1;
        ctx.reply(Ok(Success::Queued { asked: waiter.last_attempt }))
    }

    /// Writes the lock's row if it has changed. Deletes the row if the lock has no holder and no
    /// waiters.
    pub(super) fn store(self, ctx: &mut Context<'_>) {
        if self.row == self.stored_row {
            return;
        }

        if self.row != LockRow::default() {
            ctx.put(self.key, self.stored_bytes.as_ref(), encode(&self.row));
        } else if let Some(old) = &self.stored_bytes {
            ctx.delete(&self.key, old);
        }
    }
}
