//! Checks that the log and the state belong to this directory's node, and were not lost or swapped.
//!
//! A node that lost its log could vote twice in one term, or help to overwrite entries that it has
//! acknowledged. So before a node first takes part in consensus, it writes one random number, the
//! *incarnation*, to its log, its state and its `STAMP` file (the stamp), in this order:
//!
//! | step | a crash after it leaves | next start |
//! |---|---|---|
//! | the log gets a record with its owner, synced | a log with nothing else in it | begins again |
//! | `state/OWNER` is written | that log, and the `OWNER` file | begins again |
//! | the stamp is written again, with the number | the number in all three places | continues |
//! | the first vote or entry | a node in normal use | continues |
//!
//! To begin again, the node generates a new incarnation and writes it to all three places.
//!
//! The log gets the incarnation before the stamp does. So **a log without the stamp's incarnation
//! was lost or swapped**, even if it is empty: no crash can cause that combination. And the node
//! neither votes nor acknowledges entries before the stamp has the incarnation. Until then, no
//! other node relies on it, so it can safely begin again.
//!
//! The results of [`NodeDirs::check`], where *i* is the incarnation in the stamp:
//!
//! | stamp | log | state | result |
//! |---|---|---|---|
//! | no incarnation | never used | empty | may begin |
//! | no incarnation | used | | refused: the stamp is older than the log |
//! | no incarnation | | not empty | refused: the stamp is older than the state |
//! | *i* | no owner, or no files | | refused: the log was lost |
//! | *i* | has *i* | has *i* | continues |
//! | *i* | has *i* | empty | continues if the log reaches back far enough (the caller checks) |
//! | *i* | has another owner | | refused: the log was swapped |
//! | *i* | has *i* | has another owner, or data but no owner | refused: the state was swapped |
//!
//! This check can't detect a log that is an older copy of the same log: never restore a log alone.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::data_dir::{DataDir, DataDirError, Incarnation, Stamp};
use crate::disk::{self, Disk};
use crate::log::{LogError, RaftLog};

const OWNER: &str = "OWNER";
const MAGIC: [u8; 8] = *b"JETONOWN";

/// Why a log or a state can't belong to this node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OwnershipError {
    /// The node has taken part in consensus, but its log is missing or empty.
    #[error(
        "the log in {} is lost, and with it the votes and acknowledged entries of node {node} of \
         cluster {cluster}. If the log was moved or unmounted, undo that, but never use an older \
         copy. Otherwise replace the node: remove it from the cluster (jeton cluster remove \
         {node}), and only if that succeeds, move the contents of {} aside, start it again and \
         add it as a new node (jeton cluster add --voter)",
        log.display(), dir.display()
    )]
    LogLost {
        /// The log's directory.
        log: PathBuf,
        /// The data directory.
        dir: PathBuf,
        /// The node that the directory belongs to.
        node: u64,
        /// The cluster that the data directory belongs to.
        cluster: jeton_core::ids::ClusterId,
    },
    /// The log or the state comes from another data directory: that of another node, or an earlier
    /// one of this node.
    #[error(
        "{} does not belong to node {node} of cluster {cluster}: it comes from another directory, \
         or STAMP does. If the node's own was moved, move it back, but never use an older copy. \
         Otherwise replace the node: look up this host's number in jeton status, remove that node \
         (jeton cluster remove), and only if that succeeds, move the contents of {} aside, start \
         it again and add it as a new node (jeton cluster add --voter)",
        part.display(), dir.display()
    )]
    Exchanged {
        /// The log's or the state's directory.
        part: PathBuf,
        /// The data directory.
        dir: PathBuf,
        /// The node that the directory belongs to.
        node: u64,
        /// The cluster that the data directory belongs to.
        cluster: jeton_core::ids::ClusterId,
    },
    /// The log or the state has data, but according to the `STAMP` file the node never took part in
    /// consensus. That file must be an old copy.
    #[error(
        "{} is in use, but the STAMP in {} is from before its node took part in consensus: put \
         back the stamp that was there, or replace the node, and keep its data until the cluster \
         has removed it (see docs/operate/members.md#replace-a-node)",
        part.display(), dir.display()
    )]
    OldStamp {
        /// The log's or the state's directory.
        part: PathBuf,
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory's `STAMP` file is missing or can't be written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The log can't be accessed, or its owner record can't be written.
    #[error("the log can't be marked with its owner")]
    Log(#[from] LogError),
    /// An operation on the disk failed.
    #[error("can't {operation} {}", path.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// The directories that make up a node's data.
#[derive(Debug, Clone, Copy)]
pub struct NodeDirs<'a> {
    /// The opened data directory.
    pub dir: &'a DataDir,
    /// The log's directory.
    pub log: &'a Path,
    /// The state's directory.
    pub state: &'a Path,
}

impl NodeDirs<'_> {
    /// Refuses a node that has taken part in consensus but has no log. Call this before opening the
    /// log, because that would create an empty one. Changes nothing.
    ///
    /// # Errors
    /// [`OwnershipError::LogLost`] and [`OwnershipError::Log`].
    pub fn check_log_exists(&self) -> Result<(), OwnershipError> {
        let Some(stamp) = self.dir.current_stamp().filter(|stamp| stamp.incarnation.is_some())
        else {
            return Ok(());
        };
        if RaftLog::exists(self.dir.disk().as_ref(), self.log)? {
            Ok(())
        } else {
            Err(self.log_lost_error(stamp))
        }
    }

    /// Refuses a log or state that belongs to another node; see the module's table.
    /// `state_has_data` means that the state has rows or a base file. Changes nothing.
    ///
    /// # Errors
    /// [`OwnershipError`] describes what was lost and what to do.
    pub fn check(&self, log: &RaftLog, state_has_data: bool) -> Result<(), OwnershipError> {
        let log_state = log.state();
        let stamp = self.dir.current_stamp();
        let Some(stamp @ Stamp { incarnation: Some(incarnation), .. }) = stamp else {
            // The node has never taken part in consensus, so its log and state must be unused.
            if log_state.in_use() {
                return Err(self.old_stamp_error(self.log));
            }
            if state_has_data {
                return Err(self.old_stamp_error(self.state));
            }
            return Ok(());
        };

        let expected_owner = encode(stamp, incarnation);
        match log_state.owner {
            Some(owner) if owner == expected_owner => {}
            None if !log_state.in_use() => return Err(self.log_lost_error(stamp)),
            _ => return Err(self.exchanged_error(stamp, self.log)),
        }

        match self.read_state_owner()? {
            Some(owner) if owner == expected_owner => Ok(()),
            None if !state_has_data => Ok(()),
            _ => Err(self.exchanged_error(stamp, self.state)),
        }
    }

    /// Durably writes the node's incarnation to the log, the state and the `STAMP` file, wherever
    /// it is missing. From then on the node may vote and accept entries. Repeating the call changes
    /// nothing.
    ///
    /// Call this after [`NodeDirs::check`], before consensus starts. `new_incarnation` must be
    /// random; it is used only if the directory has no incarnation yet.
    ///
    /// # Errors
    /// [`OwnershipError::DataDir`], [`OwnershipError::Log`] and [`OwnershipError::Io`].
    pub fn claim(&self, log: &RaftLog, new_incarnation: Incarnation) -> Result<(), OwnershipError> {
        let stamp = self.dir.current_stamp();
        let path = self.dir.path().to_owned();
        let stamp = stamp.ok_or(DataDirError::Unstamped { dir: path })?;
        let incarnation = stamp.incarnation.unwrap_or(new_incarnation);
        let expected_owner = encode(stamp, incarnation);

        // Write the incarnation to the `STAMP` file last. If a crash left it in the `STAMP` file
        // but not in the log, the next start would conclude that the log was lost.
        if log.state().owner.as_ref() != Some(&expected_owner) {
            log.save_owner(expected_owner.clone())?;
        }
        if self.read_state_owner()?.as_ref() != Some(&expected_owner) {
            let file = self.state.join(OWNER);
            let disk = self.dir.disk().as_ref();
            disk::replace(disk, &file, &expected_owner).map_err(io_error("write", &file))?;
        }
        Ok(self.dir.set_incarnation(incarnation)?)
    }

    /// Runs the checks that need neither an open log nor an open state. Changes nothing.
    ///
    /// # Errors
    /// [`OwnershipError`] if the log is lost, or if the state is not marked as this node's.
    pub fn check_unopened(&self) -> Result<(), OwnershipError> {
        self.check_log_exists()?;
        let Some(stamp) = self.dir.current_stamp() else { return Ok(()) };
        let Some(incarnation) = stamp.incarnation else { return Ok(()) };
        let has_files = self.dir.disk().list(self.state).is_ok_and(|names| !names.is_empty());
        if has_files && self.read_state_owner()? != Some(encode(stamp, incarnation)) {
            return Err(self.exchanged_error(stamp, self.state));
        }
        Ok(())
    }

    /// Reads the state's `OWNER` file, if it exists. The content is not validated.
    fn read_state_owner(&self) -> Result<Option<Bytes>, OwnershipError> {
        let disk: &dyn Disk = self.dir.disk().as_ref();
        let file = self.state.join(OWNER);
        if !disk.exists(&file).map_err(io_error("look for", &file))? {
            return Ok(None);
        }
        let content = disk.open(&file).and_then(|file| file.read_all());
        content.map(|bytes| Some(bytes.into())).map_err(io_error("read", &file))
    }

    fn log_lost_error(&self, Stamp { cluster, node, .. }: Stamp) -> OwnershipError {
        let log = self.log.to_owned();
        let dir = self.dir.path().to_owned();
        OwnershipError::LogLost { log, dir, node, cluster }
    }

    fn exchanged_error(&self, Stamp { cluster, node, .. }: Stamp, part: &Path) -> OwnershipError {
        let part = part.to_owned();
        let dir = self.dir.path().to_owned();
        OwnershipError::Exchanged { part, dir, node, cluster }
    }

    fn old_stamp_error(&self, part: &Path) -> OwnershipError {
        OwnershipError::OldStamp { part: part.to_owned(), dir: self.dir.path().to_owned() }
    }
}

/// Encodes the bytes that identify the node that owns a log or state. These bytes are only compared
/// and never decoded, so a corrupted copy looks like a different owner.
fn encode(stamp: Stamp, incarnation: Incarnation) -> Bytes {
    [&MAGIC[..], &stamp.cluster.0, &stamp.node.to_le_bytes(), &incarnation.0].concat().into()
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OwnershipError {
    move |source| OwnershipError::Io { operation, path: path.to_owned(), source }
}
