//! Simulates slow and partial failures that last up to minutes, and checks the invariants of
//! [`jeton_harness::availability`]. After the repair, the check must say OK again, and the nodes
//! must have the same state.

mod injector;
mod scenario;

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use jeton_harness::availability::{AvailabilityProbe, Observation, PLACEMENT_TIME};
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use tokio::time::{sleep, timeout};

pub use scenario::{FaultKind, Scenario};

use crate::callers::{CALL_TIMEOUT, Callers, TENANT};
use crate::control::FaultRequest;
use crate::invariants;
use crate::node::Machine;
use crate::world::{choose, now};
use injector::PartialFaultInjector;

/// The time in which the members of a new cluster measure and report their links.
const WARM_UP_TIME: Duration = Duration::from_secs(4);
/// The time after which a cluster without faults must be healthy.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(callers: &Callers, machines: &[Rc<Machine>], scenario: &Scenario) -> Result<()> {
    let limits = scenario.time_limits();
    let probe = AvailabilityProbe::new(callers.clients.clone(), TENANT, limits, 0)?;
    sleep(if scenario.is_harmless() { PLACEMENT_TIME } else { WARM_UP_TIME }).await;
    wait_until_healthy(callers).await?;

    let mut faults = PartialFaultInjector::new(callers, machines, scenario);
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
        restart_dispensable_node(callers, &probe, &observation).await?;
        if now() >= ends_at {
            break;
        }
    }

    faults.repair().await?;
    wait_until_healthy(callers).await?;
    let node = choose(|rng| rng.random_range(1..=machines.len()));
    restart(callers, &probe, node).await.context("the check says OK after the repair")?;
    wait_until_healthy(callers).await?;

    callers.control.add_operations(probe.verify_revocations().await?);
    invariants::replicas::verify(callers).await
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
    for (node, client) in (1..).zip(&callers.clients) {
        let admin = client.admin();
        let is_healthy =
            async || admin.status(CALL_TIMEOUT).await.is_ok_and(|status| status.is_healthy());
        if !wait_until(RECOVERY_TIMEOUT, is_healthy).await {
            let problems = admin.status(CALL_TIMEOUT).await?.problems;
            bail!("without any fault, node {node} reports {problems:?}");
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
