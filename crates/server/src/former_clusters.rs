//! Notices when the cluster that a restore or a recovery has replaced serves again.
//!
//! Both clusters would accept the same connection strings, and a logout in one would end nothing
//! in the other. Nodes with `keys_dir` can't find each other at the peer port, which trusts only
//! members. So they ask the former members' client ports, whose CA they share. The question is an
//! ordinary health check with the header `Jeton-Cluster`, so the older cluster needs no change.
//!
//! The node's report of [`ProblemKind::OlderCluster`] makes this cluster yield. The former clusters
//! are part of the shared keys, so that every node that joins later watches them, too.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jeton_core::ids::ClusterId;
use jeton_raft::{Alarm, ProblemKind};
use jeton_storage::data_dir::DataDirError;
use jeton_storage::data_dir::former_cluster::FormerCluster;
use jeton_storage::disk::RealDisk;
use jeton_tls::waiting::run_detached;
use jeton_tls::{ClientTls, Dialer};
use jeton_wire::failure::reason;
use jeton_wire::{CLUSTER_HEADER, Failure};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::config::{Config, parse_cluster_id};
use crate::keys::{KeyStore, NodeKeys, SharedKeys};
use crate::start_error::StartError;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Includes a TLS handshake with another region.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a former cluster is reported after its last response. That outlasts its elections.
const REPORT_DURATION: Duration = Duration::from_secs(15);
/// After more recoveries in a row, the oldest cluster is forgotten.
const FORMER_CLUSTERS_MAX: usize = 4;

/// What responds at the address of a former member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    /// A node of the former cluster, which has a majority.
    Serves,
    /// A node that is starting, or a node of the former cluster that is not ready.
    NotReady,
    /// A node of another cluster.
    OtherCluster,
}

/// The watch of a running node over its former clusters.
pub(crate) struct FormerClusters {
    store: Arc<KeyStore>,
    /// The setting `other_clusters`.
    accepted: Vec<ClusterId>,
    /// The latest finding, and its time.
    finding: Mutex<Option<(Alarm, Instant)>>,
}

impl FormerClusters {
    /// Adds the cluster that the data directory names to the shared keys, unless the operator has
    /// accepted it. After a crash, the next start repeats that.
    pub(crate) async fn open(config: &Config, store: Arc<KeyStore>) -> Result<Self, StartError> {
        let accepted: Vec<_> =
            config.other_clusters.iter().filter_map(|id| parse_cluster_id(id)).collect();
        let data_dir = config.data_dir.clone();
        let read = move || FormerCluster::read(&RealDisk, &data_dir);
        let former = run_detached("the start", read).await.flatten().map_err(|source| {
            let path = config.data_dir.clone();
            jeton_raft::StartError::DataDir(
                DataDirError::Io { operation: "read", path, source }.into(),
            )
        })?;

        if let Some(former) = former.filter(|former| !accepted.contains(&former.id)) {
            store.update(move |keys| remember(keys, former)).await?;
        }
        Ok(Self { store, accepted, finding: Mutex::default() })
    }

    /// Returns the problem to report, if a former cluster serves.
    pub(crate) fn alarm(&self) -> Option<Alarm> {
        let (alarm, found_at) = self.finding.lock().clone()?;
        (found_at.elapsed() < REPORT_DURATION).then_some(alarm)
    }

    /// Probes all former members, again and again. Never returns.
    pub(crate) async fn run(&self) {
        loop {
            let shared = self.store.shared();
            let watched =
                shared.former_clusters.iter().filter(|former| !self.accepted.contains(&former.id));
            join_all(watched.map(|former| self.search(&shared, former))).await;
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn search(&self, shared: &SharedKeys, former: &FormerCluster) {
        let Some(dialer) = trusting_dialer(shared) else { return };
        let probes = former.members.iter().map(async |address| {
            if probe(dialer.clone(), address, former.id).await == Some(ProbeResult::Serves) {
                *self.finding.lock() = Some((alarm(address, former.id), Instant::now()));
            }
        });
        join_all(probes).await;
    }
}

fn remember(keys: &mut NodeKeys, former: FormerCluster) {
    let Some(shared) = &mut keys.shared else { return };
    if !shared.former_clusters.contains(&former) {
        shared.former_clusters.insert(0, former);
        shared.former_clusters.truncate(FORMER_CLUSTERS_MAX);
    }
}

fn alarm(address: &str, cluster: ClusterId) -> Alarm {
    let description = format!(
        "logins are refused: {address} serves the older cluster {cluster}, from whose data this \
         one was restored or recovered"
    );
    let advice = format!(
        "stop the cluster that lacks your newest logins and logouts, which is the older one if \
         this one replaces it; to keep both, set other_clusters to {cluster}"
    );
    Alarm::new(ProblemKind::OlderCluster, description).with_advice(&advice)
}

/// Returns a dialer that accepts only nodes with a certificate from the cluster's CAs.
pub(crate) fn trusting_dialer(shared: &SharedKeys) -> Option<Dialer> {
    let authorities = jeton_pki::certificates_to_der(&shared.authorities()).ok()?;
    Some(Dialer::servers(Arc::new(ClientTls::default().authorities_der(authorities))))
}

/// Asks the client port at `address` whether it serves `cluster`. Returns `None` if no node
/// responds.
pub(crate) async fn probe(
    dialer: Dialer,
    address: &str,
    cluster: ClusterId,
) -> Option<ProbeResult> {
    let call = async {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let channel = endpoint.connect_with_connector(dialer).await.ok()?;
        let mut request = tonic::Request::new(HealthCheckRequest::default());
        request.metadata_mut().insert(CLUSTER_HEADER, cluster.to_string().parse().ok()?);
        match HealthClient::new(channel).check(request).await {
            Ok(response) if response.get_ref().status() == ServingStatus::Serving => {
                Some(ProbeResult::Serves)
            }
            Ok(_) => Some(ProbeResult::NotReady),
            Err(status) => (Failure::from(status).reason == reason::OTHER_CLUSTER)
                .then_some(ProbeResult::OtherCluster),
        }
    };
    timeout(PROBE_TIMEOUT, call).await.ok()?
}
