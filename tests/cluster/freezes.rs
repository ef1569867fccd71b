//! A node that is paused for longer than an election takes must not serve stale reads when it
//! resumes.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::join_all;
use jeton_client::{Check, Cut, Validation};
use jeton_core::reply::Refusal;

use crate::load::RotationLoad;
use crate::world::{CALL_TIMEOUT, STARTUP_TIMEOUT, TestWorld};

/// The number of reads that are queued at the frozen node when it resumes.
const READS: usize = 200;

#[tokio::test]
async fn frozen_leader_serves_no_stale_reads_after_resuming() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let load = RotationLoad::start(&world, 16).await?;
    for round in 0..3 {
        let subject = format!("mallory-{round}");
        let families = world.create_families(&subject, 10).await?;
        load.wait_for_rotations(100).await?;

        let frozen_leader = world.cluster.leader(CALL_TIMEOUT).await?;
        let tenant = world.tenant_on(frozen_leader)?;
        // Establish the connection before the freeze.
        let initial_validation =
            tenant.validate(&families[0].token, Check::new(), CALL_TIMEOUT).await?;
        ensure!(matches!(initial_validation, Validation::Active(_)), "{initial_validation:?}");

        world.cluster.process(frozen_leader).freeze()?;
        let via_other_node = world.tenant_on((frozen_leader + 1) % 3)?;
        // The revocation succeeds only after the other nodes have elected a new leader. The frozen
        // node knows about neither the election nor the revocation.
        let cutoff_position =
            via_other_node.revoke_where(Cut::of_subject(subject.as_str()), CALL_TIMEOUT).await?;

        let reads: Vec<_> = (0..READS)
            .map(|n| {
                let tenant = tenant.clone();
                let token = families[n % 10].token.clone();
                tokio::spawn(
                    async move { tenant.validate(&token, Check::new(), CALL_TIMEOUT).await },
                )
            })
            .collect();

        // Keep the node frozen until the reads are in its socket buffer.
        tokio::time::sleep(Duration::from_millis(200)).await;
        world.cluster.process(frozen_leader).thaw()?;

        for read in join_all(reads).await {
            match read?? {
                Validation::Refused(Refusal::Revoked(by)) => {
                    ensure!(by.position == cutoff_position)
                }
                response => {
                    bail!("round {round}: validating a revoked token returned {response:?}")
                }
            }
        }
    }

    let rotations = load.stop().await?;
    println!("{rotations} rotations");
    world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn a_follower_that_was_frozen_catches_up_before_it_reads() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let load = RotationLoad::start(&world, 16).await?;
    for round in 0..3 {
        let subject = format!("mallory-{round}");
        let families = world.create_families(&subject, 10).await?;
        let frozen_follower = (world.cluster.leader(CALL_TIMEOUT).await? + 1) % 3;
        let tenant = world.tenant_on(frozen_follower)?;
        let initial_validation =
            tenant.validate(&families[0].token, Check::new(), CALL_TIMEOUT).await?;
        ensure!(matches!(initial_validation, Validation::Active(_)), "{initial_validation:?}");

        // Freeze the follower, so that it misses many writes and the revocation.
        world.cluster.process(frozen_follower).freeze()?;
        let via_other_node = world.tenant_on((frozen_follower + 1) % 3)?;
        load.wait_for_rotations(500).await?;
        let cutoff_position =
            via_other_node.revoke_where(Cut::of_subject(subject.as_str()), CALL_TIMEOUT).await?;
        let term = world.cluster.status((frozen_follower + 1) % 3).await?.term;

        world.cluster.process(frozen_follower).thaw()?;
        let reads = families
            .iter()
            .map(|family| tenant.validate(&family.token, Check::new(), CALL_TIMEOUT));
        for read in join_all(reads).await {
            match read? {
                Validation::Refused(Refusal::Revoked(by)) => {
                    ensure!(by.position == cutoff_position)
                }
                response => {
                    bail!("round {round}: validating a revoked token returned {response:?}")
                }
            }
        }

        // The resumed follower must not force an election.
        load.wait_for_rotations(500).await?;
        let new_term = world.cluster.status(frozen_follower).await?.term;
        ensure!(new_term == term, "the follower raised the term from {term} to {new_term}");
    }

    load.stop().await?;
    world.cluster.stop_all(CALL_TIMEOUT).await
}
