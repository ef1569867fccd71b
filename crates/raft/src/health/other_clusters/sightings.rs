//! Remembers which clusters a node has found at which addresses since it started.

use std::collections::{BTreeMap, BTreeSet};

use jeton_core::ids::ClusterId;

/// The results of a node's searches for other clusters.
#[derive(Default)]
pub(in crate::health) struct Sightings {
    /// The addresses at which a member of this node's cluster has ever responded.
    own_addresses: BTreeSet<String>,
    /// For each other cluster, the number of consecutive searches that have found it.
    streaks: BTreeMap<ClusterId, u32>,
}

impl Sightings {
    /// Records one search, given the cluster that has responded at each address.
    pub(super) fn record(&mut self, own_cluster: ClusterId, found: BTreeMap<String, ClusterId>) {
        let mut streaks = BTreeMap::new();
        for (address, cluster) in found {
            if cluster == own_cluster {
                self.own_addresses.insert(address);
            } else {
                streaks.insert(cluster, self.streak(cluster).saturating_add(1));
            }
        }
        self.streaks = streaks;
    }

    pub(super) fn was_own_address(&self, address: &str) -> bool {
        self.own_addresses.contains(address)
    }

    /// Returns how many searches in a row, up to the last one, have found `cluster`.
    pub(super) fn streak(&self, cluster: ClusterId) -> u32 {
        self.streaks.get(&cluster).copied().unwrap_or(0)
    }

    /// Returns the other clusters that the last search has found.
    pub(super) fn clusters(&self) -> Vec<ClusterId> {
        self.streaks.keys().copied().collect()
    }
}
