//! Tests revocations by predicate on real nodes. Exactly the matching families must stay revoked,
//! even if users change their IP addresses and the leader is killed during the sweep.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use jeton_client::{
    Check, Consistency, Cut, Issued, NewFamily, Position, RevocationCause, Rotation, SweepProgress,
    Tenant, Validation,
};
use jeton_core::reply::Refusal;
use tokio::time::Instant;

use crate::world::{CALL_TIMEOUT, CLIENT, STARTUP_TIMEOUT, TestWorld, rotate_context};

/// The number of families in each of the two networks, office and home.
const FAMILIES: usize = 2_000;
/// The number of rows that one sweep step examines. The test's sweep has to examine 4,000 rows in
/// total.
const STEP_ROWS: &str = "10";
/// The timeout of a `wait_for_all` call that can't succeed, because one node is frozen.
const FROZEN_NODE_TIMEOUT: Duration = Duration::from_secs(3);

async fn create_families_in_network(
    world: &TestWorld,
    subject: &str,
    network: &str,
) -> Result<Vec<Issued>> {
    let tenant = world.tenant()?;
    let mut created_families = Vec::new();
    for batch in 0..FAMILIES / 1_000 {
        let calls = (0..1_000).map(|n| {
            let ip = format!("{network}.{batch}.{}", n % 250 + 1);
            tenant.create_family(NewFamily::new(subject, CLIENT).ip(&ip), CALL_TIMEOUT)
        });
        for issued in join_all(calls).await {
            created_families.push(issued?);
        }
    }
    Ok(created_families)
}

async fn sweep_progress(tenant: &Tenant, revocation: Position) -> Result<SweepProgress> {
    let response = tenant.revocation(revocation, Consistency::Linearizable, CALL_TIMEOUT).await?;
    response.value.sweep.context("the revocation has no sweep")
}

fn expect_revoked_at(refusal: &Refusal, position: Position) -> Result<()> {
    match refusal {
        Refusal::Revoked(by) => {
            ensure!(by.position == position && by.cause == RevocationCause::Predicate, "{by:?}");
            Ok(())
        }
        other => bail!("expected a revocation, but got {other:?}"),
    }
}

#[tokio::test]
async fn revocation_by_ip_range_is_unaffected_by_later_address_changes_and_failover() -> Result<()>
{
    // Use small sweep steps, so that the sweep is still running when the leader is killed.
    let mut world = TestWorld::new(&["--revocation-step-rows", STEP_ROWS]).await?;
    let office_families = create_families_in_network(&world, "clerk", "10.1").await?;
    let home_families = create_families_in_network(&world, "clerk", "192.168").await?;

    let office_predicate = || Cut::of_whole_tenant().ip("10.0.0.0/8").reason("breach");
    let tenant = world.tenant()?;
    let dry_run = tenant.count_matching(&office_predicate(), CALL_TIMEOUT).await?;
    ensure!((dry_run.families, dry_run.exact) == (FAMILIES as u64, true), "{dry_run:?}");
    let revoked = tenant.revoke_matching(office_predicate(), CALL_TIMEOUT).await?;
    let position = revoked.revocation;
    ensure!(revoked.predicate && revoked.matched == Some(dry_run), "{revoked:?}");

    // Right after the revocation, rotate some of the office network's families from a home IP
    // address, and some home families from an office address. Whether a family is revoked must
    // depend only on the address that it had at the time of the revocation.
    let moved_out = office_families[..200].iter().map(async |family| {
        tenant.rotate(&family.token, rotate_context().ip("192.168.9.9"), CALL_TIMEOUT).await
    });
    for moved_out in join_all(moved_out).await {
        match moved_out? {
            Rotation::Refused(refusal) => expect_revoked_at(&refusal, position)?,
            other => bail!("a revoked office family was not refused: {other:?}"),
        }
    }

    let rotations_from_office = home_families[..200].iter().map(async |family| {
        tenant.rotate(&family.token, rotate_context().ip("10.1.9.9"), CALL_TIMEOUT).await
    });
    let mut moved_in = Vec::new();
    for moved in join_all(rotations_from_office).await {
        match moved? {
            Rotation::Rotated(issued) | Rotation::Replayed(issued) => moved_in.push(issued),
            other => bail!("a home family did not rotate: {other:?}"),
        }
    }

    // Kill the leader as soon as the sweep has started.
    let leader = world.cluster.leader(CALL_TIMEOUT).await?;
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let sweep = sweep_progress(&tenant, position).await?;
        if sweep.looked > 0 {
            break;
        }
        ensure!(Instant::now() < deadline, "nothing is swept: {sweep:?}");
    }
    world.cluster.kill(leader).await?;

    // A surviving node reports the committed progress: the sweep has not finished.
    let rows = 2 * FAMILIES as u64;
    let survivor = world.tenant_on((leader + 1) % 3)?;
    let at_failover = sweep_progress(&survivor, position).await?;
    ensure!(at_failover.done_at.is_none() && at_failover.looked < rows, "{at_failover:?}");

    let deadline = Instant::now() + STARTUP_TIMEOUT;
    let mut sweep = at_failover;
    while sweep.done_at.is_none() {
        ensure!(Instant::now() < deadline, "the sweep has stopped: {sweep:?}");
        let previous_progress = sweep;
        sweep = sweep_progress(&survivor, position).await?;
        ensure!(
            sweep.looked >= previous_progress.looked,
            "the sweep lost progress: {previous_progress:?}, {sweep:?}"
        );
    }
    ensure!(sweep.families == FAMILIES as u64 && sweep.looked >= rows, "{sweep:?}");

    // Every node, including the restarted one, must refuse the families that were in the office
    // network, and no others.
    world.cluster.restart(leader)?;
    world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
    for node in 0..3 {
        let tenant = world.tenant_on(node)?;
        let check = async |family: &Issued| {
            tenant.validate(&family.token, Check::new(), CALL_TIMEOUT).await
        };
        for response in join_all(office_families.iter().map(check)).await {
            match response? {
                Validation::Refused(refusal) => expect_revoked_at(&refusal, position)?,
                other => bail!("an office family is {other:?}"),
            }
        }

        for response in join_all(home_families[200..].iter().chain(&moved_in).map(check)).await {
            let response = response?;
            ensure!(matches!(response, Validation::Active(_)), "a home family is {response:?}");
        }
    }
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn waiting_for_all_nodes_to_apply_a_revocation_reports_frozen_node_as_lagging() -> Result<()>
{
    let mut world = TestWorld::new(&[]).await?;
    let leader = world.cluster.leader(CALL_TIMEOUT).await?;
    let frozen_node = (leader + 1) % 3;
    let queried_node = (leader + 2) % 3;
    let tenant = world.tenant_on(queried_node)?;
    let admin = world.cluster.client(queried_node)?.admin();

    let first_revocation = tenant.revoke_where(Cut::of_subject("alice"), CALL_TIMEOUT).await?;
    ensure!(admin.wait_for_all(first_revocation, CALL_TIMEOUT).await?.is_none(), "a node lags");

    let id = world.cluster.status(frozen_node).await?.node_id;
    world.cluster.process(frozen_node).freeze()?;
    let second_revocation = tenant.revoke_where(Cut::of_subject("alice"), CALL_TIMEOUT).await?;
    let pending = admin.wait_for_all(second_revocation, FROZEN_NODE_TIMEOUT).await?;
    world.cluster.process(frozen_node).thaw()?;

    let Some(pending) = pending else { bail!("the frozen node is not reported as pending") };
    let nodes: Vec<u64> = pending.nodes.iter().map(|(node, _)| *node).collect();
    ensure!(nodes == [id], "{pending:?}, but the frozen node is {id}");
    ensure!(pending.bounded_reads_safe_after == Duration::from_secs(60), "{pending:?}");

    // Once the node runs again, it applies the revocation.
    ensure!(admin.wait_for_all(second_revocation, CALL_TIMEOUT).await?.is_none(), "a node lags");
    world.cluster.stop_all(CALL_TIMEOUT).await
}
