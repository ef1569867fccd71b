//! A write that a follower has acknowledged is immediately visible and durable, even if the leader
//! doesn't know that yet. Also, a leader and one follower are not a quorum of five.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jeton_client::{Consistency, Error, NewRecord, Refusal, Tenant, digest};
use jeton_server::config::Timing;
use tokio::time::sleep;

use crate::callers::{Callers, PATIENCE};
use crate::stage::Order;

/// The delay that lets followers report to the leader, and distant followers request commit
/// promises.
const SETTLE: Duration = Duration::from_secs(2);
const KIND: &str = "acknowledged";

pub async fn holds(callers: &Callers) -> Result<()> {
    is_visible(callers).await?;
    is_durable(callers).await?;
    if callers.cluster.voters == 5 {
        minority_reads_nothing_old(callers).await?;
    }
    callers.stage.order(Order::Calm).await;
    Ok(())
}

/// Checks visibility when only the writer's disk is fast, and the leader never learns of its fsync.
async fn is_visible(callers: &Callers) -> Result<()> {
    let (_, followers) = calm(callers).await?;
    let [writer, reader, ..] = followers[..] else { return Ok(()) };
    callers.stage.order(Order::Stall(reader)).await;
    put(&callers.tenant_on(writer)?, "visible").await?;
    callers.stage.order(Order::CutOff(writer)).await;
    let found = has(&callers.tenant_on(reader)?, "visible", PATIENCE).await?;
    ensure!(found, "node {reader} misses a write that node {writer} has acknowledged");
    Ok(())
}

/// Checks durability when only the leader's disk is fast, and the others must continue without it.
async fn is_durable(callers: &Callers) -> Result<()> {
    let (leader, followers) = calm(callers).await?;
    let writer = callers.tenant_on(*followers.first().context("no founder follows")?)?;
    for node in followers {
        callers.stage.order(Order::Stall(node)).await;
    }
    if let Err(error) = put(&writer, "durable").await {
        // An fsync that outlasts the election timeout may leave no leader. The write is then not
        // acknowledged.
        return if callers.cluster.timing == Timing::Local { Ok(()) } else { Err(error) };
    }
    callers.stage.order(Order::CutOff(leader)).await;
    callers.stage.order(Order::PowerFailsBeside(leader)).await;
    ensure!(has(&writer, "durable", PATIENCE).await?, "an acknowledged write is lost");
    Ok(())
}

async fn minority_reads_nothing_old(callers: &Callers) -> Result<()> {
    let (leader, followers) = calm(callers).await?;
    let [loyal, writer, ..] = followers[..] else { return Ok(()) };
    let reader = callers.tenant_on(loyal)?;
    ensure!(!has(&reader, "later", PATIENCE).await?, "a record exists before it is put");
    callers.stage.order(Order::CutOffBoth(leader, loyal)).await;
    put(&callers.tenant_on(writer)?, "later").await?;
    let found = has(&reader, "later", Duration::from_secs(1)).await;
    ensure!(!matches!(found, Ok(false)), "node {loyal} reads without a majority");
    Ok(())
}

/// Ends all faults. Returns the leader and the other initial voters.
async fn calm(callers: &Callers) -> Result<(usize, Vec<usize>)> {
    callers.stage.order(Order::Calm).await;
    for node in callers.founders() {
        put(&callers.tenant_on(node)?, "calm").await?;
    }
    sleep(SETTLE).await;
    let (leader, _) = callers.of_leader().await?;
    Ok((leader, callers.founders().into_iter().filter(|node| *node != leader).collect()))
}

async fn put(tenant: &Tenant, name: &str) -> Result<()> {
    let put = tenant.put_record(NewRecord::new(KIND, digest(name)), PATIENCE).await;
    put.map(drop).with_context(|| format!("the record {name} is not put"))
}

async fn has(tenant: &Tenant, name: &str, within: Duration) -> Result<bool> {
    match tenant.get_record(KIND, digest(name), Consistency::Linearizable, within).await {
        Ok(_) => Ok(true),
        Err(Error::Refused(Refusal::NotFound)) => Ok(false),
        Err(error) => Err(error).with_context(|| format!("the record {name} is not read")),
    }
}
