//! Finds the newest stored backup, and merges it with the change files that follow it. It never
//! changes a stored file, and never ends before the last one unless the operator asks for that.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use futures::{StreamExt as _, stream};
use jeton_core::backup::BackupHeader;
use jeton_core::ids::{ClusterId, UnixMs};
use jeton_core::text::{error_chain, hex};
use jeton_raft::Node;
use jeton_storage::background;
use tokio::sync::watch;

use super::clusters::StoredCluster;
use super::{BackupStorage, create_private_dir};
use crate::backups::keys::BackupKeys;
use crate::backups::name::BackupName;
use crate::backups::offline::{
    BackupMerge, ChangeSpan, OfflineError, OperatorKeys, Passphrase, VerifiedBackup,
};
use crate::backups::passphrase::TypedPassphrase;
use crate::backups::{BackupError, to_backup_error};

const CONCURRENT_DOWNLOADS: usize = 16;
/// The disk space that a command leaves for the node, which doesn't run.
const NO_RESERVE: u64 = 0;

/// Selects the stored files to merge.
pub struct MergeRequest<'r> {
    /// A bucket, or the whole path of a folder.
    pub place: &'r str,
    /// The cluster's id, which is needed if several clusters have backups there.
    pub cluster: Option<&'r str>,
    /// Only files that end below this log index are used.
    pub before: Option<u64>,
    /// The passphrase of the files.
    pub passphrase: TypedPassphrase,
    /// Further keys that may open files.
    pub keys: OperatorKeys,
    /// Whether the restore will end all logins. If so, clusters with other keys are ignored, and a
    /// cluster without change files gets its newest backup that opens, as it is stored.
    pub ends_logins: bool,
    /// An empty directory for downloads, which the caller removes.
    pub scratch_dir: &'r Path,
    /// The backup to write.
    pub to: &'r Path,
}

/// The current step of a merge, and the number of its files.
#[derive(Debug, Clone, Copy, Default)]
pub struct MergeProgress {
    /// A description of the step.
    pub step: &'static str,
    /// The number of files that are done.
    pub done: u64,
    /// The number of all files.
    pub total: u64,
}

/// The result of a merge.
#[derive(Debug)]
pub struct MergedBackup {
    /// The backup. It may be a stored file, so the caller must not remove it.
    pub file: PathBuf,
    /// The backup's header.
    pub header: BackupHeader,
    /// The summary of the backup, unless it is a stored file.
    pub written: Option<VerifiedBackup>,
    /// The name of the full backup with which the merge has begun.
    pub full_backup: String,
    /// The number of change files after that backup.
    pub change_files: usize,
    /// A warning for each newer full backup that doesn't open.
    pub warnings: Vec<String>,
}

/// Why stored backups can't be merged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MergeError {
    /// The request names no valid place or cluster.
    #[error("{0}")]
    Request(String),
    /// There is no backup, or none that opens.
    #[error("{0}")]
    NoBackup(String),
    /// The bucket or the folder has failed.
    #[error("{0}")]
    Storage(String),
    /// A file is missing or damaged, or can't be written.
    #[error(transparent)]
    Offline(#[from] OfflineError),
}

impl From<BackupError> for MergeError {
    fn from(error: BackupError) -> Self {
        Self::Storage(error)
    }
}

/// A stored backup that has passed all checks.
struct OpenedBackup {
    name: BackupName,
    file: PathBuf,
    merge: BackupMerge,
}

/// Why a stored backup doesn't open.
#[derive(Debug, thiserror::Error)]
enum SkipReason {
    /// Another release can open it, so giving up its writes is never advised.
    #[error("{}", error_chain(.0))]
    NeedsNewerRelease(OfflineError),
    #[error("{0}")]
    Unusable(String),
}

/// The backup with which a merge begins.
struct StartingPoint {
    backup: OpenedBackup,
    /// The cluster's change files.
    changes: BTreeSet<ChangeSpan>,
    /// The backups that were tried and don't open, newest first, each with the reason.
    skipped: Vec<(BackupName, SkipReason)>,
}

/// Change files on the local disk, in order.
#[derive(Default)]
struct FetchedChanges {
    files: Vec<(ChangeSpan, PathBuf)>,
    bytes: u64,
}

impl BackupStorage {
    /// Makes one backup from the newest stored backup and all later change files.
    pub(crate) async fn merge_newest(
        &self,
        request: &MergeRequest<'_>,
        progress: &watch::Sender<MergeProgress>,
    ) -> Result<MergedBackup, MergeError> {
        self.run_on_path(&self.scratch_dir, create_private_dir).await?;
        let start = self.choose_cluster(request).await?;
        self.merge(start, request, progress).await
    }

    /// Checks that the change files after `older` lead to the same rows as `newer` does. Returns
    /// `false` if they can't be compared, because of a gap or another key.
    pub(in crate::backups) async fn compare_changes(
        &self,
        node: &Node,
        older: BackupName,
        newer: BackupName,
        keys: &BackupKeys,
    ) -> Result<bool, BackupError> {
        self.with_scratch(async {
            let reserve = node.needed_space();
            let Ok(first) = self.open_backup(reserve, older, keys).await? else { return Ok(false) };
            let Ok(second) = self.open_backup(reserve, newer, keys).await? else {
                return Ok(false);
            };
            let changes = self.list_changes(newer.cluster).await?;
            let Some(spans) = find_chain(&changes, first.merge.index(), second.merge.index())
            else {
                return Ok(false);
            };

            let fetched = self.fetch_changes(reserve, spans, &watch::Sender::default()).await?;
            let bytes = fetched.bytes + first.merge.backup().bytes + second.merge.backup().bytes;
            self.check_free_space(reserve, &self.scratch_dir, 2 * fetched.bytes).await?;
            let scratch_dir = self.scratch_dir.clone();
            let compare = move || {
                background::lower_priority();
                let digest = |mut merge: BackupMerge| {
                    merge.add_changes(&fetched.files, &scratch_dir, &|| ())?;
                    merge.digest()
                };
                Ok::<_, OfflineError>(digest(first.merge)? == digest(second.merge)?)
            };
            let is_equal = self.step_runner.run_file_io(&self.scratch_dir, bytes, compare).await?;
            if !is_equal.map_err(to_backup_error)? {
                return Err(format!("the change files after {older} don't lead to {newer}"));
            }
            Ok(true)
        })
        .await
    }

    async fn choose_cluster(
        &self,
        request: &MergeRequest<'_>,
    ) -> Result<StartingPoint, MergeError> {
        let wanted = request.cluster.map(parse_requested_cluster).transpose()?;
        let clusters = self.list_clusters(wanted).await?;
        if !request.ends_logins {
            check_one_cluster(&clusters)?;
        }

        let keys =
            BackupKeys { passphrase: request.passphrase.clone(), node_keys: request.keys.clone() };
        let mut candidates = Vec::new();
        let mut start = None;
        let mut failure = format!("{} has no backup: check it, and --cluster", request.place);
        for cluster in clusters {
            match self.choose_backup(&cluster, request, &keys).await {
                Err(MergeError::NoBackup(reason)) => {
                    failure = reason;
                    if !self.may_have_lost_backups(&cluster, &keys).await {
                        continue;
                    }
                }
                result => start = Some(result?),
            }
            candidates.push(cluster);
        }
        check_one_cluster(&candidates)?;
        start.ok_or(MergeError::NoBackup(failure))
    }

    /// Returns whether the operator may mean this cluster, although none of its backups opens.
    async fn may_have_lost_backups(&self, cluster: &StoredCluster, keys: &BackupKeys) -> bool {
        let Some(&newest) = cluster.changes.last() else { return false };
        cluster.backups.is_empty() || self.has_current_key(newest, keys).await.unwrap_or(true)
    }

    /// Chooses among the backups of one cluster.
    async fn choose_backup(
        &self,
        cluster: &StoredCluster,
        request: &MergeRequest<'_>,
        keys: &BackupKeys,
    ) -> Result<StartingPoint, MergeError> {
        let is_wanted = |index: u64| request.before.is_none_or(|before| index < before);
        let mut changes = cluster.changes.clone();
        changes.retain(|span| is_wanted(span.to));

        let mut newest: Option<OpenedBackup> = None;
        let mut skipped = Vec::new();
        for &name in cluster.backups.keys().rev() {
            let backup = match self.open_backup(NO_RESERVE, name, keys).await? {
                Ok(backup) if is_wanted(backup.merge.index()) => backup,
                Ok(_) => continue,
                Err(reason) => {
                    skipped.push((name, reason));
                    continue;
                }
            };
            let index = backup.merge.index();
            if newest.as_ref().is_none_or(|newest| newest.merge.index() < index) {
                newest = Some(backup);
            }
            // A leader whose clock was ahead has given an old backup a late name.
            let is_misdated = changes
                .last()
                .is_some_and(|last| index < last.from && name.started_at > last.complete_until);
            if !is_misdated {
                break;
            }
        }

        let backup = newest.ok_or_else(|| {
            MergeError::NoBackup(match skipped.first() {
                Some((_, reason)) => format!("no backup there opens: {reason}"),
                None if cluster.backups.is_empty() => {
                    format!("the cluster {} has only change files: add a full backup", cluster.id)
                }
                None => "no backup there ends below --before: give a higher number".to_owned(),
            })
        })?;
        Ok(StartingPoint { backup, changes, skipped })
    }

    /// Fetches and verifies a backup. The inner error says why it doesn't open. A failure of the
    /// storage is the outer error, because it must not select an older backup.
    async fn open_backup(
        &self,
        node_reserve_bytes: u64,
        name: BackupName,
        keys: &BackupKeys,
    ) -> Result<Result<OpenedBackup, SkipReason>, BackupError> {
        // The header shows a wrong passphrase, which saves the download.
        if self.place.local_dir().is_none() {
            let check_result = self.check_key(name, keys).await?;
            if !check_result.may_be_restorable() {
                return Ok(Err(SkipReason::Unusable(format!("{name} {check_result}"))));
            }
        }

        let (file, bytes) = self.fetch(node_reserve_bytes, name).await?;
        let source = file.clone();
        let keys = accepted_keys(keys);
        let open = move || BackupMerge::open(&source, keys);
        match self.step_runner.run_file_io(&file, bytes, open).await? {
            Ok(merge) if name.matches(merge.backup()) => Ok(Ok(OpenedBackup { name, file, merge })),
            Ok(_) => {
                Ok(Err(SkipReason::Unusable(format!("{name} has the content of another backup"))))
            }
            Err(error) if error.needs_newer_release() => {
                Ok(Err(SkipReason::NeedsNewerRelease(error)))
            }
            Err(error) if error.is_permanent() => {
                Ok(Err(SkipReason::Unusable(to_backup_error(error))))
            }
            Err(error) => Err(to_backup_error(error)),
        }
    }

    async fn merge(
        &self,
        start: StartingPoint,
        request: &MergeRequest<'_>,
        progress: &watch::Sender<MergeProgress>,
    ) -> Result<MergedBackup, MergeError> {
        let StartingPoint { backup, changes, skipped } = start;
        let OpenedBackup { name, file, mut merge } = backup;
        let spans: Vec<_> =
            changes.iter().filter(|span| span.to >= merge.index()).copied().collect();
        let warnings = skipped
            .iter()
            .map(|(name, reason)| format!("the newer backup {name} was skipped: {reason}"));
        let stored = MergedBackup {
            file,
            header: merge.backup().header.clone(),
            written: None,
            full_backup: name.to_string(),
            change_files: spans.len(),
            warnings: warnings.collect(),
        };
        if request.ends_logins && changes.is_empty() {
            return Ok(stored);
        }

        let fetched = self.fetch_changes(NO_RESERVE, spans, progress).await?;
        let bytes = fetched.bytes + merge.backup().bytes;
        let needed_backups = if request.before.is_none() { skipped } else { Vec::new() };
        let scratch_dir = self.scratch_dir.clone();
        let to = request.to.to_owned();
        let progress = progress.clone();
        let write = move || {
            begin_step(&progress, "merging the changes", fetched.files.len());
            let added = merge.add_changes(&fetched.files, &scratch_dir, &|| count_file(&progress));
            let complete_until = merge.complete_until().unwrap_or(name.started_at);
            // A skipped backup may bridge a gap, so its error is more useful than the gap's.
            if matches!(added, Ok(()) | Err(OfflineError::Gap { .. })) {
                check_covered(needed_backups, complete_until, merge.index())?;
            }
            added?;
            merge.finish(&to, complete_until)
        };
        let written = self.step_runner.run_file_io(request.to, bytes, write).await??;
        let header = written.header.clone();
        Ok(MergedBackup { file: request.to.to_owned(), header, written: Some(written), ..stored })
    }

    async fn fetch_changes(
        &self,
        node_reserve_bytes: u64,
        spans: Vec<ChangeSpan>,
        progress: &watch::Sender<MergeProgress>,
    ) -> Result<FetchedChanges, BackupError> {
        begin_step(progress, "fetching the changes", spans.len());
        let fetch =
            |span: ChangeSpan| async move { (span, self.fetch(node_reserve_bytes, span).await) };
        let mut downloads = stream::iter(spans).map(fetch).buffered(CONCURRENT_DOWNLOADS);

        let mut fetched = FetchedChanges::default();
        while let Some((span, result)) = downloads.next().await {
            let (file, bytes) = result.map_err(|error| {
                format!(
                    "{error}. If that file stays unreadable, a merge needs --before {}",
                    span.to
                )
            })?;
            fetched.files.push((span, file));
            fetched.bytes += bytes;
            count_file(progress);
        }
        Ok(fetched)
    }
}

/// Returns the keys that may have encrypted a file, or none if encryption is off.
fn accepted_keys(keys: &BackupKeys) -> Vec<Passphrase> {
    if keys.current_passphrase().is_none() {
        return Vec::new();
    }
    let node_keys = keys.node_keys.all().map(AsRef::as_ref);
    keys.passphrase.candidate_passphrases().chain(node_keys).cloned().collect()
}

fn parse_requested_cluster(id: &str) -> Result<ClusterId, MergeError> {
    let advice = "--cluster is not a cluster id: copy the 32 digits from a backup's name";
    hex::decode_array(id.trim())
        .map(ClusterId)
        .ok_or_else(|| MergeError::Request(advice.to_owned()))
}

/// Fails if there are several clusters, because the newest may be one that empty nodes have formed.
fn check_one_cluster(clusters: &[StoredCluster]) -> Result<(), MergeError> {
    if clusters.len() <= 1 {
        return Ok(());
    }
    let descriptions: Vec<_> = clusters.iter().map(ToString::to_string).collect();
    Err(MergeError::Request(format!(
        "several clusters have backups there: choose one with --cluster. {}. A late and small one \
         may come from nodes with empty disks",
        descriptions.join(". ")
    )))
}

/// Fails if a backup that doesn't open is newer than the merged state at the log index `index`.
fn check_covered(
    skipped: Vec<(BackupName, SkipReason)>,
    complete_until: UnixMs,
    index: u64,
) -> Result<(), OfflineError> {
    match skipped.into_iter().find(|(name, _)| name.started_at > complete_until) {
        Some((_, SkipReason::NeedsNewerRelease(error))) => Err(error),
        Some((_, SkipReason::Unusable(reason))) => {
            Err(OfflineError::Gap { reason, before: index + 1 })
        }
        None => Ok(()),
    }
}

/// Returns change files that lead from the log index `from` to `to` or beyond, without a gap.
fn find_chain(changes: &BTreeSet<ChangeSpan>, from: u64, to: u64) -> Option<Vec<ChangeSpan>> {
    let mut chain = Vec::new();
    let mut index = from;
    for &span in changes {
        if index < to && span.continues(index) {
            chain.push(span);
            index = span.to;
        }
    }
    (from < to && to <= index).then_some(chain)
}

fn begin_step(progress: &watch::Sender<MergeProgress>, step: &'static str, files: usize) {
    progress.send_replace(MergeProgress { step, done: 0, total: files as u64 });
}

fn count_file(progress: &watch::Sender<MergeProgress>) {
    progress.send_modify(|progress| progress.done += 1);
}
