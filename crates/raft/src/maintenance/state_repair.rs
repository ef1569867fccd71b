//! Repairs the state's files while the node runs, and provides snapshot (base) files for the
//! repairs of other members. [`super::lost_state`] handles a state that can't be opened at startup.
//!
//! A repair uses the node's other files if it can, then its memory, and last another member's base
//! file. It changes no row, no log entry and no vote, so a leader can do it, too. A crash during a
//! download leaves a `.tmp` file, which the next start removes. `jeton_storage::state` lists what
//! the later steps leave.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use jeton_core::text::error_chain;
use jeton_storage::background;
use jeton_storage::disk::{Disk, remove_if_exists};
use jeton_storage::state::{BaseReader, UnrepairedDamage};

use crate::config::NodeConfig;
use crate::host::worker;
use crate::replica::Replica;
use crate::store::stores::state_dir;
use crate::types::NodeId;
use crate::types::node_health::NodeHealth;

const CHUNK_BYTES: u64 = 256 << 10;
/// How long a node waits until it has applied the entries that a downloaded base file covers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads all files of the state, repairs them, and returns the damage that remains. Only one call
/// may run at a time. Fails if no thread can be started.
pub(super) async fn verify_and_repair(replica: &Replica) -> io::Result<Option<UnrepairedDamage>> {
    let Some(damage) = repair_from_files(replica).await? else { return Ok(None) };
    // A redo file holds changes since the base file. Memory has them too, so a new base file can be
    // built locally. A damaged base file needs another member's copy.
    let (cause, result) = match &damage {
        UnrepairedDamage::Redo(cause) => (cause, replica.machine().rebuild_base(None).await),
        UnrepairedDamage::Base(cause) => (cause, repair_from_any_member(replica).await),
    };
    if let Err(error) = result {
        tracing::debug!(error = error_chain(&error), "the state's files can't be repaired");
        return Ok(Some(damage));
    }

    tracing::warn!(damage = error_chain(cause), "the state's files were replaced: check the disk");
    // Register the new base file with openraft. This fails only if the node is stopping.
    let _ = replica.raft().trigger().snapshot().await;
    repair_from_files(replica).await
}

async fn repair_from_files(replica: &Replica) -> io::Result<Option<UnrepairedDamage>> {
    let state = replica.state().clone();
    let verify = move || {
        background::lower_priority();
        state.verify_and_repair().err()
    };
    worker::run("jeton-verify", verify).await
}

async fn repair_from_any_member(replica: &Replica) -> io::Result<()> {
    let path = download_path(replica.config());
    let members = replica.leadership().members;
    for (peer, member) in members.iter() {
        if *peer == replica.id() {
            continue;
        }
        let result = repair_from_member(replica, *peer, &member.peer_addr, &path).await;
        remove_download(replica.disk(), &path).await?;
        let Err(error) = result else { return Ok(()) };
        tracing::warn!(peer, error = error_chain(&error), "the repair from a member has failed");
    }
    Err(io::Error::other("no member has provided a usable base file"))
}

async fn repair_from_member(
    replica: &Replica,
    peer: NodeId,
    address: &str,
    path: &Path,
) -> io::Result<()> {
    // The downloaded file must be at least as new as this node's own base file, because memory
    // holds only the rows that have changed since then.
    let index_min = replica.state().base().map_or(0, |base| base.marker.index);
    let next_base_bytes = replica.state().base().map_or(0, |base| base.bytes);
    let reserved_bytes = next_base_bytes + replica.config().segment_bytes;
    replica.peers().fetch_base(peer, address, index_min, path, reserved_bytes).await?;

    let disk = Arc::clone(replica.disk());
    let file = path.to_owned();
    let read_index = move || BaseReader::open(disk.as_ref(), &file).map(|base| base.marker().index);
    let index = worker::run("base-open", read_index).await?.map_err(io::Error::other)?;
    let waiter = replica.raft().wait(Some(CATCH_UP_TIMEOUT));
    let catch_up = waiter.applied_index_at_least(Some(index), "the node reaches the base file");
    catch_up.await.map_err(io::Error::other)?;

    replica.machine().rebuild_base(Some(path.to_owned())).await
}

/// Returns the path at which a node stores another member's base file during a repair.
pub(super) fn download_path(config: &NodeConfig) -> PathBuf {
    state_dir(config).join("download.tmp")
}

pub(super) async fn remove_download(disk: &Arc<dyn Disk>, path: &Path) -> io::Result<()> {
    let disk = Arc::clone(disk);
    let path = path.to_owned();
    worker::run("base-remove", move || remove_if_exists(disk.as_ref(), &path)).await?
}

/// Returns the chunks of this node's base file, for the repair of member `to`. Builds a base file
/// first if the current one is older than the log index `index_min`.
pub(crate) async fn stream_base(
    replica: &Replica,
    to: NodeId,
    index_min: u64,
) -> io::Result<BoxStream<'static, io::Result<Bytes>>> {
    check_may_send(replica, to)?;

    let recent_base = || replica.state().base().filter(|base| base.marker.index >= index_min);
    if recent_base().is_none() && replica.applied_index() >= index_min {
        replica.machine().build_base().await?;
        replica.raft().trigger().snapshot().await.map_err(io::Error::other)?;
    }
    let Some(base) = recent_base() else {
        return Err(io::Error::other(format!("it has not applied entry {index_min} yet")));
    };

    let disk = Arc::clone(replica.disk());
    let file_bytes = base.bytes;
    let file = worker::run("base-open", move || disk.open(&base.path)).await??;

    // During a long build, this node may have been fenced, or the member removed.
    check_may_send(replica, to)?;
    tracing::warn!(peer = to, "sending the whole state to a member that requests it for a repair");

    let offsets = (0..file_bytes).step_by(CHUNK_BYTES as usize);
    let chunks = stream::iter(offsets).then(move |offset| {
        let file = Arc::clone(&file);
        let read = move || -> io::Result<Bytes> {
            let mut chunk = vec![0; CHUNK_BYTES.min(file_bytes - offset) as usize];
            file.read_exact_at(&mut chunk, offset)?;
            Ok(chunk.into())
        };
        async move { worker::run("base-read", read).await.flatten() }
    });
    Ok(chunks.boxed())
}

/// Fails unless `to` is a member and this node serves.
fn check_may_send(replica: &Replica, to: NodeId) -> io::Result<()> {
    if !replica.leadership().has_member(to) {
        return Err(io::Error::other(format!("node {to} is not a member")));
    }
    // The state of a node that doesn't serve may differ from the cluster's.
    if let Some(reason) = replica.not_serving_reason() {
        return Err(io::Error::other(reason.to_string()));
    }
    // `Stopping` replaces the previous health value, so it may hide that the node was fenced.
    if matches!(replica.health(), NodeHealth::Stopping) {
        return Err(io::Error::other("it is shutting down"));
    }
    Ok(())
}
