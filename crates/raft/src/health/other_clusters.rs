//! Finds other clusters at the addresses in `--join`.
//!
//! If one backup is restored on each of three machines, that makes three clusters. Behind one load
//! balancer, each would know logins that the others don't, and keep logins active that another one
//! had revoked.
//!
//! Of two such clusters, the older one continues as if the other didn't exist. The younger one
//! is not ready, accepts no logins, and reports why, until its operator has decided. [`ClusterAge`]
//! decides which one is older.
//!
//! No cluster yields to one without a majority, nor to one that only names this cluster. A cluster
//! with tenants doesn't yield to an empty one. Clusters that can't reach each other can't find out.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use jeton_core::ids::ClusterId;
use jeton_core::read;
use tokio::time::sleep;

use super::HealthMonitor;
use crate::peer::JoinClient;
use crate::peer::handler::ClusterView;
use crate::peer::join_handler::ProbeAnswer;
use crate::types::cluster_age::ClusterAge;
use crate::types::trouble::{Trouble, TroubleKind};

/// How often the addresses are probed.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// An older cluster counts until it was missed this many times: one probe may be lost.
const MISSED_MAX: u32 = 3;
/// Timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How the trouble of a double begins. The other members learn from it what to refuse.
const ALL_REFUSED: &str = "all calls are refused";

impl HealthMonitor {
    /// Looks for other clusters as long as the node runs.
    pub(crate) async fn run_cluster_search(&self) {
        let calls = self.introductions.new_client();
        let older = |all: &[Trouble]| all.iter().any(|it| it.kind == TroubleKind::OlderCluster);
        let mut missed = 0;
        loop {
            let met = self.probe_join_addresses(&calls).await;
            missed = if older(&met) { 0 } else { missed + 1 };
            // An outage of the older cluster must not send its callers to an empty double.
            let stays = self.writes.why_it_is_a_double().is_some() && self.has_no_logins();
            {
                let mut known = self.other_clusters.lock();
                if missed == 0 || missed >= MISSED_MAX && !stays || !older(&known) {
                    *known = met;
                }
            }
            // Another member may have found one.
            let all = self.troubles(&self.replica.leadership());
            let older = all.into_iter().find(|(_, it)| it.kind == TroubleKind::OlderCluster);
            let is_double = older.as_ref().is_some_and(|(_, it)| it.what.starts_with(ALL_REFUSED));
            self.writes.refuse_logins(older.map(|(_, it)| it.what.into()), is_double);
            sleep(CHECK_EVERY).await;
        }
    }

    fn has_no_logins(&self) -> bool {
        matches!(self.replica.with_view(|rows, _| read::has_logins(rows)), Ok(Ok(false)))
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

    fn yields_to(&self, cluster: ClusterId, other: &ClusterView) -> bool {
        // An older release doesn't report its age.
        let Some(begins_at) = other.begins_at else { return false };
        let base = self.replica.progress().base.load(Ordering::Acquire);
        let own = ClusterAge::of(self.replica.cluster(), base);
        // A node that has never served may just lack its cluster's rows.
        let has_served = self.reads.last_proof().0.is_some();
        let tenants = self.replica.with_view(|rows, _| read::tenants(rows, None, 1));
        let is_empty = has_served && matches!(tenants, Ok(Ok(found)) if found.is_empty());
        own.is_younger_than(ClusterAge::of(cluster, begins_at))
            && (other.serves || (is_empty && other.leader.is_some()))
    }

    fn other_cluster_trouble(&self, address: &str, visit: &ProbeAnswer) -> Option<Trouble> {
        let cluster = visit.identity.filter(|_| visit.formed)?.cluster;
        if cluster == self.replica.cluster()
            || self.replica.config().other_clusters.contains(&cluster)
        {
            return None;
        }
        if !self.yields_to(cluster, &visit.known) {
            let what = format!("{address}, listed in join, belongs to another cluster, {cluster}");
            let advice = "stop the unwanted cluster, or correct join";
            return Some(Trouble::new(TroubleKind::OtherCluster, what, advice));
        }
        let is_double = self.replica.progress().base.load(Ordering::Acquire) == 0
            && (visit.known.has_logins || self.has_no_logins());
        let what = format!(
            "{}: {address}, which join names, belongs to an older cluster, {cluster}",
            if is_double { ALL_REFUSED } else { "logins are refused" }
        );
        let advice = format!(
            "stop the cluster that lacks your newest logins and logouts, which is the older one if \
             this one replaces it, and restart nodes that still report this; to keep both, set \
             other_clusters to {cluster}"
        );
        Some(Trouble::new(TroubleKind::OlderCluster, what, &advice))
    }
}
