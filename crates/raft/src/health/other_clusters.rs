//! Finds other clusters at the addresses in `--join`.
//!
//! If one backup is restored on each of three machines, that makes three clusters. Behind one load
//! balancer, each would know logins that the others don't, and keep logins active that another one
//! had revoked.
//!
//! Of two such clusters, the older one continues as if the other didn't exist. The younger one
//! accepts no logins and reports why, until its operator has decided. A cluster that was never
//! restored or recovered is the oldest. Of the others, the one made first is older. Its positions
//! begin at that time, so all its members know it. If both times are equal, the lower id decides.
//!
//! No cluster yields to one without a majority or without tenants, nor to one that only names this
//! cluster. Clusters that can't reach each other can't find out.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use jeton_core::ids::ClusterId;
use tokio::time::sleep;

use super::HealthMonitor;
use crate::peer::JoinClient;
use crate::peer::join_handler::ProbeAnswer;
use crate::types::trouble::{Trouble, TroubleKind};

/// How often the addresses are probed.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// An older cluster counts until it was missed this many times: one probe may be lost.
const MISSED_MAX: u32 = 3;
/// Timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl HealthMonitor {
    /// Looks for other clusters as long as the node runs.
    pub(crate) async fn run_cluster_search(&self) {
        let calls = self.introductions.new_client();
        let older = |all: &[Trouble]| all.iter().any(|it| it.kind == TroubleKind::OlderCluster);
        let mut missed = 0;
        loop {
            let met = self.probe_join_addresses(&calls).await;
            missed = if older(&met) { 0 } else { missed + 1 };
            {
                let mut known = self.other_clusters.lock();
                if missed >= MISSED_MAX || !older(&known) {
                    *known = met;
                }
            }
            // Another member may have found one.
            let all = self.troubles(&self.replica.leadership());
            let older = all.into_iter().find(|(_, it)| it.kind == TroubleKind::OlderCluster);
            self.writes.refuse_logins(older.map(|(_, it)| it.what.into()));
            sleep(CHECK_EVERY).await;
        }
    }

    async fn probe_join_addresses(&self, calls: &JoinClient) -> Vec<Trouble> {
        let named = self.introductions.join_addresses().await;
        let members = self.replica.peers().addresses().all();
        let visits = named.iter().map(async |address| {
            let mut visit = calls.probe(address, PROBE_TIMEOUT).await.ok()?;
            if members.contains(address) {
                // This address now belongs to another cluster. That is reported, but stops no
                // logins.
                visit.known.begins_at = None;
            }
            self.other_cluster_trouble(address, &visit)
        });
        join_all(visits).await.into_iter().flatten().collect()
    }

    fn other_cluster_trouble(&self, address: &str, visit: &ProbeAnswer) -> Option<Trouble> {
        let cluster = visit.identity.filter(|_| visit.formed)?.cluster;
        if cluster == self.replica.cluster()
            || self.replica.config().other_clusters.contains(&cluster)
        {
            return None;
        }
        let own = (self.replica.progress().base.load(Ordering::Acquire), self.replica.cluster());
        // An older release doesn't report its age.
        let is_older = visit.known.begins_at.is_some_and(|begins| is_older((begins, cluster), own));
        if !is_older || !visit.known.serves {
            let what = format!("{address}, listed in join, belongs to another cluster, {cluster}");
            let advice = "stop the unwanted cluster, or correct join";
            return Some(Trouble::new(TroubleKind::OtherCluster, what, advice));
        }
        let what = format!(
            "logins are refused: {address}, which join names, belongs to an older cluster, \
             {cluster}"
        );
        let advice = format!(
            "to keep the older cluster, stop this one, empty its data directories, and add its \
             nodes there (jeton cluster add --voter); to keep both, set other_clusters to {cluster}"
        );
        Some(Trouble::new(TroubleKind::OlderCluster, what, &advice))
    }
}

/// Whether one cluster is older than another, by where their positions begin and by their ids. None
/// is older than one that was never restored or recovered.
fn is_older(one: (u64, ClusterId), other: (u64, ClusterId)) -> bool {
    other.0 > 0 && one < other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_clusters_that_were_restored_exactly_one_is_older() {
        let (first, second) = (ClusterId([1; 16]), ClusterId([2; 16]));
        assert!(is_older((0, second), (7, first)), "it was never restored");
        assert!(is_older((6, second), (7, first)), "it was made first");
        assert!(is_older((7, first), (7, second)), "its id is lower");
        assert!(!is_older((7, second), (7, first)));
        assert!(!is_older((0, first), (0, second)), "two that were never restored");
    }
}
