//! Finds other clusters at the addresses in `--join`.
//!
//! Restoring one backup on each of three machines creates three separate clusters. Behind one load
//! balancer, each cluster would have logins that the others lack, and would accept logins that
//! another cluster has revoked.
//!
//! When two such clusters meet, the older one continues to serve. The younger one *yields*: it
//! reports itself as not ready, with the reason, and refuses new logins until an operator resolves
//! the conflict. [`ClusterAge`] defines which cluster is older.
//!
//! A younger cluster that was neither restored nor recovered counts as an accidental *duplicate*,
//! unless it has logins and the older cluster has none. A duplicate refuses all calls, and each of
//! its nodes stores that decision on disk ([`crate::store::older_cluster`]).
//!
//! A cluster never yields to a cluster without a majority, nor merely because the other cluster
//! lists it in `--join`. A cluster with tenants doesn't yield to an empty one. Clusters that can't
//! reach each other can't detect the conflict.
//!
//! Addresses are reused, so a cluster yields only if the [`Evidence`] shows that both clusters
//! belong to one deployment (`Relation::Double`). Any other cluster is only reported.

mod evidence;
pub(super) mod sightings;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join, join_all};
use jeton_core::health::ProblemKind;
use jeton_core::ids::{ClusterId, DurationMs, UnixMs};
use jeton_core::read;
use tokio::time::{Instant, sleep};

use super::HealthMonitor;
use crate::bootstrap::FIRST_MEMBERS_MAX;
use crate::peer::JoinClient;
use crate::peer::handler::ClusterView;
use crate::peer::join_handler::ProbeResponse;
use crate::types::alarm::Alarm;
use crate::types::cluster_age::ClusterAge;
use evidence::{AddressOwner, Evidence, Relation};

/// The interval at which the nodes listed in `--join` are asked which cluster they belong to.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which a node that refuses logins checks whether the reason has expired.
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// This node stops reporting an older cluster at the `--join` addresses once this many consecutive
/// searches have not detected that cluster. One search is not enough, because a request may be
/// lost.
const MISSED_PROBES_MAX: u32 = 3;
/// After a member last reported an older cluster at the `--join` addresses, this node keeps
/// refusing new logins for this long. The delay is needed because those reports pause while a
/// member restarts or the leader changes.
const LOGIN_REFUSAL_DURATION: Duration = Duration::from_secs(5);
/// Timeout for asking one node which cluster it belongs to.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a cluster counts as new after it was formed, restored or recovered.
const NEW_CLUSTER_AGE_MAX: DurationMs = DurationMs::from_secs(3600);
/// The number of tenants by whose creation times two clusters recognize copies of the same data.
const COMPARED_TENANTS_MAX: usize = 32;

impl HealthMonitor {
    /// Returns the creation times of tenants by which a copy recognizes this cluster as its
    /// original. A cluster that is itself a copy reports none. Otherwise, a staging cluster from
    /// production's backup could stop production, once that has been recovered too.
    pub(crate) fn original_tenant_times(&self) -> Vec<UnixMs> {
        if self.was_restored() { Vec::new() } else { self.tenants_created_at() }
    }

    /// Returns the creation times of the first tenants, or none if the state can't be read.
    fn tenants_created_at(&self) -> Vec<UnixMs> {
        let tenants =
            self.replica.with_view(|rows, _| read::tenants(rows, None, COMPARED_TENANTS_MAX));
        let Ok(Ok(tenants)) = tenants else { return Vec::new() };
        tenants.iter().map(|tenant| tenant.created_at).collect()
    }

    /// Returns the other clusters at the addresses of this node's `--join` and of its members.
    pub(crate) fn clusters_seen(&self) -> Vec<ClusterId> {
        self.sightings.lock().clusters()
    }

    /// Searches for other clusters as long as the node runs.
    pub(crate) async fn run_cluster_search(&self) {
        let client = self.introductions.new_client();
        join(self.search_for_other_clusters(&client), self.watch_member_reports(&client)).await;
    }

    async fn search_for_other_clusters(&self, client: &JoinClient) {
        let has_older_cluster =
            |alarms: &[Alarm]| alarms.iter().any(|alarm| alarm.kind == ProblemKind::OlderCluster);
        let mut consecutive_misses = 0;
        loop {
            let detected_alarms = self.probe_join_addresses(client).await;
            consecutive_misses =
                if has_older_cluster(&detected_alarms) { 0 } else { consecutive_misses + 1 };

            // Replace the reported problems with the result of this search. But if an older cluster
            // is being reported, keep that report until several consecutive searches have failed to
            // detect the cluster.
            {
                let mut reported_alarms = self.other_clusters.lock();
                if consecutive_misses == 0
                    || consecutive_misses >= MISSED_PROBES_MAX
                    || !has_older_cluster(&reported_alarms)
                {
                    *reported_alarms = detected_alarms;
                }
            }

            self.refuse_logins_if_any(&self.older_clusters(), client).await;
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Refuses new logins as soon as any member reports an older cluster, without waiting for this
    /// node's own search. Accepts logins again once the reports have stopped.
    async fn watch_member_reports(&self, client: &JoinClient) {
        let mut previous_reports = Vec::new();
        let mut last_reported_at = Instant::now();
        let mut new_reports = self.replica.peer_table().watch_reports();
        // An earlier run may have stored a reason to refuse logins.
        new_reports.mark_changed();
        loop {
            if self.writes.refuses_logins() {
                sleep(REPORT_POLL_INTERVAL).await;
            } else {
                let Ok(()) = new_reports.changed().await else { return };
                // This node's own search may have begun a refusal during the wait.
                last_reported_at = Instant::now();
            }

            let reports = self.older_clusters();
            if !reports.is_empty() {
                last_reported_at = Instant::now();
            } else if last_reported_at.elapsed() > LOGIN_REFUSAL_DURATION
                && self.writes.accept_logins()
            {
                tracing::warn!(
                    "the other cluster no longer answers, so this one accepts logins and confirms \
                     logouts again: make sure that the other one never starts again"
                );
            }

            if reports != previous_reports {
                self.refuse_logins_if_any(&reports, client).await;
                previous_reports = reports;
            }
        }
    }

    /// Returns the older clusters that this node or other members have reported.
    fn older_clusters(&self) -> Vec<Alarm> {
        let all_alarms =
            self.alarms(&self.replica.leadership()).into_iter().map(|(_, alarm)| alarm);
        all_alarms.filter(|alarm| alarm.kind == ProblemKind::OlderCluster).collect()
    }

    /// Refuses new logins if any older cluster has been detected, as listed in `older_clusters`. If
    /// this node or another member has concluded that this cluster is an accidental duplicate of an
    /// older one, also stores that conclusion on disk.
    async fn refuse_logins_if_any(&self, older_clusters: &[Alarm], client: &JoinClient) {
        if let Some(first) = older_clusters.first() {
            self.writes.refuse_logins(first.description.as_str().into());
            if self.replica.yield_state().older_cluster().is_none() {
                self.adopt_duplicate_decision(client).await;
            }
        }
        self.replica.yield_state().store().await;
    }

    /// Asks all members whether they have concluded that this cluster is an accidental duplicate of
    /// an older cluster. If any member has, this node adopts the conclusion, so that it is not lost
    /// if that member fails.
    async fn adopt_duplicate_decision(&self, client: &JoinClient) {
        let members = self.replica.peers().addresses().all();
        let responses =
            join_all(members.iter().map(|address| client.probe(address, PROBE_TIMEOUT))).await;

        let older = responses
            .into_iter()
            .flatten()
            .filter(|response| {
                response.identity.is_some_and(|identity| identity.cluster == self.replica.cluster())
            })
            .filter_map(|response| response.view.yielded_to)
            .find(|older| !self.replica.config().other_clusters.contains(older));
        if let Some(older) = older {
            self.replica.yield_state().yield_to(older);
        }
    }

    /// Returns whether this node has been able to serve a linearizable read since it started. Until
    /// then, its state may be incomplete.
    fn has_served(&self) -> bool {
        let (last_ready_at, _) = self.reads.readiness_times();
        last_ready_at.is_some()
    }

    fn has_no_logins(&self) -> bool {
        self.has_served()
            && matches!(self.replica.with_view(|rows, _| read::has_logins(rows)), Ok(Ok(false)))
    }

    fn has_no_tenants(&self) -> bool {
        let has_served = self.has_served();
        let tenants = self.replica.with_view(|rows, _| read::tenants(rows, None, 1));
        has_served && matches!(tenants, Ok(Ok(found)) if found.is_empty())
    }

    fn own_age(&self) -> ClusterAge {
        let position_base = self.replica.progress().position_base.load(Ordering::Acquire);
        ClusterAge::new(self.replica.cluster(), position_base)
    }

    /// Returns whether this cluster has no tenants, or was created recently and has all the members
    /// that it has ever had.
    fn is_new_cluster(&self) -> bool {
        let now = self.replica.wall_clock();
        let created_at = self.own_age().created_at();
        let is_recent = created_at.is_some_and(|time| now.since(time) < NEW_CLUSTER_AGE_MAX);
        is_recent && !self.has_lost_member() || self.has_no_tenants()
    }

    /// Returns whether a member has been removed. `--join` may still name its address, which a
    /// restarted node no longer recognizes.
    fn has_lost_member(&self) -> bool {
        let leadership = self.replica.leadership();
        let boot_history = self.replica.peers().boot_ids().lock();
        let has_met_former_member =
            boot_history.peers.keys().any(|node| !leadership.has_member(*node));

        // A node that was added after the removal has never met that member. But if it has the
        // settings of the first members, it can count them.
        let was_added = self.replica.id() > FIRST_MEMBERS_MAX && !self.was_restored();
        let first_members =
            leadership.members.iter().filter(|(node, _)| *node <= FIRST_MEMBERS_MAX);
        let lacks_first_member =
            was_added && first_members.count() < self.replica.config().bootstrap_expect;
        has_met_former_member || lacks_first_member
    }

    /// Returns a problem for each address in `--join` at which another cluster responds.
    async fn probe_join_addresses(&self, client: &JoinClient) -> Vec<Alarm> {
        let (join_list, members) =
            join(self.introductions.join_addresses(), self.introductions.member_addresses()).await;
        // Probe the members, too. If another cluster was recovered on a member's host, it must
        // appear in `clusters_seen`, from which it learns that this cluster points to it.
        let addresses: Vec<&String> = join_list.union(&members).collect();
        let responses =
            join_all(addresses.iter().map(|address| client.probe(address, PROBE_TIMEOUT))).await;

        let mut found_clusters = BTreeMap::new();
        let mut alarms = Vec::new();
        for (address, response) in addresses.into_iter().zip(responses) {
            let Ok(response) = response else { continue };
            let Some(identity) = response.identity else { continue };
            let cluster = identity.cluster;
            found_clusters.insert(address.clone(), cluster);
            let is_expected = cluster == self.replica.cluster()
                || self.replica.config().other_clusters.contains(&cluster);
            if is_expected || !response.formed || !join_list.contains(address) {
                continue;
            }

            let owner = if members.contains(address) {
                AddressOwner::Member
            } else if self.was_members_address(address) {
                AddressOwner::FormerMember
            } else {
                AddressOwner::Unknown
            };
            let relation = self.relation_to(cluster, owner, &response);
            let alarm = self.evaluate_probe(address, cluster, relation, &response.view);
            if relation == Relation::Double && alarm.kind == ProblemKind::OlderCluster {
                self.replica.yield_state().remember_double(cluster).await;
            }
            alarms.push(alarm);
        }
        self.sightings.lock().record(self.replica.cluster(), found_clusters);
        alarms
    }

    /// Returns whether a member has used `address`. A node that has just moved knows its own former
    /// address only from the log.
    fn was_members_address(&self, address: &str) -> bool {
        self.sightings.lock().was_own_address(address)
            || self.replica.peers().addresses().was_logged(address)
    }

    /// Returns whether this cluster was restored or recovered from data that `other` also holds.
    fn is_copy_of(&self, other: &ClusterView) -> bool {
        let own_times = self.tenants_created_at();
        self.was_restored() && own_times.iter().any(|time| other.tenants_created_at.contains(time))
    }

    /// Returns whether this cluster was restored or recovered. Either sets `position_base`, the
    /// offset of all log positions, above 0.
    fn was_restored(&self) -> bool {
        self.replica.progress().position_base.load(Ordering::Acquire) > 0
    }

    /// Decides whether `cluster`, which has sent `response`, belongs to this deployment.
    fn relation_to(
        &self,
        cluster: ClusterId,
        address: AddressOwner,
        response: &ProbeResponse,
    ) -> Relation {
        // Earlier releases don't report which clusters they see, so they never count as mutual.
        let is_mutual = response.view.clusters_seen.contains(&self.replica.cluster());
        let searches = self.sightings.lock().streak(cluster).saturating_add(1);
        let is_new_cluster = self.is_new_cluster();
        let is_copy = self.is_copy_of(&response.view);
        let relation =
            Evidence { address, is_mutual, is_copy, is_new_cluster, searches }.relation();

        // A cluster that yields must not resume merely because it is no longer new.
        let has_yielded = self.replica.yield_state().is_known_double(cluster)
            || !self.older_clusters().is_empty();
        if has_yielded && relation == Relation::Unrelated && address == AddressOwner::Unknown {
            return Relation::ProbableDouble;
        }
        relation
    }

    /// Returns whether this node's cluster must stop accepting logins in favour of the other
    /// cluster, whose id is `cluster`. The other cluster must be older, and one of these conditions
    /// must hold:
    ///
    /// - The other cluster is serving tenants.
    /// - The other cluster has a leader, and this node's cluster has no tenants.
    fn must_yield_to(&self, cluster: ClusterId, other: &ClusterView) -> bool {
        // A node of an older release doesn't report `begins_at`, so the ages of the two clusters
        // can't be compared.
        let Some(begins_at) = other.begins_at else { return false };
        self.own_age().is_younger_than(ClusterAge::new(cluster, begins_at))
            && (other.serves || (self.has_no_tenants() && other.leader.is_some()))
    }

    /// Returns the problem to report because the node at `address` belongs to another `cluster`. If
    /// this node's cluster turns out to have been formed by accident beside the other cluster, also
    /// makes this node refuse all calls.
    fn evaluate_probe(
        &self,
        address: &str,
        cluster: ClusterId,
        relation: Relation,
        other: &ClusterView,
    ) -> Alarm {
        let must_yield = relation != Relation::Unrelated && self.must_yield_to(cluster, other);
        // Only a cluster that was neither restored nor recovered can be an accidental duplicate.
        let is_duplicate = must_yield
            && relation == Relation::Double
            && !self.was_restored()
            && (other.has_logins || self.has_no_logins());
        if is_duplicate {
            self.replica.yield_state().yield_to(cluster);
        }

        if is_duplicate || !must_yield {
            let message =
                format!("{address}, listed in join, belongs to another cluster, {cluster}");
            return Alarm::new(ProblemKind::OtherCluster, message);
        }

        let message = format!(
            "logins are refused: {address}, which join names, belongs to an older cluster, \
             {cluster}"
        );
        let advice = format!(
            "stop the cluster that lacks your newest logins and logouts, which is the older one if \
             this one replaces it; to keep both, set other_clusters to {cluster}"
        );
        Alarm::new(ProblemKind::OlderCluster, message).with_advice(&advice)
    }
}
