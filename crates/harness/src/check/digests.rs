//! Checks that all nodes had identical state, by comparing the state digests that they computed at
//! the same log position.

use std::collections::BTreeMap;

use jeton_core::ids::Position;

use super::{CheckReport, Rule};
use crate::history::NodeView;

/// Compares the digests at all positions that several nodes reported. At least one position must
/// have been reported by all nodes.
pub(super) fn check(nodes: &[NodeView], report: &mut CheckReport) {
    if common_position(nodes).is_none() {
        report.add(
            Rule::Undecided,
            "the nodes reported no digest at a common position".into(),
            &[],
        );
    }

    // For each position, remember the first node that reported it, and that node's digest.
    let mut first_reports: BTreeMap<Position, (&str, &str)> = BTreeMap::new();
    for node in nodes {
        for (position, digest) in &node.digests {
            let (first_node, expected) =
                first_reports.entry(*position).or_insert((&node.node, digest));
            if *expected != digest {
                let node = &node.node;
                let detail =
                    format!("at {position}: {expected} on {first_node}, {digest} on {node}");
                report.add(Rule::DigestsDiffer, detail, &[]);
            }
        }
    }
}

/// Returns the newest log position at which every node reported a digest.
pub fn common_position(nodes: &[NodeView]) -> Option<Position> {
    let (first, others) = nodes.split_first()?;
    let is_common = |position: &&Position| {
        others.iter().all(|node_view| node_view.digests.contains_key(*position))
    };
    first.digests.keys().rev().find(is_common).copied()
}
