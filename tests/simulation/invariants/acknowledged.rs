//! Checks that a write is visible and durable as soon as a follower has acknowledged it to the
//! caller, even if the leader doesn't know yet that the write is committed. Also checks that
//! nodes which are partitioned from the majority serve no stale reads.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use jeton_client::{Consistency, Error, NewRecord, Refusal, Tenant, digest};
use jeton_harness::uphold;
use jeton_server::config::Timing;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::control::FaultRequest;

/// How long the test waits after it has ended all faults. In that time, the followers report to the
/// leader, and distant followers subscribe to its *commit promises*. Such a promise lets a follower
/// acknowledge a write as soon as its own fsync has finished.
const SETTLE_DELAY: Duration = Duration::from_secs(2);
const KIND: &str = "acknowledged";

/// Checks that an acknowledged write survives a power cut on all nodes at once.
pub async fn check_power_cut(callers: &Callers) -> Result<()> {
    // After a reboot, only the newest writes depend on the nodes' own fsyncs.
    callers.control.request(FaultRequest::RebootAll).await;
    let tenant = callers.tenant()?;
    put(&tenant, "powered").await?;
    callers.control.request(FaultRequest::OutageExcept(None)).await;
    callers.control.request(FaultRequest::RestorePower).await;

    let has_survived = record_exists(&tenant, "powered", CALL_TIMEOUT).await?;
    uphold!(Durability, has_survived, "a power cut has undone an acknowledged write");
    Ok(())
}

/// Checks that a write that one follower has acknowledged is visible to a read on a second
/// follower. To make that hard, the second follower's disk is stalled, and the first follower is
/// isolated before it can report its fsync to the leader.
pub async fn check_visibility(callers: &Callers) -> Result<()> {
    let (_, followers) = heal_cluster(callers).await?;
    let [writer, reader, ..] = followers[..] else { return Ok(()) };

    callers.control.request(FaultRequest::StallDisk(reader)).await;
    put(&callers.tenant_on(writer)?, "visible").await?;
    callers.control.request(FaultRequest::Isolate(writer)).await;

    let is_visible = record_exists(&callers.tenant_on(reader)?, "visible", CALL_TIMEOUT).await?;
    uphold!(
        FreshReads,
        is_visible,
        "node {reader} misses a write that node {writer} has acknowledged"
    );
    Ok(())
}

/// Checks that an acknowledged write survives this sequence: the followers' disks are slow during
/// the write, the leader is then isolated, and all followers lose power and restart.
pub async fn check_durability(callers: &Callers) -> Result<()> {
    let (leader, followers) = heal_cluster(callers).await?;
    let writer = callers.tenant_on(*followers.first().context("there is no follower")?)?;
    for node in followers {
        callers.control.request(FaultRequest::StallDisk(node)).await;
    }

    if let Err(error) = put(&writer, "durable").await {
        // With the timers for a single region, a stalled fsync takes longer than the election
        // timeout. The cluster may then lose its leader and fail the write, which leaves no
        // acknowledged write to check. With other timers, a failed write is an error.
        return if callers.cluster.timing == Timing::Local { Ok(()) } else { Err(error) };
    }

    callers.control.request(FaultRequest::Isolate(leader)).await;
    callers.control.request(FaultRequest::PowerCycleExcept(leader)).await;
    uphold!(
        Durability,
        record_exists(&writer, "durable", CALL_TIMEOUT).await?,
        "an acknowledged write is lost"
    );
    Ok(())
}

/// Checks that the largest minority that includes the leader serves no stale read.
pub async fn check_no_stale_minority_reads(callers: &Callers) -> Result<()> {
    let (leader, followers) = heal_cluster(callers).await?;
    let [writer, follower, ..] = followers[..] else { return Ok(()) };
    let isolated = if callers.cluster.voters == 5 { follower } else { leader };
    let fault = FaultRequest::IsolatePair(leader, isolated);
    check_no_stale_read(callers, fault, isolated, writer).await
}

/// Checks that a single node serves no stale read while it is partitioned from the others.
pub async fn check_isolated_read(callers: &Callers) -> Result<()> {
    let [writer, isolated, ..] = callers.voters()[..] else { bail!("two voters are needed") };
    put(&callers.tenant_on(isolated)?, "calm").await?;
    check_no_stale_read(callers, FaultRequest::Isolate(isolated), isolated, writer).await
}

/// Writes at `writer` after `partition` has cut off `isolated`, and then reads at `isolated`.
async fn check_no_stale_read(
    callers: &Callers,
    partition: FaultRequest,
    isolated: usize,
    writer: usize,
) -> Result<()> {
    let reader = callers.tenant_on(isolated)?;
    ensure!(
        !record_exists(&reader, "later", CALL_TIMEOUT).await?,
        "a record exists before it is put"
    );

    callers.control.request(partition).await;
    put(&callers.tenant_on(writer)?, "later").await?;

    // The read may fail or time out, but must not report that the record is missing.
    let read_result = record_exists(&reader, "later", Duration::from_secs(1)).await;
    uphold!(
        FreshReads,
        !matches!(read_result, Ok(false)),
        "node {isolated} reads without a majority"
    );
    callers.control.request(FaultRequest::HealAll).await;
    Ok(())
}

/// Ends all faults. Returns the leader and the other voters.
async fn heal_cluster(callers: &Callers) -> Result<(usize, Vec<usize>)> {
    callers.control.request(FaultRequest::HealAll).await;
    for node in callers.voters() {
        put(&callers.tenant_on(node)?, "calm").await?;
    }

    sleep(SETTLE_DELAY).await;
    callers.leader_and_followers().await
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
