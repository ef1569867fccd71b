//! At equal positions, all replicas have equal digests of their whole state.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use jeton_core::ids::Position;
use jeton_harness::uphold;

use crate::callers::Callers;
use crate::world::now;

/// The timeout for all nodes to report a state digest for the same position. Nodes compute a digest
/// every second, and some must catch up first.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn verify(callers: &Callers) -> Result<()> {
    let nodes = callers.voters();
    let mut digests_by_position: BTreeMap<Position, BTreeMap<usize, String>> = BTreeMap::new();
    let deadline = now() + CONVERGENCE_TIMEOUT;
    let start_position = callers.leader_status().await?.1.position;

    loop {
        for node in &nodes {
            let status = callers.client(*node).admin().status(Duration::from_secs(1)).await;
            for (position, digest) in status.map(|status| status.digests).unwrap_or_default() {
                digests_by_position.entry(position).or_default().insert(*node, digest);
            }
        }

        for (position, digests) in &digests_by_position {
            let are_digests_equal =
                digests.values().all(|digest| Some(digest) == digests.values().next());
            uphold!(Replicas, are_digests_equal, "the replicas differ at {position}: {digests:?}");
        }

        let has_converged = digests_by_position
            .iter()
            .any(|(position, digests)| *position > start_position && digests.len() == nodes.len());
        if has_converged {
            return Ok(());
        }
        ensure!(now() < deadline, "the nodes have no position in common: {digests_by_position:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
