//! Checks that a write is visible and durable as soon as a follower has acknowledged it to the
//! caller, even if the leader doesn't know yet that it is committed. Also checks that a leader and
//! one follower can't serve stale reads in a cluster of five.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jeton_client::{Consistency, Error, NewRecord, Refusal, Tenant, digest};
use jeton_server::config::Timing;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::control::FaultRequest;

/// The delay after healing the cluster. It lets followers report to the leader, and lets distant
/// followers request commit promises, with which they acknowledge a write after their own fsync.
const SETTLE_DELAY: Duration = Duration::from_secs(2);
const KIND: &str = "acknowledged";

pub async fn verify(callers: &Callers) -> Result<()> {
    check_visibility(callers).await?;
    check_durability(callers).await?;
    if callers.cluster.voters == 5 {
        check_no_stale_minority_reads(callers).await?;
    }
    callers.control.request(FaultRequest::HealAll).await;
    Ok(())
}

/// Checks that a write through one follower is visible on another follower. The reader's disk is
/// stalled, and the writer is isolated before it can report its fsync to the leader.
async fn check_visibility(callers: &Callers) -> Result<()> {
    let (_, followers) = heal_cluster(callers).await?;
    let [writer, reader, ..] = followers[..] else { return Ok(()) };

    callers.control.request(FaultRequest::StallDisk(reader)).await;
    put(&callers.tenant_on(writer)?, "visible").await?;
    callers.control.request(FaultRequest::Isolate(writer)).await;

    let found = record_exists(&callers.tenant_on(reader)?, "visible", CALL_TIMEOUT).await?;
    ensure!(found, "node {reader} misses a write that node {writer} has acknowledged");
    Ok(())
}

/// Checks that an acknowledged write survives if the followers' disks are slow, the followers then
/// lose power, and they must continue without the leader.
async fn check_durability(callers: &Callers) -> Result<()> {
    let (leader, followers) = heal_cluster(callers).await?;
    let writer = callers.tenant_on(*followers.first().context("no initial follower")?)?;
    for node in followers {
        callers.control.request(FaultRequest::StallDisk(node)).await;
    }

    if let Err(error) = put(&writer, "durable").await {
        // With local timing, a stalled fsync outlasts the election timeout, so the cluster may lose
        // its leader. The write is then not acknowledged, and there is nothing to check.
        return if callers.cluster.timing == Timing::Local { Ok(()) } else { Err(error) };
    }

    callers.control.request(FaultRequest::Isolate(leader)).await;
    callers.control.request(FaultRequest::PowerCycleExcept(leader)).await;
    ensure!(
        record_exists(&writer, "durable", CALL_TIMEOUT).await?,
        "an acknowledged write is lost"
    );
    Ok(())
}

async fn check_no_stale_minority_reads(callers: &Callers) -> Result<()> {
    let (leader, followers) = heal_cluster(callers).await?;
    let [isolated, writer, ..] = followers[..] else { return Ok(()) };
    let reader = callers.tenant_on(isolated)?;
    ensure!(
        !record_exists(&reader, "later", CALL_TIMEOUT).await?,
        "a record exists before it is put"
    );

    callers.control.request(FaultRequest::IsolatePair(leader, isolated)).await;
    put(&callers.tenant_on(writer)?, "later").await?;

    // The read may fail or time out, but must not report that the record is missing.
    let found = record_exists(&reader, "later", Duration::from_secs(1)).await;
    ensure!(!matches!(found, Ok(false)), "node {isolated} reads without a majority");
    Ok(())
}

/// Ends all faults. Returns the leader and the other initial voters.
async fn heal_cluster(callers: &Callers) -> Result<(usize, Vec<usize>)> {
    callers.control.request(FaultRequest::HealAll).await;
    for node in callers.initial_voters() {
        put(&callers.tenant_on(node)?, "calm").await?;
    }

    sleep(SETTLE_DELAY).await;
    let (leader, _) = callers.leader_status().await?;
    Ok((leader, callers.initial_voters().into_iter().filter(|node| *node != leader).collect()))
}

async fn put(tenant: &Tenant, name: &str) -> Result<()> {
    let put = tenant.put_record(NewRecord::new(KIND, digest(name)), CALL_TIMEOUT).await;
    put.map(drop).with_context(|| format!("can't write the record {name}"))
}

async fn record_exists(tenant: &Tenant, name: &str, timeout: Duration) -> Result<bool> {
    match tenant.get_record(KIND, digest(name), Consistency::Linearizable, timeout).await {
        Ok(_) => Ok(true),
        Err(Error::Refused(Refusal::NotFound)) => Ok(false),
        Err(error) => Err(error).with_context(|| format!("can't read the record {name}")),
    }
}
