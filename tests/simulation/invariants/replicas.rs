//! At equal positions, all replicas have equal digests of their whole state.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use jeton_core::ids::Position;

use crate::callers::Callers;
use crate::world::now;

/// The timeout for a common digest. Nodes compute one each second, and some must catch up first.
const WITHIN: Duration = Duration::from_secs(60);

pub async fn holds(callers: &Callers) -> Result<()> {
    let nodes = callers.founders();
    let mut known: BTreeMap<Position, BTreeMap<usize, String>> = BTreeMap::new();
    let until = now() + WITHIN;
    let begun = callers.of_leader().await?.1.position;
    loop {
        for node in &nodes {
            let status = callers.clients[node - 1].admin().status(Duration::from_secs(1)).await;
            for (position, digest) in status.map(|it| it.digests).unwrap_or_default() {
                known.entry(position).or_default().insert(*node, digest);
            }
        }
        for (position, digests) in &known {
            let equal = digests.values().all(|digest| Some(digest) == digests.values().next());
            ensure!(equal, "the replicas differ at {position}: {digests:?}");
        }
        let all = known.iter().any(|(at, digests)| *at > begun && digests.len() == nodes.len());
        if all {
            return Ok(());
        }
        ensure!(now() < until, "the nodes have no position in common: {known:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
