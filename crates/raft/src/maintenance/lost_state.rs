//! Repairs a node whose state files are missing or corrupt at startup: downloads another member's
//! snapshot (base) file before consensus starts.
//!
//! The node's votes and acknowledged entries are in its log, which must be intact. A base file
//! holds only committed entries, so any member's file will do if it covers the purged part of the
//! log. The node keeps its id.
//!
//! | after the step | a crash leaves | the next start |
//! |---|---|---|
//! | write `state/OWNER` if it is missing | the lost state | begins again |
//! | download the file, sync and verify it | a `.tmp` file | removes it, and begins again |
//! | [`LogStore::prepare_for_base`] | a log as after a leader's append | begins again |
//! | rename the file, sync the directory | an intact newest base | opens it |
//! | remove the superseded files | some of them | opens the newest base |
//!
//! If the base is ahead of the log, openraft then purges the log, as it does after a crash during
//! the install of a snapshot. If no member provides a file, the start fails, and the bases stay.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::text::error_chain;
use jeton_storage::data_dir::DataDir;
use jeton_storage::disk::Disk;
use jeton_storage::log::RaftLog;
use jeton_storage::state::{BaseReader, LostState, StateError};
use tokio::time::{Instant, sleep};

use super::state_repair::{download_path, remove_download};
use crate::config::NodeConfig;
use crate::host::worker;
use crate::peer::handler::NodeIdentity;
use crate::peer::{JoinClient, Peers, resolver};
use crate::replica::dependencies::NodeDependencies;
use crate::store::log_store::LogStore;
use crate::store::state_machine::MarkerMetadata;
use crate::store::stores::{self, Stores};
use crate::types::NodeId;
use crate::types::errors::StartError;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node repeats its attempts while other members seem to run.
const REPAIR_RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const REPAIR_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Probes that fail faster than this were refused. Slower ones may have met a busy member.
const PROBE_REFUSAL_TIME_MAX: Duration = Duration::from_millis(500);

/// Opens the log and the state. If the state is lost, asks the other members for a base file.
pub(crate) async fn open_or_repair(
    config: &NodeConfig,
    dependencies: &NodeDependencies,
    dir: &Arc<DataDir>,
) -> Result<Stores, StartError> {
    let log = stores::open_log(config, &dependencies.disk, dir).await?;
    let open = || {
        stores::open_state(
            config,
            &dependencies.disk,
            dir,
            log.clone(),
            dependencies.index_bytes_min,
        )
    };
    let damage = match open().await {
        Err(error) if is_state_lost(&error) => error,
        result => return result,
    };
    // Only a member can be repaired. The `STAMP` file holds the node's identity, and an incarnation
    // once the node has taken part in consensus.
    let Some(stamp) = dir.current_stamp() else { return Err(damage) };
    let Some(incarnation) = stamp.incarnation else { return Err(damage) };

    let state =
        stores::claim_lost_state(config, &dependencies.disk, dir, &log, incarnation).await?;
    let identity = NodeIdentity { cluster: stamp.cluster, node: stamp.node };
    let repair =
        StartupRepair { config, dependencies, identity, log: &log, state: Arc::new(state) };
    if let Err(error) = repair.run().await {
        if error.kind() == io::ErrorKind::Unsupported {
            return Err(StartError::State(error.into()));
        }
        tracing::warn!(error = error_chain(&error), "the lost state can't be repaired");
        return Err(damage);
    }
    tracing::warn!("the lost state was replaced by another member's: check the disk");
    open().await
}

fn is_state_lost(error: &StartError) -> bool {
    match error {
        StartError::StateLost { .. } => true,
        StartError::State(cause) => cause.downcast_ref().is_some_and(StateError::is_damage),
        _ => false,
    }
}

struct StartupRepair<'a> {
    config: &'a NodeConfig,
    dependencies: &'a NodeDependencies,
    identity: NodeIdentity,
    log: &'a RaftLog,
    state: Arc<LostState>,
}

impl StartupRepair<'_> {
    async fn run(&self) -> io::Result<()> {
        let deadline = Instant::now() + REPAIR_RETRY_TIMEOUT;
        loop {
            let started_at = Instant::now();
            let members = self.find_members().await?;
            let is_alone = members.is_empty() && started_at.elapsed() < PROBE_REFUSAL_TIME_MAX;
            if self.repair_from_any(members).await? {
                return Ok(());
            }
            if is_alone || Instant::now() >= deadline {
                return Err(io::Error::other(
                    "no member has provided a base file: check that one runs, and that --join \
                     names it",
                ));
            }
            sleep(REPAIR_RETRY_PAUSE).await;
        }
    }

    /// Asks each member once, and returns whether the state was replaced. Fails with the kind
    /// `Unsupported` if the releases of all members are too old.
    async fn repair_from_any(&self, members: BTreeMap<NodeId, String>) -> io::Result<bool> {
        let path = download_path(self.config);
        let mut are_all_too_old = !members.is_empty();
        for (peer, address) in members {
            tracing::info!(peer, "the state is lost: fetching a member's base file");
            let result = self.prepare_replacement(peer, &address, &path).await;
            if let Err(error) = result {
                are_all_too_old &= error.kind() == io::ErrorKind::Unsupported;
                let error = error_chain(&error);
                tracing::warn!(peer, error, "the repair from a member has failed");
                remove_download(&self.dependencies.disk, &path).await?;
                continue;
            }

            let state = Arc::clone(&self.state);
            let replace = move || state.replace_by(&path).map_err(io::Error::other);
            worker::run("jeton-repair", replace).await??;
            return Ok(true);
        }
        if are_all_too_old {
            let message = format!(
                "its files in {} are damaged or missing, and all other members run a release \
                 before 0.4.0, which can't send its state for a repair. Replace the node: remove \
                 it (jeton cluster remove {}), and only if that succeeds, move its data aside and \
                 add it as a new node",
                stores::state_dir(self.config).display(),
                self.identity.node
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        Ok(false)
    }

    /// Returns the peer addresses of the other members. Gets them from the nodes that are listed in
    /// `--join` or in the state's remaining files.
    async fn find_members(&self) -> io::Result<BTreeMap<NodeId, String>> {
        let mut addresses =
            resolver::resolve_all(&*self.dependencies.resolver, &self.config.join).await.addresses;
        let state = Arc::clone(&self.state);
        addresses.extend(worker::run("jeton-repair", move || stored_addresses(&state)).await?);
        addresses.remove(&self.config.peer_addr);

        let client = JoinClient::new(Arc::clone(&self.dependencies.connector));
        let probes = addresses.iter().map(|address| client.probe(address, PROBE_TIMEOUT));
        let responses = futures::future::join_all(probes).await;

        let mut members = BTreeMap::new();
        for (address, response) in addresses.iter().zip(responses) {
            let response = match response {
                Ok(response) => response,
                Err(error) => {
                    tracing::warn!(%address, %error, "a node can't be asked for the state");
                    continue;
                }
            };
            let Some(identity) = response.identity else {
                tracing::warn!(%address, "a node has no state: it belongs to no cluster");
                continue;
            };
            if identity.cluster != self.identity.cluster {
                tracing::warn!(%address, "a node has the state of another cluster");
                continue;
            }
            // A node knows its own address better than the others do.
            members.insert(identity.node, response.member.peer_addr);
            for (node, member) in response.view.members {
                members.entry(node).or_insert(member.peer_addr);
            }
        }
        members.remove(&self.identity.node);
        Ok(members)
    }

    /// Downloads a member's base file to `path`, verifies it, and prepares the log for it.
    async fn prepare_replacement(
        &self,
        peer: NodeId,
        address: &str,
        path: &Path,
    ) -> io::Result<()> {
        let purged_index = self.log.state().purged.map(|(index, _)| index);
        let index_min = purged_index.max(self.state.base_index()).unwrap_or(0);
        let disk = Arc::clone(&self.dependencies.disk);
        let peers =
            Peers::new(Arc::clone(&self.dependencies.connector), self.identity, Arc::clone(&disk));
        peers.fetch_base(peer, address, index_min, path, self.config.segment_bytes).await?;

        let path = path.to_owned();
        let metadata = worker::run("jeton-verify", move || verify(disk.as_ref(), &path)).await??;
        metadata.level().check_supported(self.dependencies.level).map_err(io::Error::other)?;
        let Some(base_id) = metadata.applied().filter(|id| id.index() >= index_min) else {
            return Err(io::Error::other(format!("its base file ends before entry {index_min}")));
        };
        LogStore::new(self.log.clone())?.prepare_for_base(base_id, self.identity.node).await
    }
}

/// Returns the members' peer addresses from the newest file header that can still be read.
fn stored_addresses(state: &LostState) -> Vec<String> {
    let metadata = MarkerMetadata::from_marker(state.last_readable_marker().as_ref());
    let Ok(stored) = metadata.and_then(|metadata| metadata.membership()) else { return Vec::new() };
    stored.membership().nodes().map(|(_, member)| member.peer_addr.clone()).collect()
}

/// Reads a whole base file, checks its digest, and returns its metadata.
fn verify(disk: &dyn Disk, path: &Path) -> io::Result<MarkerMetadata> {
    BaseReader::verify(disk, path).map_err(io::Error::other)?;
    let base = BaseReader::open(disk, path).map_err(io::Error::other)?;
    MarkerMetadata::decode(&base.marker().opaque).map_err(io::Error::other)
}
