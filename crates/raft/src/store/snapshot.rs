//! Snapshots for openraft. A snapshot is a *base file*: a copy of the whole state, which the
//! storage layer builds, verifies and installs, and which peers send to each other as it is.
//! openraft only sees its metadata.
//!
//! openraft never starts a build (policy `Never`). The node builds a base file first, and then
//! reports it to openraft. So a build that aborts because too many rows changed meanwhile is not an
//! error, and openraft never receives an `Err`, which it would treat as fatal.
//!
//! A build makes the base file durable, then reports it to openraft, and then purges the log. A
//! crash between these steps is harmless: the base file is just newer than the log's start.
//!
//! An install verifies and reads the received file, then passes it to `install_full_snapshot`, and
//! then purges the log. After a crash, the next start recovers as follows:
//!
//! - If the install had not begun, the received file is removed.
//! - If the install was in progress, the storage layer finishes or undoes it.
//! - If only the purge was missing, openraft purges the log up to the snapshot.
//!
//! openraft does nothing else while it installs a snapshot. If that took minutes, the node could
//! not vote meanwhile. So the state reads the whole file before openraft learns of it.

use std::io;
use std::path::PathBuf;

use jeton_storage::state::ReceivedBase;
use openraft::storage::RaftSnapshotBuilder;
use parking_lot::Mutex;

use super::Snapshot;
use super::state_machine::{MarkerMetadata, StateMachine};
use crate::types::{SnapshotMeta, TypeConfig};

/// A base file to send to a peer, or a received and verified base file to install.
pub struct SnapshotFile {
    /// The file's path.
    pub path: PathBuf,
    /// The file's length in bytes.
    pub bytes: u64,
    /// The preloaded content of a received file, which makes the install fast.
    pub(crate) received_base: Mutex<Option<Box<ReceivedBase>>>,
}

impl SnapshotFile {
    /// Creates a handle for the base file at `path`, whose content has not been read yet.
    pub fn new(path: PathBuf, bytes: u64) -> Self {
        Self { path, bytes, received_base: Mutex::new(None) }
    }
}

/// Returns the current base file as an openraft snapshot, or `None` if there is no base file.
pub(crate) fn current_snapshot(
    state: &jeton_storage::state::State,
) -> io::Result<Option<Snapshot>> {
    let Some(base) = state.base() else { return Ok(None) };
    let decoded_marker = MarkerMetadata::decode(&base.marker.opaque).map_err(io::Error::other)?;
    let meta = SnapshotMeta {
        last_log_id: decoded_marker.applied(),
        last_membership: decoded_marker.membership().map_err(io::Error::other)?,
    };
    Ok(Some(Snapshot { meta, snapshot: SnapshotFile::new(base.path, base.bytes) }))
}

/// Provides the existing base file to openraft as its snapshot. Builds a new base file only if
/// `force` is set.
pub struct SnapshotBuilder {
    pub(crate) machine: StateMachine,
    /// Whether a new base file must be built. openraft requires that if it finds a purged log but
    /// no snapshot.
    pub(crate) force: bool,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        if self.machine.state().marker().is_none() {
            // Nothing was ever applied, so the snapshot is empty. This can't hide data loss,
            // because a node with a purged log and an empty state refuses to start.
            let empty = SnapshotFile::new(PathBuf::new(), 0);
            return Ok(Snapshot { meta: SnapshotMeta::default(), snapshot: empty });
        }

        if self.force {
            self.machine.build_base().await?;
        }
        current_snapshot(self.machine.state())?.ok_or_else(|| {
            io::Error::other("no base file could be made: too much changed meanwhile")
        })
    }
}
