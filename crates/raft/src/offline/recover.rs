//! Makes a new cluster from one surviving directory, after a majority of the old cluster is lost
//! for ever.
//!
//! The surviving directory may be the last copy of the data, so it is never modified. Its log and
//! state are copied, and the whole log is applied to the copy. This includes entries that the node
//! did not know to be committed, because the leader may have acknowledged them. The resulting rows
//! are then restored like a backup ([`super`]), into a new directory:
//!
//! | step | a crash after it leaves |
//! |---|---|
//! | copy log and state, locked against other processes | a part of a copy, in `scratch` |
//! | apply the log, and write the rows into one file | the copy and that file, in `scratch` |
//! | restore the file | as a restore: nothing, or a directory in which no node starts |
//! | the caller removes `scratch` | the directory of a single node that starts |
//!
//! If the surviving directory is encrypted, the copies, the file of rows and the new directory are
//! encrypted, too.
//!
//! After a crash at any step, the surviving directory is unchanged: empty the new directory, and
//! start again.
//!
//! The other nodes can't join the new cluster: it has another cluster id, which peers compare on
//! each call. Clients that watch revocations notice the new id as well, and fetch a snapshot.
//! Everything that only the other nodes had acknowledged is missing, including revocations.
//! [`RecoveryReport::clock`] is the time after which writes may be missing.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::ids::{ClusterId, Position, UnixMs};
use jeton_core::tables::TablesError;
use jeton_core::{backup, inspect};
use jeton_storage::state::{StateMarker, write_backup};

use super::file::BackupInput;
use super::header::build_header;
use super::inspect::Inspection;
use super::{OfflineError, RestoreOptions, RestoreReport, RestoreTarget, restore_to_target};
use crate::peer::handler::NodeIdentity;
use crate::time::clock::{Clock, SystemClock};
use crate::types::NodeId;

/// The result of a recovery.
#[derive(Debug)]
pub struct RecoveryReport {
    /// The result of restoring the surviving node's rows into the new directory.
    pub restored: RestoreReport,
    /// The lost cluster.
    pub cluster: ClusterId,
    /// The node whose directory was used.
    pub node: NodeId,
    /// The index of the surviving node's last entry.
    pub last_index: u64,
    /// The surviving node's last log position.
    pub position: Position,
    /// The cluster time of the last entry. Writes acknowledged later may be missing.
    pub clock: UnixMs,
    /// Descriptions of the damage that could be repaired from other files of the surviving
    /// directory.
    pub repaired: Vec<String>,
    /// A warning, if a key was given but the directory contains unencrypted files.
    pub plaintext_warning: Option<String>,
    /// Why no node would start in the surviving directory. It may be an old copy, for example.
    pub start_obstacles: Vec<String>,
}

/// Creates the data directory of a new cluster's first node from a stopped node's directory.
/// `scratch` must be empty, with space for three times the node's rows. All logins stay active
/// unless `revoke_all` is set, which revokes the logins of all tenants. `restore.keep` is
/// ignored.
///
/// # Errors
/// [`OfflineError`]. The directory `from` is unchanged in every case.
pub fn recover(
    from: &Path,
    scratch: &Path,
    restore: &RestoreOptions,
    revoke_all: bool,
) -> Result<RecoveryReport, OfflineError> {
    let mut survivor = Inspection::open(from, scratch, &restore.encryption_keys)?;
    let plaintext_warning = survivor.plaintext_warning.take();
    // The directory may be the last copy, so these don't prevent the recovery.
    let start_obstacles = survivor.take_start_obstacles();
    let detected_problems = survivor.problems().to_vec();
    if !survivor.is_complete() {
        return Err(OfflineError::NotWhole {
            dir: from.to_owned(),
            reason: detected_problems.join("; "),
        });
    }

    // The `STAMP` file contains an incarnation (the directory's id) only if the node has taken part
    // in consensus.
    let stamp = survivor.stamp().filter(|stamp| stamp.incarnation.is_some());
    let never_formed = || OfflineError::NeverFormed(from.to_owned());
    let stamp = stamp.ok_or_else(never_formed)?;

    // Apply the whole log to the copy, and collect all rows in a base file.
    survivor.replay_all()?;
    let disk = Arc::clone(survivor.disk());
    let state = survivor.into_state().ok_or_else(never_formed)?;
    state.checkpoint(&|_| Ok(())).map_err(OfflineError::State)?;
    state.build_base().map_err(OfflineError::State)?;
    let base = state.base().ok_or_else(never_formed)?;

    // Convert the base file into a temporary backup.
    let clock = SystemClock;
    let identity = NodeIdentity { cluster: stamp.cluster, node: stamp.node };
    let encode_header = |marker: &StateMarker, rows: u64| {
        build_header(marker, &base.path, identity, clock.wall(), rows).map(|header| header.encode())
    };
    let path = scratch.join("survived");
    let (file, bytes) =
        write_backup(disk.as_ref(), &base.path, &path, &strip_for_recovery, &encode_header)
            .map_err(OfflineError::File)?;
    let source = BackupInput { path, file, bytes, encrypted: false, key: None };

    // Restore the temporary backup. A restore revokes the logins of all tenants except those in
    // `keep`.
    let all_tenants = || super::read_and_verify(&source).map(|verified| verified.survey.tenants);
    let restore = RestoreOptions {
        keep: if revoke_all { BTreeSet::new() } else { all_tenants()? },
        ..restore.clone()
    };
    let restore_report = restore_to_target(&RestoreTarget::default(), &source, &restore, &clock)?;

    let meta = &restore_report.backup.header.meta;
    Ok(RecoveryReport {
        cluster: stamp.cluster,
        node: stamp.node,
        last_index: base.marker.index,
        position: meta.position,
        clock: meta.clock,
        repaired: detected_problems,
        plaintext_warning,
        start_obstacles,
        restored: restore_report,
    })
}

/// Strips a row as a backup does, except that a token family keeps its encrypted successor token. A
/// client that did not receive its new token before the cluster was lost may still retry the
/// refresh. Keeping the successor is safe, because only that client can decrypt it.
fn strip_for_recovery(key: &[u8], value: &Bytes) -> Result<Option<Bytes>, TablesError> {
    match inspect::kind_name(key) {
        "family" => Ok(Some(value.clone())),
        _ => backup::strip(key, value),
    }
}
