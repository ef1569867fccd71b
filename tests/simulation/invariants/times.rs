//! Graces and lifetimes expire on time, within the tolerated clock skew.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::try_join;
use jeton_client::{
    Consistency, Error, NewFamily, NewRecord, Refusal, RotateContext, Rotation, digest,
};
use tokio::time::sleep;

use crate::callers::{Callers, PATIENCE};
use crate::stage::Stage;
use crate::world::now;

/// The grace of spent tokens, and the lifetime of records and keys.
pub const LASTS: Duration = Duration::from_secs(4);
/// The tolerated difference between the cluster's clock and simulated time.
const DOUBT: Duration = Duration::from_secs(2);

pub async fn holds(callers: &Callers) -> Result<()> {
    try_join(grace(callers), lifetime(callers)).await.map(drop)
}

/// Checks that presenting a token after its grace counts as reuse, even if the family has rotated
/// since.
async fn grace(callers: &Callers) -> Result<()> {
    let tenant = callers.tenant()?;
    let own = || RotateContext::new("web");
    let first = tenant.create_family(NewFamily::new("carol", "web").grace(LASTS), PATIENCE).await?;
    let mut token = first.token.clone();
    let mut spent = None;
    while spent.is_none_or(|spent| now() < spent + LASTS + DOUBT) {
        match tenant.rotate(&token, own(), PATIENCE).await? {
            Rotation::Rotated(issued) | Rotation::Replayed(issued) => token = issued.token,
            other => bail!("the newest token is refused: {other:?}"),
        }
        spent.get_or_insert_with(now);
        sleep(LASTS).await;
    }
    // Rotate once more, so that the latest rotation is still within its grace.
    tenant.rotate(&token, own(), PATIENCE).await?;
    let answer = tenant.rotate(&first.token, own(), PATIENCE).await?;
    let stolen = matches!(answer, Rotation::Refused(Refusal::Reused(_) | Refusal::Revoked(_)));
    ensure!(stolen, "a token that was spent at {spent:?} is excused at {:?}: {answer:?}", now());
    Ok(())
}

async fn lifetime(callers: &Callers) -> Result<()> {
    let tenant = callers.tenant()?;
    let key = digest("short");
    let begun = now();
    let new = NewRecord::new("note", key).lifetime(LASTS);
    tenant.put_record(new, PATIENCE).await?;
    ends_in_time(&callers.stage, begun, async || {
        match tenant.get_record("note", key, Consistency::Linearizable, PATIENCE).await {
            Ok(_) => Ok(true),
            Err(Error::Refused(Refusal::NotFound)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    })
    .await
}

/// Checks that an item written between `started_at` and now expires after [`LIFETIME`].
pub async fn ends_in_time(
    stage: &Stage,
    begun: Duration,
    mut find: impl AsyncFnMut() -> Result<bool>,
) -> Result<()> {
    let made = now();
    loop {
        let asked = now();
        let found = find().await?;
        ensure!(
            found || now() + DOUBT > begun + LASTS,
            "what was written at {begun:?} ended early"
        );
        let is_late = found && asked >= made + LASTS + DOUBT;
        ensure!(!is_late || stage.clock_was_wrong.get(), "what was written at {made:?} ended late");
        if !found {
            return Ok(());
        }
        sleep(LASTS / 5).await;
    }
}
