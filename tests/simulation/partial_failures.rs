//! Simulates slow and partial failures that last up to minutes, and checks the invariants of
//! [`jeton_harness::availability`]. After the repair, the check must say OK again.

mod injector;
mod scenario;

use std::time::Duration;

use anyhow::{Context as _, Result};
use jeton_harness::availability::{AvailabilityProbe, Observation, PLACEMENT_TIME};
use jeton_harness::invariant::Invariant;
use jeton_harness::violate;
use rand::seq::IndexedRandom as _;
use tokio::time::{sleep, timeout};

pub use scenario::{FaultKind, Scenario, Target};

use crate::callers::{CALL_TIMEOUT, Callers, TENANT, members};
use crate::control::FaultRequest;
use crate::invariants;
use crate::plan::Feature;
use crate::world::{chance, choose, now, pick};
use injector::PartialFaultInjector;

/// The time in which the members of a new cluster measure and report their links.
const WARM_UP_TIME: Duration = Duration::from_secs(4);
/// The time after which a cluster without faults must be healthy.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the scenario. The cluster must still have its initial voters.
pub async fn run(callers: &Callers, scenario: &Scenario) -> Result<()> {
    let limits = scenario.time_limits(&callers.cluster);
    let probe = AvailabilityProbe::new(callers.all_clients(), TENANT, limits, 0)?;
    sleep(if scenario.is_harmless() { PLACEMENT_TIME } else { WARM_UP_TIME }).await;
    wait_until_healthy(callers).await?;

    let mut faults = PartialFaultInjector::new(callers, scenario);
    let failure = async {
        observe(callers, scenario, &mut faults, &probe).await?;
        operate(callers, scenario, &faults).await
    };
    callers.control.features.during(Feature::PartialFailures, failure).await?;

    faults.repair().await?;
    wait_until_healthy(callers).await?;
    let node = pick(&callers.voters());
    let evidence = "the check says OK after the repair";
    restart(callers, &probe, node).await.context(Invariant::HonestCheck.violation(evidence))?;
    wait_until_healthy(callers).await?;

    let tenants = callers.voters().into_iter().map(|node| callers.tenant_on(node));
    let tenants = tenants.collect::<Result<Vec<_>>>()?;
    callers.control.add_operations(probe.verify_revocations(&tenants).await?);
    Ok(())
}

/// Injects the faults, and checks the cluster's availability for as long as they last.
async fn observe(
    callers: &Callers,
    scenario: &Scenario,
    faults: &mut PartialFaultInjector<'_>,
    probe: &AvailabilityProbe,
) -> Result<()> {
    faults.inject(scenario.first_fault).await?;
    if let Some(fault) = scenario.second_fault {
        let observation = probe.observe(&faults.topology, scenario.duration);
        if let Ok(Err(violation)) = timeout(scenario.second_fault_delay, observation).await {
            return Err(violation);
        }
        faults.inject(fault).await?;
    }

    let ends_at = now() + scenario.duration;
    loop {
        let observation = probe.observe(&faults.topology, ends_at - now()).await?;
        println!("{:>7} {observation}", now().as_millis());
        if scenario.is_harmless() {
            observation.expect_no_alarm()?;
        }
        restart_dispensable_node(callers, probe, &observation).await?;
        if now() >= ends_at {
            return Ok(());
        }
    }
}

/// Changes the members and causes an outage while the faults go on, if the scenario has them.
async fn operate(
    callers: &Callers,
    scenario: &Scenario,
    faults: &PartialFaultInjector<'_>,
) -> Result<()> {
    if !faults.topology.has_working_majority() {
        return Ok(());
    }

    if scenario.changes_members {
        members::replace(callers, &faults.suspect_nodes()).await?;
    }
    if scenario.has_outage {
        faults.stop_failed_nodes().await;
        let mut nodes = callers.voters();
        nodes.retain(|node| !faults.topology.broken_nodes.contains(&(node - 1)));
        invariants::outages::verify(callers, &nodes, chance(50)).await?;
    }
    Ok(())
}

/// Restarts one of the nodes that the cluster must be able to lose, if there is any.
async fn restart_dispensable_node(
    callers: &Callers,
    probe: &AvailabilityProbe,
    observation: &Observation,
) -> Result<()> {
    let candidates = observation.nodes_to_stop();
    let Some(&index) = choose(|rng| candidates.choose(rng)) else { return Ok(()) };
    restart(callers, probe, index + 1).await.context(observation.describe_failed_stop(index))
}

/// Stops and starts a node. A write must succeed after each step.
async fn restart(callers: &Callers, probe: &AvailabilityProbe, node: usize) -> Result<()> {
    callers.control.request(FaultRequest::Stop(node)).await;
    probe.expect_write().await?;
    callers.control.request(FaultRequest::Start(node)).await;
    probe.expect_write().await
}

/// Waits until the check says OK at every node.
async fn wait_until_healthy(callers: &Callers) -> Result<()> {
    for node in callers.voters() {
        let admin = callers.client(node).admin();
        let is_healthy =
            async || admin.status(CALL_TIMEOUT).await.is_ok_and(|status| status.is_healthy());
        if !wait_until(RECOVERY_TIMEOUT, is_healthy).await {
            let problems = admin.status(CALL_TIMEOUT).await?.problems;
            violate!(Stability, "without any fault, node {node} reports {problems:?}");
        }
    }
    Ok(())
}

/// Polls `condition`, and returns whether it became true within `limit`.
async fn wait_until(limit: Duration, condition: impl AsyncFn() -> bool) -> bool {
    let deadline = now() + limit;
    while !condition().await {
        if now() > deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
