//! Offline backup operations: verifies a backup, and restores it into an empty directory.
//!
//! A restore creates the data directory of node 1 of a new cluster. The directory contains the rows
//! of the backup, one change that marks them as restored ([`jeton_core::backup`]), and an empty log
//! that starts after that change. It looks like the directory of a node that has received a
//! snapshot from a peer and has purged its log:
//!
//! | step | a crash after it leaves |
//! |---|---|
//! | read and verify the whole backup | nothing |
//! | write the `RESTORE` file | a directory in which no node starts |
//! | write `STAMP` (new cluster id, node 1), `FORMER`, and the keys if encrypted | as above |
//! | write the rows, mark them as restored, build a base file | as above |
//! | create the log, and store its owner, the incarnation and a vote | as above |
//! | remove the `RESTORE` file | the complete directory of a single node |
//!
//! A node therefore never uses a partly restored directory, and no rollback is needed: empty the
//! directory and retry. Nodes of the old cluster have a different cluster id, which peers compare
//! on each call.

mod changes;
mod file;
pub(crate) mod header;
pub mod inspect;
mod merge;
mod pipe;
#[cfg(test)]
mod power_cut_tests;
mod received;
mod recover;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use jeton_core::backup::{
    self, BackupHeader, BackupSummary, RestorableRecord, RestoreError, RestorePlan,
};
use jeton_core::codec::DecodeError;
use jeton_core::ids::{ClusterId, DurationMs, LogIndex, Position, TenantId, UnixMs};
use jeton_core::level::{self, Level};
use jeton_storage::data_dir::files::{LOG, STATE};
use jeton_storage::data_dir::former_cluster::FormerCluster;
use jeton_storage::data_dir::{DataDir, DataDirError, ExpectedOwner, Incarnation};
use jeton_storage::disk::{Disk, RealDisk};
use jeton_storage::encrypted_backup::EncryptedFileError;
use jeton_storage::encryption::{self, EncryptionError};
use jeton_storage::log::{LogError, LogOptions, RaftLog};
use jeton_storage::ownership::{NodeDirs, OwnershipError};
use jeton_storage::state::{
    BackupReader, State, StateError, StateMarker, StateOptions, convert_backup_to_base,
};

use crate::host::random;
use crate::offline::inspect::InspectError;
use crate::store::state_machine::MarkerMetadata;
use crate::time::clock::{Clock, SystemClock};
use crate::types::encoding::{encode_log_id, encode_vote};
use crate::types::{Member, NodeId, RaftMembership, Vote, log_id};
use file::BackupInput;
pub use jeton_storage::encrypted_backup::{ChangeKey, KeyId, Passphrase};
pub use jeton_storage::encryption::OperatorKeys;

pub(crate) use changes::write_changes;
pub use changes::{ChangeSpan, WrittenChanges};
pub(crate) use file::BackupWriter;
pub use file::{BackupDownload, BackupSecret};
pub use merge::BackupMerge;
pub use pipe::BackupPipe;
pub use received::{NewerBackup, ReceivedBackup};
pub use recover::{RecoveryReport, recover};

/// The first node of a restored cluster.
const FIRST_NODE_ID: NodeId = 1;
/// The Raft term of the log ids and of the vote that a restore writes.
const RESTORE_TERM: u64 = 1;
/// The log index that a restore assigns to the base file which contains the backup's rows.
const BACKUP_ROWS_INDEX: u64 = 1;
/// The log index of the change that marks the rows as restored. The log begins after it.
const RESTORE_MARK_INDEX: u64 = 2;

/// Why a backup can't be read, written or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OfflineError {
    /// The output file exists already.
    #[error("{} exists: nothing is overwritten; name another file", .0.display())]
    Exists(PathBuf),
    /// The backup is encrypted, and no passphrase was given.
    #[error(
        "{} is encrypted: name the file that holds its passphrase with --passphrase-file or, if a \
         node has encrypted it, that node's key with --encryption-keys{}",
        path.display(),
        key.map(|key| format!("; it needs the key with the id {key}")).unwrap_or_default()
    )]
    Encrypted { path: PathBuf, key: Option<KeyId> },
    /// The backup was encrypted with a different key.
    #[error(
        "{} can't be opened: the passphrase is wrong. It needs the node's key with the id {key}: \
         add the keys that the nodes had at that time to --encryption-keys", path.display()
    )]
    WrongKey { path: PathBuf, key: KeyId },
    /// A passphrase was given for a plaintext file, which an attacker could have planted.
    #[error(
        "{} is not encrypted, but a passphrase was given: is it the right file? Omit \
         --passphrase-file to use it as it is", .0.display()
    )]
    NotEncrypted(PathBuf),
    /// The backup can't be opened with this passphrase.
    #[error("{} can't be opened", path.display())]
    Sealed { path: PathBuf, source: EncryptedFileError },
    /// The file can't be read, or is damaged.
    #[error(transparent)]
    File(StateError),
    /// The header is invalid.
    #[error("the backup's header can't be read")]
    Header(#[source] DecodeError),
    /// A row can't be read. Rows are counted from 1.
    #[error("row {row} of the backup ({kind}) can't be read: {reason}")]
    Row { row: u64, kind: &'static str, reason: String },
    /// The backup's checksums match, but its rows have a level that this release doesn't know.
    #[error(
        "the backup is undamaged, but has level {}, and this release knows levels up to {}: use \
         the release that made the backup, or a later one", .0.level, Level::KNOWN
    )]
    NewerLevel(Box<NewerBackup>),
    /// The number or the digest of the rows differs from the value that the backup records.
    #[error("the backup is damaged: its rows don't match the checksum in its header")]
    Digest,
    /// A merge can't reach the newest stored file.
    #[error(
        "{reason}. If you have no other copy of that file, and no newer key or recovery secret, \
         add --before {before}: all later writes are then lost, also logouts"
    )]
    Gap { reason: String, before: u64 },
    /// The time up to which the operator wants to keep logins is not the backup's time.
    #[error("--keep-logins-as-of is not the time of the backup")]
    WrongTime { made_at: UnixMs },
    /// The backup can't be restored.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The data directory from which a cluster is to be recovered can't be read.
    #[error(transparent)]
    Inspect(#[from] InspectError),
    /// The data directory from which a cluster is to be recovered has damage that can't be
    /// repaired.
    #[error(
        "{} is incomplete ({reason}): use the directory of another node, or restore a backup",
        dir.display()
    )]
    NotWhole { dir: PathBuf, reason: String },
    /// The directory contains nothing to recover.
    #[error("{} is empty: its node never took part in a cluster", .0.display())]
    NeverFormed(PathBuf),
    /// The directory can't be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The directory can't be decrypted or encrypted.
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    /// The markers that record which node owns the log and the state can't be written.
    #[error(transparent)]
    Ownership(#[from] OwnershipError),
    /// The new state can't be written.
    #[error("the new state can't be written")]
    State(#[source] StateError),
    /// The new log can't be written.
    #[error("the new log can't be written")]
    Log(#[from] LogError),
    /// A file operation failed.
    #[error("can't {action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

impl OfflineError {
    /// Returns whether the backup can't be decrypted because the given passphrase is wrong.
    #[must_use]
    pub fn is_wrong_passphrase(&self) -> bool {
        matches!(
            self,
            Self::WrongKey { .. } | Self::Sealed { source: EncryptedFileError::Passphrase, .. }
        )
    }

    /// Returns whether the file shows no damage, but needs a newer release.
    #[must_use]
    pub fn needs_newer_release(&self) -> bool {
        matches!(
            self,
            Self::NewerLevel(_)
                | Self::File(StateError::Newer { .. })
                | Self::Sealed { source: EncryptedFileError::Newer { .. }, .. }
        )
    }

    /// Returns whether the data directory's encryption key is missing or wrong.
    #[must_use]
    pub fn is_key_error(&self) -> bool {
        match self {
            Self::Encryption(error) => error.is_key_error(),
            Self::Inspect(error) => error.is_key_error(),
            _ => false,
        }
    }

    /// Returns whether writing a backup to a pipe failed because the reader closed the pipe.
    #[must_use]
    pub fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::BrokenPipe)
    }

    /// Returns whether the file or the request is at fault, so that a retry can't succeed.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Header(_)
            | Self::Row { .. }
            | Self::NewerLevel(_)
            | Self::Digest
            | Self::Gap { .. }
            | Self::WrongTime { .. }
            | Self::Restore(_)
            | Self::Exists(_)
            | Self::NotWhole { .. }
            | Self::NeverFormed(_)
            | Self::Encrypted { .. }
            | Self::WrongKey { .. }
            | Self::NotEncrypted(_) => true,
            Self::Inspect(error) => error.is_permanent(),
            Self::Encryption(error) => error.is_plaintext_file(),
            Self::Sealed { source, .. } => !matches!(source, EncryptedFileError::Io(_)),
            Self::File(StateError::Damaged { .. } | StateError::Newer { .. }) => true,
            _ => false,
        }
    }
}

/// A summary of a backup that was read completely and passed all integrity checks.
#[derive(Debug)]
pub struct VerifiedBackup {
    /// The backup's header.
    pub header: BackupHeader,
    /// The log index of the state that was backed up.
    pub index: u64,
    /// The row counts and the digest of the rows.
    pub survey: BackupSummary,
    /// Length of the file.
    pub bytes: u64,
    /// Whether the file is encrypted.
    pub encrypted: bool,
    /// The id of the encryption key, if a node has encrypted the backup with its own key.
    pub key: Option<KeyId>,
}

/// Calls `open` with each secret that may decrypt a backup, until one of them fits.
///
/// If `passphrase` is given, only that is tried. Otherwise the backup is opened as plaintext, and
/// then with each of the node's `keys`, because a node encrypts backups with its current key. If
/// `keys` requires encryption, a plaintext backup is rejected.
///
/// # Errors
/// Propagates the errors of `open`.
pub fn with_keys<T>(
    passphrase: Option<&Passphrase>,
    keys: &OperatorKeys,
    open: impl Fn(Option<&Passphrase>) -> Result<T, OfflineError>,
) -> Result<T, OfflineError> {
    if passphrase.is_some() {
        return open(passphrase);
    }

    // Encryption is required: try the current key, and then the earlier keys.
    if keys.required {
        let mut result = open(keys.current.as_deref());
        for key in &keys.earlier {
            if result.as_ref().is_err_and(OfflineError::is_wrong_passphrase) {
                result = open(Some(key));
            }
        }
        return result.map_err(|error| match error {
            OfflineError::NotEncrypted(file) => EncryptionError::Required { file }.into(),
            other => other,
        });
    }

    // Try the backup as plaintext, and then with each of the node's encryption keys.
    let mut result = open(None);
    for key in keys.all() {
        result = match result {
            Err(OfflineError::Encrypted { .. }) => open(Some(key)),
            Err(error) if error.is_wrong_passphrase() => open(Some(key)),
            other => return other,
        };
    }
    result
}

/// Reads a whole backup, and verifies its checksums, rows, row count and digest.
///
/// # Errors
/// Returns an [`OfflineError`] that describes and locates the problem.
pub fn verify(
    file: &Path,
    passphrase: Option<&Passphrase>,
) -> Result<VerifiedBackup, OfflineError> {
    read_and_verify(&BackupInput::open(&RealDisk, file, passphrase)?)
}

/// Reads all rows of a backup, and checks their number and their digest. It checks those even if a
/// newer release wrote the rows, before it fails with [`OfflineError::NewerLevel`].
fn read_and_verify(source: &BackupInput) -> Result<VerifiedBackup, OfflineError> {
    let mut reader = source.open_reader()?;
    let mut summary = BackupSummary::default();
    while let Some(page) = reader.next_rows().map_err(OfflineError::File)? {
        for (key, value) in &page {
            summary.add(key, value).map_err(|error| OfflineError::Row {
                row: summary.rows,
                kind: jeton_core::inspect::kind_name(key),
                reason: error.to_string(),
            })?;
        }
    }

    // The marker's `rows` is the digest of the rows, whereas the header's `rows` is their number.
    let header = BackupHeader::decode(&reader.marker().opaque);
    let has_wrong_count = header.as_ref().is_ok_and(|header| header.rows != summary.rows);
    if summary.digest != reader.marker().rows || has_wrong_count {
        return Err(OfflineError::Digest);
    }
    if summary.has_newer_level() {
        return Err(OfflineError::NewerLevel(Box::new(NewerBackup {
            level: summary.level,
            header: header.ok(),
            index: reader.marker().index,
            rows: summary.rows,
            digest: summary.digest,
            bytes: source.bytes,
            encrypted: source.encrypted,
            key: source.key,
        })));
    }

    Ok(VerifiedBackup {
        header: header.map_err(OfflineError::Header)?,
        index: reader.marker().index,
        survey: summary,
        bytes: source.bytes,
        encrypted: source.encrypted,
        key: source.key,
    })
}

/// Reads the records of one tenant that can be restored into a running cluster.
pub struct TenantRecords {
    /// The summary of the backup, which was verified when it was opened.
    pub backup: VerifiedBackup,
    tenant: TenantId,
    reader: BackupReader,
}

impl TenantRecords {
    /// Opens and verifies a backup, and prepares to read the records of `tenant`.
    ///
    /// # Errors
    /// Fails if the backup can't be read, is corrupt, or doesn't contain `tenant`.
    pub fn open(
        file: &Path,
        passphrase: Option<&Passphrase>,
        tenant: &TenantId,
    ) -> Result<Self, OfflineError> {
        let source = BackupInput::open(&RealDisk, file, passphrase)?;
        let backup = read_and_verify(&source)?;
        if !backup.survey.tenants.contains(tenant) {
            return Err(RestoreError::NoTenant(tenant.clone()).into());
        }
        Ok(Self { backup, tenant: tenant.clone(), reader: source.open_reader()? })
    }

    /// Returns the next page of records, which may be empty, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the file has changed since it was verified.
    pub fn next_records(&mut self) -> Result<Option<Vec<RestorableRecord>>, OfflineError> {
        let Some(page) = self.reader.next_rows().map_err(OfflineError::File)? else {
            return Ok(None);
        };

        let mut records = Vec::new();
        for (key, value) in &page {
            let record = self.backup.survey.restorable_record(&self.tenant, key, value);
            records.extend(record.map_err(RestoreError::from)?);
        }
        Ok(Some(records))
    }
}

/// How and where to restore a backup.
#[derive(Debug, Clone)]
pub struct RestoreOptions {
    /// The directory to create: missing or empty.
    pub data_dir: PathBuf,
    /// The address at which peers will reach the node, `host:port`.
    pub peer_addr: String,
    /// The address at which clients will reach the node, `host:port`.
    pub client_addr: String,
    /// Tenants whose logins stay valid. The restore revokes the logins of all other tenants.
    pub keep: BTreeSet<TenantId>,
    /// Keeps the logins of all tenants. It must be the backup's time, so that the operator has seen
    /// the backup's age.
    pub keep_logins_as_of: Option<UnixMs>,
    /// Whether to revoke all credentials in the backup.
    pub ends_credentials: bool,
    /// The longest lifetime of the one-time proofs, such as DPoP proofs, that `SeenOnce` checks.
    pub proof_lifetime: DurationMs,
    /// Keys that encrypt the directory. Without keys, it is not encrypted.
    pub encryption_keys: OperatorKeys,
}

impl RestoreOptions {
    /// Returns the tenants whose logins stay valid when `backup` is restored.
    #[must_use]
    pub fn kept_tenants<'a>(&'a self, backup: &'a VerifiedBackup) -> &'a BTreeSet<TenantId> {
        if self.keep_logins_as_of.is_some() { &backup.survey.tenants } else { &self.keep }
    }
}

/// The result of a restore.
#[derive(Debug)]
pub struct RestoreReport {
    /// The new cluster.
    pub cluster: ClusterId,
    /// The new cluster's only node.
    pub node: u64,
    /// The time of the restore.
    pub restored_at: UnixMs,
    /// The log position of the restore. Everything in the backup has a lower position.
    pub position: Position,
    /// The backup that was restored.
    pub backup: VerifiedBackup,
}

/// Makes the directory of the first node of a new cluster from a backup.
///
/// # Errors
/// [`OfflineError`]. Nothing is written before the whole backup has been checked. After a later
/// error, no node starts in the directory.
pub fn restore(
    file: &Path,
    passphrase: Option<&Passphrase>,
    restore: &RestoreOptions,
) -> Result<RestoreReport, OfflineError> {
    let source = BackupInput::open(&RealDisk, file, passphrase)?;
    restore_to_target(&RestoreTarget::default(), &source, restore, &SystemClock)
}

/// The disk and log options for the restored directory.
struct RestoreTarget {
    disk: Arc<dyn Disk>,
    log: LogOptions,
}

impl Default for RestoreTarget {
    fn default() -> Self {
        // Nothing else writes to the log meanwhile, so it needs no threads.
        let log = LogOptions { inline: true, ..LogOptions::default() };
        Self { disk: Arc::new(RealDisk), log }
    }
}

/// Restores a backup with the given disk and clock, which tests replace.
fn restore_to_target(
    target: &RestoreTarget,
    source: &BackupInput,
    restore: &RestoreOptions,
    clock: &dyn Clock,
) -> Result<RestoreReport, OfflineError> {
    let verified_backup = read_and_verify(source)?;
    if restore.keep_logins_as_of.is_some_and(|time| !verified_backup.header.is_made_at(time)) {
        return Err(OfflineError::WrongTime { made_at: verified_backup.header.made_at });
    }
    let now = clock.wall();
    let plan = RestorePlan {
        // `base` is added to each log index to compute positions. Deriving it from the current time
        // makes the restored cluster's positions higher than all that the old cluster issued.
        base: now.0.saturating_mul(1_000),
        index: LogIndex(RESTORE_MARK_INDEX),
        now,
        proofs_until: now.plus(restore.proof_lifetime),
        keep: restore.kept_tenants(&verified_backup).clone(),
        revokes_credentials: restore.ends_credentials,
        ends_outage: restore.keep_logins_as_of.is_some(),
    };
    backup::check_restorable(&verified_backup.header, &verified_backup.survey, &plan)?;

    // Between `begin_restore` and `end_restore`, no node can start in the directory.
    let dir = DataDir::open(Arc::clone(&target.disk), &restore.data_dir, ExpectedOwner::default())?;
    let dir = Arc::new(dir);
    dir.begin_restore()?;
    let cluster = ClusterId(random()?);
    dir.stamp(cluster, FIRST_NODE_ID)?;
    let BackupHeader { cluster: id, members, .. } = verified_backup.header.clone();
    FormerCluster { id, members }.write(&dir).map_err(io_error("write to", &restore.data_dir))?;
    let disk = encryption::open(&dir, &restore.encryption_keys, &random::random)?;
    let target = &RestoreTarget { disk, log: target.log.clone() };

    let log_dir = restore.data_dir.join(LOG);
    let state_dir = restore.data_dir.join(STATE);
    for subdir in [&log_dir, &state_dir] {
        target.disk.create_dir_all(subdir).map_err(io_error("create", subdir))?;
    }

    let position = write_state(target, source, &state_dir, restore, &verified_backup, &plan)?;
    write_log(target, &NodeDirs { dir: &dir, log: &log_dir, state: &state_dir })?;
    dir.end_restore()?;
    Ok(RestoreReport {
        cluster,
        node: FIRST_NODE_ID,
        restored_at: now,
        position,
        backup: verified_backup,
    })
}

/// Writes the restored state into `dir`. Returns the position of the restore.
fn write_state(
    target: &RestoreTarget,
    source: &BackupInput,
    dir: &Path,
    restore: &RestoreOptions,
    verified: &VerifiedBackup,
    plan: &RestorePlan,
) -> Result<Position, OfflineError> {
    let member =
        Member { peer_addr: restore.peer_addr.clone(), client_addr: restore.client_addr.clone() };
    let members = BTreeMap::from([(FIRST_NODE_ID, member)]);
    let membership = RaftMembership::new(vec![BTreeSet::from([FIRST_NODE_ID])], members)
        .unwrap_or_else(|_| unreachable!("the only voter is in the list of members"));

    let disk = Arc::clone(&target.disk);
    let options = StateOptions::default();
    let open_result = State::open(Arc::clone(&disk), dir, options);
    let (state, _) = open_result.map_err(OfflineError::State)?;
    let mut meta = verified.header.meta.clone();
    meta.rows = verified.survey.digest;

    let build_marker = |meta, level, index| {
        let (rows, form) = MarkerMetadata::for_restored_state(
            meta,
            level,
            log_id(RESTORE_TERM, FIRST_NODE_ID, index),
            &membership,
        );
        StateMarker { index, rows, opaque: form.encode() }
    };

    // Convert the backup's rows into a base file, and install that file in the same way as a
    // snapshot that a peer has sent.
    let incoming_path = state.incoming_path(BACKUP_ROWS_INDEX);
    let rows_marker = build_marker(meta, verified.survey.level, BACKUP_ROWS_INDEX);
    convert_backup_to_base(disk.as_ref(), source.open_reader()?, &incoming_path, &rows_marker)
        .map_err(OfflineError::State)?;
    state.install(&incoming_path).map_err(OfflineError::State)?;

    // Apply the change that records in the state that its rows come from a restored backup.
    let mut changes = state.begin().map_err(OfflineError::State)?;
    let meta = backup::restore(&mut changes, &verified.header, &verified.survey, plan)?;
    let position = meta.position;
    let level = level::in_force(&changes).map_err(RestoreError::from)?;
    changes.commit(build_marker(meta, level, RESTORE_MARK_INDEX));

    // A checkpoint normally waits for the log's fsync, but there is no log yet.
    state.checkpoint(&|_| Ok(())).map_err(OfflineError::State)?;
    state.build_base().map_err(OfflineError::State)?;
    Ok(position)
}

/// Creates an empty log that starts after the restore, with a committed vote for node 1.
fn write_log(target: &RestoreTarget, node_dirs: &NodeDirs<'_>) -> Result<(), OfflineError> {
    let (log, _) = RaftLog::open(Arc::clone(&target.disk), node_dirs.log, target.log.clone())?;
    node_dirs.claim(&log, Incarnation(random()?))?;

    let (vote_done, completions) = mpsc::channel();
    let purge_done = vote_done.clone();
    let last_purged_id = encode_log_id(&log_id(RESTORE_TERM, FIRST_NODE_ID, RESTORE_MARK_INDEX));
    log.purge(
        RESTORE_MARK_INDEX,
        last_purged_id,
        Box::new(move |saved| drop(purge_done.send(saved))),
    );
    let vote = encode_vote(&Vote::new_committed(RESTORE_TERM, FIRST_NODE_ID));
    log.save_vote(vote, Box::new(move |saved| drop(vote_done.send(saved))));

    // Wait until both the purge and the vote are durable.
    for _ in 0..2 {
        completions.recv().unwrap_or(Err(LogError::Closed))?;
    }

    log.shutdown();
    Ok(())
}

fn random<const N: usize>() -> Result<[u8; N], OfflineError> {
    random::random().map_err(io_error("draw", Path::new("a random number")))
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OfflineError {
    let path = path.to_owned();
    move |source| OfflineError::Io { action, path, source }
}
