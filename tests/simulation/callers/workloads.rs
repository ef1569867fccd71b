//! Runs concurrent calls on every kind of object, and checks their responses.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::{try_join_all, try_join4};
use jeton_harness::plays::{OBJECT_KINDS, SESSION_KIND, Setup, exercise_object};
use rand::Rng as _;
use tokio::time::sleep;

use super::{CALL_DELAY_MAX, Callers};
use crate::invariants;
use crate::world::{choose, now, pick};

/// The interval between two polls for the current leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Runs all workloads until they have made `operations_min` calls. Regardless of this number, each
/// workload tests at least one object, such as a family or a lock.
pub async fn run(callers: &Callers, operations_min: usize) -> Result<()> {
    let operations_goal = callers.control.operations.get() + operations_min;
    // With local checks, reads of sessions are not linearizable.
    let is_linearizable = |kind: &usize| *kind != SESSION_KIND || !callers.cluster.local_checks;
    let kinds = (0..OBJECT_KINDS).filter(is_linearizable);
    let workloads = try_join4(
        try_join_all(kinds.map(|kind| exercise_objects(callers, kind, operations_goal))),
        invariants::times::verify(callers),
        invariants::listings::verify(callers),
        invariants::keys::verify(callers, operations_goal),
    );

    tokio::select! {
        biased;
        result = workloads => result.map(drop),
        never = track_leader(callers) => match never {},
    }
}

/// Exercises one new object of this kind after the other.
async fn exercise_objects(callers: &Callers, kind: usize, operations_goal: usize) -> Result<()> {
    let control = &callers.control;
    loop {
        // Leave out removed nodes, because calls to them would time out.
        let voters = callers.voters();
        let mut tenants = vec![callers.tenant()?];
        for &node in &voters {
            tenants.push(callers.tenant_on(node)?);
        }
        control.nodes_in_use.borrow_mut().insert(kind, voters.into_iter().collect());

        // The object's number also seeds the choice of its calls.
        let object = choose(|rng| rng.random_range(0..1 << 48));
        let setup = Setup { tenants: &tenants, max_delay: CALL_DELAY_MAX };
        let calls = exercise_object(kind, setup, object).await;
        control.nodes_in_use.borrow_mut().remove(&kind);
        control.add_operations(calls.with_context(|| format!("at {} ms", now().as_millis()))?);

        if control.operations.get() >= operations_goal {
            return Ok(());
        }
    }
}

/// Tracks the current leader, so that faults can target it.
async fn track_leader(callers: &Callers) -> Infallible {
    loop {
        let admin = callers.client(pick(&callers.voters())).admin();
        if let Ok(status) = admin.status(LEADER_POLL_INTERVAL).await {
            let leader = status.members.iter().find(|member| member.leader);
            let leader = leader.and_then(|leader| callers.node_number(&leader.peer_address));
            callers.control.leader.set(leader.or(callers.control.leader.get()));
        }
        sleep(LEADER_POLL_INTERVAL).await;
    }
}
