//! Opens the state from the newest intact base and the redo files that follow it. The parent module
//! lists the files that a crash can leave.
//!
//! Each file is identified by the log index in its name. Log indexes are often compared as
//! `Option<u64>`, where `None` stands for the empty state and is less than any index. An *index
//! file* is something else: it lists the blocks of a base, so that the base can be opened without
//! reading all rows.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use jeton_core::tables::PINNED_KINDS;
use jeton_core::tables::digest::row_digest;
use jeton_core::text::error_chain;

use super::error::StateError;
use super::files::{self, StateFiles, base_path, incoming_path, index_path, remove};
use super::frames::Frames;
use super::import::{self, OpenLegacyRows};
use super::marker::StateMarker;
use super::redo::{ReplayedChanges, UnreadableRedo};
use super::row_file::{Reader, RowFileKind, base_rows, disk_error};
use super::{Location, base_index, redo};
use crate::disk::Disk;

/// The result of opening the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// The log index and digest of the opened state. `None` means that the state is empty, so the
    /// log must be replayed from its first entry.
    pub applied: Option<StateMarker>,
    /// Whether a base file or a sled database was corrupt, so that the state was rebuilt from other
    /// files.
    pub rebuilt: bool,
    /// The number of rows. `None` if the base file was opened through its index file, in which case
    /// the rows were not counted.
    pub rows: Option<u64>,
    /// The anomalies that recovery detected, in order of detection.
    pub findings: Vec<RecoveryAnomaly>,
}

/// An anomaly found in the files during recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecoveryAnomaly {
    /// An earlier release was interrupted during a checkpoint. The checkpoint is now finished.
    CheckpointFinished {
        /// The log index of the finished checkpoint.
        index: u64,
    },
    /// A redo file is corrupt. No data is lost, because the log still contains its writes.
    RedoDamaged {
        /// The log index of the redo file.
        index: u64,
        /// A description of the damage.
        reason: String,
    },
    /// The rows in a sled database can't be used.
    RowsDamaged {
        /// A description of the damage.
        reason: String,
    },
    /// The base file is newer than the sled database of an early release. Either that release was
    /// interrupted while it installed a snapshot, or sled lost its most recent writes.
    BaseAhead {
        /// The log index of the base file.
        base: u64,
        /// The log index of the rows in the sled database.
        rows: Option<u64>,
    },
    /// A base can't be read.
    BaseDamaged {
        /// The log index of the base.
        index: u64,
        /// A description of the damage.
        reason: String,
    },
}

/// The result of recovery: the state as loaded from the base file and the redo files.
pub(super) struct RecoveredState {
    pub(super) loaded_base: LoadedBase,
    pub(super) changes: ReplayedChanges,
    /// Whether the base file is irreplaceable: if it became corrupt, the other files would not
    /// suffice to rebuild the state.
    pub(super) base_is_only_copy: bool,
    pub(super) report: OpenReport,
}

/// Removes unfinished files, imports legacy rows, and opens the newest intact state. If
/// `uses_index_file` is set, a base file with an index file is opened without reading all rows.
pub(super) fn recover(
    location: &Location,
    open_legacy: OpenLegacyRows<'_>,
    uses_index_file: bool,
) -> Result<RecoveredState, StateError> {
    let disk = location.disk.as_ref();
    let dir = location.dir.as_path();
    disk.create_dir_all(dir).map_err(disk_error("create", dir))?;

    for name in files::list_state_files(disk, dir)?.unfinished_files {
        remove(disk, &dir.join(name))?;
    }
    // The node may purge its log up to a base file in this directory. So fsync the directory, to
    // make sure that the file's directory entry survives a power failure.
    disk.sync_dir(dir).map_err(disk_error("sync", dir))?;

    let mut findings = Vec::new();
    import::run(disk, dir, open_legacy, &mut findings)?;

    let state_files = files::list_state_files(disk, dir)?;
    let report = OpenReport { findings, ..OpenReport::default() };
    let recovered_state =
        Recovery { location, uses_index_file, disk, dir, state_files, report, device_error: None }
            .run()?;

    for finding in &recovered_state.report.findings {
        tracing::warn!(?finding, "opening the state");
    }
    Ok(recovered_state)
}

struct Recovery<'p> {
    location: &'p Location,
    uses_index_file: bool,
    disk: &'p dyn Disk,
    dir: &'p Path,
    state_files: StateFiles,
    report: OpenReport,
    /// The first `EIO` because of which a file was treated as damaged.
    device_error: Option<StateError>,
}

impl Recovery<'_> {
    fn run(mut self) -> Result<RecoveredState, StateError> {
        // Try the base files from the newest to the oldest.
        let mut corruption_error = None;
        for base in self.state_files.base_indexes.clone().into_iter().rev() {
            let error = match self.load_from_base(Some(base)) {
                Ok((loaded, changes)) => return self.finish(loaded, changes),
                Err(error) if error.is_damage() => error,
                Err(error) => return Err(error),
            };

            let reason = error_chain(&error);
            self.report.findings.push(RecoveryAnomaly::BaseDamaged { index: base, reason });
            if error.is_device_error() {
                self.device_error.get_or_insert(error);
            } else {
                corruption_error.get_or_insert(error);
            }
        }

        // No base file is usable, so try to replay the redo files onto an empty state. This only
        // works if at most one base file was ever built, because the second one causes the oldest
        // redo files to be removed.
        let (loaded, changes) = self.load_from_base(None)?;
        match corruption_error {
            Some(base_error) if loaded.marker.is_none() && self.device_error.is_none() => {
                let rows = "the changes before it are missing".to_owned();
                Err(StateError::Lost { rows, base: Box::new(base_error) })
            }
            _ => self.finish(loaded, changes),
        }
    }

    /// Builds the state from a base and the redo files after it.
    fn load_from_base(
        &mut self,
        base: Option<u64>,
    ) -> Result<(LoadedBase, ReplayedChanges), StateError> {
        let path = base.map(|base| base_path(self.dir, base));
        let (changes, last_marker) = self.read_redo_chain(base)?;

        if let Some(mut loaded) = base.and_then(|base| self.open_with_index(base, &changes)) {
            loaded.marker = last_marker.or(loaded.marker);
            return Ok((loaded, changes));
        }

        // Without an index file, read all rows, and verify their digest against the marker of the
        // last redo file.
        let mut loaded_base = LoadedBase::read(self.disk, path.as_deref(), &changes)?;
        let (Some(last_marker), Some(totals)) = (last_marker, loaded_base.count_and_digest) else {
            return Ok((loaded_base, changes));
        };
        match last_marker.check(totals.digest) {
            Ok(()) => {
                loaded_base.marker = Some(last_marker);
                Ok((loaded_base, changes))
            }
            Err(error) => {
                // The rows that result from the redo files don't match the digest in the last redo
                // file's header. Use the base file alone, because the log still contains the later
                // writes.
                let index = last_marker.index;
                let reason = error.to_string();
                self.report.findings.push(RecoveryAnomaly::RedoDamaged { index, reason });
                let changes = ReplayedChanges::default();
                let loaded_base = LoadedBase::read(self.disk, path.as_deref(), &changes)?;
                Ok((loaded_base, changes))
            }
        }
    }

    /// Opens a base file through its index file. Returns `None` if the index file is disabled,
    /// missing or unusable. The caller then reads the whole base file, which also detects whether
    /// the base file itself is corrupt.
    fn open_with_index(&self, base: u64, changes: &ReplayedChanges) -> Option<LoadedBase> {
        if !self.uses_index_file || !self.state_files.indexes.contains(&base) {
            return None;
        }

        let frames = base_index::read(self.location, base);
        let loaded_base = frames.and_then(|frames| LoadedBase::from_frames(frames, changes, None));
        loaded_base
            .inspect_err(|error| tracing::warn!(%error, "the whole base file must be read"))
            .ok()
    }

    /// Reads the chain of redo files that continues from log index `index`, and stops before the
    /// first corrupt file. Returns their changes, and the marker of the last file that was used.
    fn read_redo_chain(
        &mut self,
        mut index: Option<u64>,
    ) -> Result<(ReplayedChanges, Option<StateMarker>), StateError> {
        // Determine the chain from the file headers alone.
        let mut chain = Vec::new();
        let mut markers = Vec::new();
        for redo in self.state_files.redo_indexes.clone() {
            if Some(redo) <= index {
                continue;
            }
            match redo::read_head(self.disk, self.dir, redo) {
                Ok(head) if redo::continues_from(&head, index) => {
                    index = Some(head.marker.index);
                    chain.push(redo);
                    markers.push(head.marker);
                }
                // This redo file doesn't continue from the log index reached so far. Neither it nor
                // any later redo file can be applied.
                Ok(_) => break,
                Err(error) => {
                    self.record_damaged_redo(redo, error)?;
                    break;
                }
            }
        }

        // Read the rows. If a file turns out to be corrupt, retry with the files before it.
        loop {
            match redo::read(self.disk, self.dir, &chain) {
                Ok(changes) => return Ok((changes, markers[..chain.len()].last().cloned())),
                Err(UnreadableRedo { index: damaged, error }) => {
                    self.record_damaged_redo(damaged, error)?;
                    chain.retain(|redo| *redo < damaged);
                }
            }
        }
    }

    /// Records a finding if `error` reports that the redo file is corrupt or unreadable. Returns
    /// any other error to the caller.
    fn record_damaged_redo(&mut self, index: u64, error: StateError) -> Result<(), StateError> {
        let finding = RecoveryAnomaly::RedoDamaged { index, reason: error_chain(&error) };
        if error.is_device_error() {
            self.device_error.get_or_insert(error);
        } else if !error.is_corruption() {
            return Err(error);
        }
        if !self.report.findings.contains(&finding) {
            self.report.findings.push(finding);
        }
        Ok(())
    }

    /// Removes the files that the opened state has no use for.
    fn remove_unused_files(&self, loaded_base: &LoadedBase) -> Result<(), StateError> {
        let applied_index = loaded_base.marker.as_ref().map(|marker| marker.index);
        let opened_base = loaded_base.base.info().map(|info| info.marker.index);
        let is_applied = |index: u64| applied_index.is_some_and(|applied| index <= applied);

        // Remove the redo files that are ahead of the opened state: they are corrupt or follow a
        // gap. The log still contains their writes, and the next checkpoints store them again.
        for &redo in &self.state_files.redo_indexes {
            if !is_applied(redo) {
                remove(self.disk, &files::redo_path(self.dir, redo))?;
            }
        }

        // Any base file that is newer than the opened one is corrupt. Remove it if the redo files
        // have brought the state up to at least that base file's log index.
        for &base in &self.state_files.base_indexes {
            let is_corrupt = opened_base.is_none_or(|opened| base > opened);
            if is_corrupt && is_applied(base) {
                remove(self.disk, &base_path(self.dir, base))?;
            }
        }

        // Remove snapshot downloads that are not ahead of the state.
        for &incoming in &self.state_files.incoming_base_indexes {
            if is_applied(incoming) {
                remove(self.disk, &incoming_path(self.dir, incoming))?;
            }
        }

        // Remove all index files, except the one that was used to open the base file.
        let was_opened_with_index = loaded_base.count_and_digest.is_none();
        for &base in &self.state_files.indexes {
            let is_in_use = was_opened_with_index && opened_base == Some(base);
            if !is_in_use {
                remove(self.disk, &index_path(self.dir, base))?;
            }
        }
        Ok(())
    }

    /// Removes unused files, and completes the report.
    fn finish(
        mut self,
        loaded_base: LoadedBase,
        changes: ReplayedChanges,
    ) -> Result<RecoveredState, StateError> {
        // The log may have been purged up to the newest base. If `EIO` kept recovery from reaching
        // that log index, fail without removing any file, because the disk may recover.
        let applied_index = loaded_base.marker.as_ref().map(|marker| marker.index);
        if applied_index < self.state_files.base_indexes.last().copied()
            && let Some(error) = self.device_error.take()
        {
            return Err(error);
        }
        self.remove_unused_files(&loaded_base)?;

        let opened_base = loaded_base.base.info().map(|info| info.marker.index);
        let base_is_only_copy = opened_base.is_some_and(|base| !self.can_rebuild_without(base));
        self.report.rebuilt = self.report.findings.iter().any(|finding| {
            matches!(
                finding,
                RecoveryAnomaly::BaseDamaged { .. } | RecoveryAnomaly::RowsDamaged { .. }
            )
        });
        self.report.rows = loaded_base.count_and_digest.map(|totals| totals.rows);
        self.report.applied.clone_from(&loaded_base.marker);
        Ok(RecoveredState { loaded_base, changes, base_is_only_copy, report: self.report })
    }

    /// Returns whether the state could be rebuilt without the base file at `index`. That requires
    /// an unbroken chain of redo files up to `index`, from an older base file or from the empty
    /// state.
    fn can_rebuild_without(&self, index: u64) -> bool {
        let mut chain_end =
            self.state_files.base_indexes.iter().copied().filter(|older| *older < index).max();
        for redo in &self.state_files.redo_indexes {
            if Some(*redo) <= chain_end || chain_end >= Some(index) {
                continue;
            }
            match redo::read_head(self.disk, self.dir, *redo) {
                Ok(head) if redo::continues_from(&head, chain_end) => {
                    chain_end = Some(head.marker.index)
                }
                _ => return false,
            }
        }

        chain_end >= Some(index)
    }
}

/// An open base file, together with the results of applying the redo files to it: the state's log
/// index and digest, and the rows that always stay in memory.
pub(super) struct LoadedBase {
    pub(super) base: Frames,
    pub(super) pinned_rows: BTreeMap<Bytes, Bytes>,
    /// The state's log index and digest after applying the redo files. `None` if there is neither a
    /// base file nor a redo file.
    pub(super) marker: Option<StateMarker>,
    /// The row count and digest of the state after applying the redo files. `None` unless all rows
    /// of the base file were read.
    count_and_digest: Option<RowCountAndDigest>,
}

/// The count and the summed digest of a set of rows.
#[derive(Clone, Copy, Default)]
struct RowCountAndDigest {
    rows: u64,
    digest: u128,
}

impl RowCountAndDigest {
    fn add(&mut self, digest: u128) {
        self.rows += 1;
        self.digest = self.digest.wrapping_add(digest);
    }
}

impl LoadedBase {
    /// Reads the whole base at `path`. Without a path, the base is empty.
    pub(super) fn read(
        disk: &dyn Disk,
        path: Option<&Path>,
        changes: &ReplayedChanges,
    ) -> Result<Self, StateError> {
        // Compute the count and digest of the base file's rows, except those that a redo file
        // replaces or removes.
        let mut count_and_digest = RowCountAndDigest::default();
        let mut changed_rows = changes.table.range((&[], None)).peekable();
        let visit_row = |key: &[u8], digest| {
            // Both sequences are sorted. Skip the changes before `key`, and check the next one.
            while changed_rows.next_if(|change| change.cmp_key(key).is_lt()).is_some() {}
            if changed_rows.next_if(|change| change.cmp_key(key).is_eq()).is_none() {
                count_and_digest.add(digest);
            }
        };
        let base = match path {
            Some(path) => Frames::read(Reader::open(disk, path, RowFileKind::Base)?, visit_row)?,
            None => Frames::default(),
        };

        // Add the rows that the redo files have inserted or updated.
        let mut key = Vec::new();
        for change in changes.table.range((&[], None)) {
            if let Some(value) = change.value {
                count_and_digest.add(row_digest(change.key_in(&mut key), value));
            }
        }

        Self::from_frames(base, changes, Some(count_and_digest))
    }

    /// Creates a `LoadedBase`. Reads the rows that always stay in memory (pinned rows) from `base`,
    /// and applies the redo files' `changes` to them.
    fn from_frames(
        base: Frames,
        changes: &ReplayedChanges,
        count_and_digest: Option<RowCountAndDigest>,
    ) -> Result<Self, StateError> {
        let mut pinned_rows = BTreeMap::new();
        let frames = base.frames();
        let copy = Bytes::copy_from_slice;

        for kinds in &PINNED_KINDS {
            // The empty key counts as pinned, and precedes kind 0.
            let start = if kinds.start == 0 { &[] } else { std::slice::from_ref(&kinds.start) };
            let end = std::slice::from_ref(&kinds.end);
            for frame in frames.iter_from(start).take_while(|at| frames.lower_bound(*at) < end) {
                let payload = base.payload(frame)?;
                let is_in_range = |key: &[u8]| start <= key && key < end;
                let rows = base_rows(&payload)?.into_iter().filter(|(key, _)| is_in_range(key));
                pinned_rows.extend(rows.map(|(key, value)| (copy(key), copy(value))));
            }

            for row in changes.table.range((start, Some(end))) {
                match row.value {
                    Some(value) => pinned_rows.insert(row.key().into(), copy(value)),
                    None => pinned_rows.remove(&row.key()[..]),
                };
            }
        }

        let marker = base.info().map(|info| info.marker.clone());
        Ok(Self { base, pinned_rows, marker, count_and_digest })
    }
}
