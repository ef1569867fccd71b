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
//! A younger cluster that was neither restored nor recovered is a *duplicate*, unless it alone has
//! logins. It refuses all calls, and each of its nodes remembers that ([`crate::store::yielded`]).
//!
//! A cluster never yields to a cluster without a majority, nor merely because the other cluster
//! lists it in `--join`. A cluster with tenants doesn't yield to an empty one. Clusters that can't
//! reach each other can't detect the conflict.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join, join_all};
use jeton_core::ids::ClusterId;
use jeton_core::read;
use tokio::time::{Instant, sleep};

use super::HealthMonitor;
use crate::peer::JoinClient;
use crate::peer::handler::ClusterView;
use crate::peer::join_handler::ProbeAnswer;
use crate::types::cluster_age::ClusterAge;
use crate::types::trouble::{Trouble, TroubleKind};

/// How often the addresses are probed.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// How often the reports of other members are checked.
const LISTEN_EVERY: Duration = Duration::from_millis(200);
/// An older cluster is forgotten after this many missed probes, since a single probe may be lost.
const MISSED_MAX: u32 = 3;
/// Logins stay refused for this long after the last report: a member that restarts, and a new
/// leader, report nothing at first.
const REFUSAL_LASTS: Duration = Duration::from_secs(5);
/// Timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl HealthMonitor {
    /// Searches for other clusters as long as the node runs.
    pub(crate) async fn run_cluster_search(&self) {
        let calls = self.introductions.new_client();
        join(self.search(&calls), self.listen(&calls)).await;
    }

    async fn search(&self, calls: &JoinClient) {
        let older = |all: &[Trouble]| all.iter().any(|it| it.kind == TroubleKind::OlderCluster);
        let mut missed = 0;
        loop {
            let met = self.probe_join_addresses(calls).await;
            missed = if older(&met) { 0 } else { missed + 1 };
            {
                let mut known = self.other_clusters.lock();
                if missed == 0 || missed >= MISSED_MAX || !older(&known) {
                    *known = met;
                }
            }
            self.refuse_for(&self.older_clusters(), calls).await;
            sleep(CHECK_EVERY).await;
        }
    }

    /// Acts on what another member has found, without waiting for this node's next search.
    async fn listen(&self, calls: &JoinClient) {
        let mut heard = Vec::new();
        let mut heard_at = Instant::now();
        loop {
            sleep(LISTEN_EVERY).await;
            let found = self.older_clusters();
            if !found.is_empty() {
                heard_at = Instant::now();
            } else if heard_at.elapsed() > REFUSAL_LASTS && self.writes.accept_logins() {
                tracing::warn!(
                    "the other cluster no longer answers, so this one accepts logins and confirms \
                     logouts again: make sure that the other one never starts again"
                );
            }
            if found != heard {
                self.refuse_for(&found, calls).await;
                heard = found;
            }
        }
    }

    /// Returns the older clusters that this node or other members have reported.
    fn older_clusters(&self) -> Vec<Trouble> {
        let all = self.troubles(&self.replica.leadership()).into_iter().map(|(_, it)| it);
        all.filter(|it| it.kind == TroubleKind::OlderCluster).collect()
    }

    async fn refuse_for(&self, found: &[Trouble], calls: &JoinClient) {
        if let Some(first) = found.first() {
            self.writes.refuse_logins(first.what.as_str().into());
            if self.replica.yielded().to().is_none() {
                self.yield_with_members(calls).await;
            }
        }
        self.replica.yielded().store().await;
    }

    /// Yields if another member has yielded, so that the decision survives the loss of that member.
    async fn yield_with_members(&self, calls: &JoinClient) {
        let members = self.replica.peers().addresses().all();
        let visits = join_all(members.iter().map(|it| calls.probe(it, PROBE_TIMEOUT))).await;
        let older = visits
            .into_iter()
            .flatten()
            .filter(|visit| visit.identity.is_some_and(|it| it.cluster == self.replica.cluster()))
            .filter_map(|visit| visit.known.yielded_to)
            .find(|older| !self.replica.config().other_clusters.contains(older));
        if let Some(older) = older {
            self.replica.yielded().begin(older);
        }
    }

    /// Returns whether this node has served since it started. Until then, its state may be
    /// incomplete.
    fn has_served(&self) -> bool {
        self.reads.last_proof().0.is_some()
    }

    fn has_no_logins(&self) -> bool {
        self.has_served()
            && matches!(self.replica.with_view(|rows, _| read::has_logins(rows)), Ok(Ok(false)))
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
            self.meet(address, &visit)
        });
        join_all(visits).await.into_iter().flatten().collect()
    }

    fn yields_to(&self, cluster: ClusterId, other: &ClusterView) -> bool {
        // An older release doesn't report its age.
        let Some(begins_at) = other.begins_at else { return false };
        let base = self.replica.progress().base.load(Ordering::Acquire);
        let own = ClusterAge::of(self.replica.cluster(), base);
        let has_served = self.has_served();
        let tenants = self.replica.with_view(|rows, _| read::tenants(rows, None, 1));
        let is_empty = has_served && matches!(tenants, Ok(Ok(found)) if found.is_empty());
        own.is_younger_than(ClusterAge::of(cluster, begins_at))
            && (other.serves || (is_empty && other.leader.is_some()))
    }

    /// Handles a probe response, and yields if this cluster is a duplicate of the probed cluster.
    /// Returns the problem to report, if any.
    fn meet(&self, address: &str, visit: &ProbeAnswer) -> Option<Trouble> {
        let cluster = visit.identity.filter(|_| visit.formed)?.cluster;
        if cluster == self.replica.cluster()
            || self.replica.config().other_clusters.contains(&cluster)
        {
            return None;
        }
        let is_younger = self.yields_to(cluster, &visit.known);
        let is_double = is_younger
            && self.replica.progress().base.load(Ordering::Acquire) == 0
            && (visit.known.has_logins || self.has_no_logins());
        if is_double {
            self.replica.yielded().begin(cluster);
        }
        if is_double || !is_younger {
            let what = format!("{address}, listed in join, belongs to another cluster, {cluster}");
            let advice = "stop the unwanted cluster, or correct join";
            return Some(Trouble::new(TroubleKind::OtherCluster, what, advice));
        }
        let what = format!(
            "logins are refused: {address}, which join names, belongs to an older cluster, \
             {cluster}"
        );
        let advice = format!(
            "stop the cluster that lacks your newest logins and logouts, which is the older one if \
             this one replaces it; to keep both, set other_clusters to {cluster}"
        );
        Some(Trouble::new(TroubleKind::OlderCluster, what, &advice))
    }
}
