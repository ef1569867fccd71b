//! Graces, lifetimes and leases expire on time, within the tolerated clock skew.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::try_join;
use jeton_client::{
    Acquisition, Consistency, Error, NewFamily, NewLease, NewRecord, Refusal, RotateContext,
    Rotation, digest,
};
use jeton_harness::uphold;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::control::FaultControl;
use crate::world::now;

/// The grace of spent tokens, and the lifetime of records and keys.
pub const LIFETIME: Duration = Duration::from_secs(4);
/// The tolerated difference between the cluster's clock and simulated time.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

pub async fn verify(callers: &Callers) -> Result<()> {
    try_join(check_grace(callers), check_lifetime(callers)).await.map(drop)
}

/// Checks that a lease lasts although the leader's wall clock jumps far beyond its end.
pub async fn check_lease(callers: &Callers) -> Result<()> {
    let (leader, _) = callers.leader_status().await?;
    let tenant = callers.tenant_on(leader)?;
    let new_lease = |holder: &str| NewLease::new("leased").holder(holder).ttl(CALL_TIMEOUT * 2);
    let first = tenant.acquire(new_lease("first"), CALL_TIMEOUT).await?;
    ensure!(matches!(first, Acquisition::Granted(_)), "a free lock is not granted");

    callers.machine(leader).set_clock(3_600_000);
    sleep(LIFETIME).await;
    let second = callers.tenant()?.acquire(new_lease("second"), CALL_TIMEOUT).await?;
    uphold!(Locks, matches!(second, Acquisition::Held { .. }), "a lock has two holders");
    Ok(())
}

/// Checks that presenting a token after its grace counts as reuse, even if the family has rotated
/// since.
async fn check_grace(callers: &Callers) -> Result<()> {
    let tenant = callers.tenant()?;
    let context = || RotateContext::new("web");
    let first =
        tenant.create_family(NewFamily::new("carol", "web").grace(LIFETIME), CALL_TIMEOUT).await?;

    // Keep rotating until the first token's grace has certainly expired.
    let mut token = first.token.clone();
    let mut spent_at = None;
    // A rotation's idle expiry shows its time on the cluster's clock.
    let mut first_idle_expiry = None;
    while spent_at.is_none_or(|spent_at| now() < spent_at + LIFETIME + CLOCK_TOLERANCE) {
        match tenant.rotate(&token, context(), CALL_TIMEOUT).await? {
            Rotation::Rotated(issued) | Rotation::Replayed(issued) => {
                first_idle_expiry.get_or_insert(issued.idle_expires_at);
                token = issued.token;
            }
            other => bail!("the newest token is refused: {other:?}"),
        }
        spent_at.get_or_insert_with(now);
        sleep(LIFETIME).await;
    }

    // Rotate once more, so that the family has a rotation whose grace is still running. That grace
    // must not apply to the first token.
    let last = tenant.rotate(&token, context(), CALL_TIMEOUT).await?;
    let response = tenant.rotate(&first.token, context(), CALL_TIMEOUT).await?;
    let is_reuse = matches!(response, Rotation::Refused(Refusal::Reused(_) | Refusal::Revoked(_)));

    // After a power cut, a slow host can hold the cluster's clock back, and with it the grace.
    let is_grace_held_back = match (last, first_idle_expiry) {
        (Rotation::Rotated(last) | Rotation::Replayed(last), Some(first)) => {
            let cluster_elapsed = Duration::from_millis(last.idle_expires_at.since(first).0);
            callers.control.clock_was_skewed.get() && cluster_elapsed < LIFETIME
        }
        _ => false,
    };
    uphold!(
        ReuseDetection,
        is_reuse || is_grace_held_back,
        "undetected reuse: spent at {spent_at:?}, reused at {:?}: {response:?}",
        now()
    );
    Ok(())
}

async fn check_lifetime(callers: &Callers) -> Result<()> {
    let tenant = callers.tenant()?;
    let key = digest("short");
    let started_at = now();
    let new = NewRecord::new("note", key).lifetime(LIFETIME);
    tenant.put_record(new, CALL_TIMEOUT).await?;

    check_expiry(&callers.control, started_at, async || {
        match tenant.get_record("note", key, Consistency::Linearizable, CALL_TIMEOUT).await {
            Ok(_) => Ok(true),
            Err(Error::Refused(Refusal::NotFound)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    })
    .await
}

/// Checks that a record or Redis key expires after [`LIFETIME`], by polling `exists`. The record or
/// key must have been written between `started_at` and the call of this function.
pub async fn check_expiry(
    control: &FaultControl,
    started_at: Duration,
    mut exists: impl AsyncFnMut() -> Result<bool>,
) -> Result<()> {
    let written_at = now();
    loop {
        let queried_at = now();
        let record_found = exists().await?;

        uphold!(
            Expiry,
            record_found || now() + CLOCK_TOLERANCE > started_at + LIFETIME,
            "the item written at {started_at:?} expired early"
        );
        let is_late = record_found && queried_at >= written_at + LIFETIME + CLOCK_TOLERANCE;
        uphold!(
            Expiry,
            !is_late || control.clock_was_skewed.get(),
            "the item written at {written_at:?} expired late"
        );

        if !record_found {
            return Ok(());
        }
        sleep(LIFETIME / 5).await;
    }
}
