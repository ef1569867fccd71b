//! Imports the rows of early releases (up to format 2). Those releases stored their rows in a sled
//! database, in a directory `rows-…` beside the base file. At its first start, a newer release
//! converts these legacy rows to a base file.
//!
//! | after the step | a crash leaves | the next start |
//! |---|---|---|
//! | write `base-i.tmp`, compare the digest, sync | an unfinished file | removes it, begins again |
//! | rename to `base-i`, sync the directory | base and legacy rows | keeps the base, continues |
//! | remove `ready` from `rows-…`, sync | rows that are ignored | removes them |
//! | remove `rows-…` | part of the directory | removes the rest |
//!
//! A node can also be downgraded to an early release, provided that the release can decode the
//! marker. The early release then finds no sled database, and rebuilds one from the base file and
//! any redo files.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use jeton_core::text::error_chain;

use super::base::{self, BaseReader};
use super::error::{RowsError, StateError};
use super::files::{self, base_path, remove};
use super::marker::StateMarker;
use super::recovery::RecoveryAnomaly;
use super::redo::{self, RedoFiles, UnreadableRedo};
use super::row_file::disk_error;
use crate::disk::Disk;

/// The number of legacy rows that the import reads at a time.
const PAGE_ROWS: usize = 512;

/// Read access to the rows that an early release stored in sled.
pub(super) trait LegacyRows {
    /// Returns the encoded log index and digest of the stored rows, if the database has them.
    fn marker(&self) -> Result<Option<Bytes>, RowsError>;

    /// Returns up to `rows_max` rows in key order, starting at `from`.
    fn page(&self, from: &[u8], rows_max: usize) -> Result<Vec<(Bytes, Bytes)>, RowsError>;
}

/// A function that opens the legacy rows in the given directory.
pub(super) type OpenLegacyRows<'o> = &'o dyn Fn(&Path) -> Result<Box<dyn LegacyRows>, RowsError>;

fn rows_dir(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("rows-{generation:06}"))
}

/// Imports the rows of an earlier release, if there are any.
pub(super) fn run(
    disk: &dyn Disk,
    dir: &Path,
    open_legacy: OpenLegacyRows<'_>,
    findings: &mut Vec<RecoveryAnomaly>,
) -> Result<(), StateError> {
    let state_files = files::list_state_files(disk, dir)?;
    let exists = |path: PathBuf| disk.exists(&path).map_err(disk_error("look for", &path));

    // Find the newest directory that has a `ready` file, which marks it as complete.
    let mut ready_generation = None;
    for generation in &state_files.legacy_dir_numbers {
        if exists(rows_dir(dir, *generation).join("ready"))? {
            ready_generation = Some(*generation);
        }
    }

    if let Some(generation) = ready_generation {
        let legacy_dir = rows_dir(dir, generation);
        // The early release created the file `suspect` if it detected corruption in these rows.
        if exists(legacy_dir.join("suspect"))? {
            let reason = "an earlier process found them damaged".to_owned();
            findings.push(RecoveryAnomaly::RowsDamaged { reason });
        } else {
            tracing::info!(
                path = %legacy_dir.display(),
                "importing the rows of an earlier release"
            );
            if let Err(error) =
                import_rows(disk, dir, &legacy_dir, &state_files, open_legacy, findings)
            {
                if !error.is_corruption() {
                    return Err(error);
                }
                let reason = error_chain(&error);
                findings.push(RecoveryAnomaly::RowsDamaged { reason });
            }
        }
    }

    // Remove all legacy directories. The `ready` file goes first, so that a crash can't leave a
    // partly removed directory that looks complete.
    for generation in state_files.legacy_dir_numbers {
        let legacy_dir = rows_dir(dir, generation);
        let ready_file = legacy_dir.join("ready");
        if exists(ready_file.clone())? {
            remove(disk, &ready_file)?;
            disk.sync_dir(&legacy_dir).map_err(disk_error("sync", &legacy_dir))?;
        }
        disk.remove_dir_all(&legacy_dir).map_err(disk_error("remove", &legacy_dir))?;
    }

    Ok(())
}

/// Writes the rows in `legacy_dir` to a base file, unless an existing base file makes that
/// unnecessary.
fn import_rows(
    disk: &dyn Disk,
    dir: &Path,
    legacy_dir: &Path,
    state_files: &files::StateFiles,
    open_legacy: OpenLegacyRows<'_>,
    findings: &mut Vec<RecoveryAnomaly>,
) -> Result<(), StateError> {
    let legacy_rows = open_legacy(legacy_dir)?;
    let stored_marker = legacy_rows.marker()?.as_deref().map(StateMarker::decode).transpose()?;
    // The log index of the legacy rows. `None` is the empty state, and is less than any index.
    let mut index = stored_marker.as_ref().map(|marker| marker.index);
    let newest_base = state_files.base_indexes.last().copied();

    // If the early release crashed during a checkpoint, sled may contain any part of that
    // checkpoint. Find the checkpoint's redo file, so that it can be applied on top of the rows.
    let mut interrupted_redo = None;
    let mut marker = stored_marker;
    for redo in state_files.redo_indexes.iter().rev() {
        let head = match redo::read_head(disk, dir, *redo) {
            // This checkpoint's range of log indexes includes that of the legacy rows.
            Ok(head) if head.previous_index <= index && index <= Some(head.marker.index) => head,
            Ok(_) => continue,
            Err(error) if error.is_corruption() => continue,
            Err(error) => return Err(error),
        };

        // Read the whole file only to verify it. Its changes are merged in below.
        match redo::read(disk, dir, &[*redo]) {
            Ok(_) => {
                interrupted_redo = Some(*redo);
                index = Some(head.marker.index);
                findings.push(RecoveryAnomaly::CheckpointFinished { index: head.marker.index });
                marker = Some(head.marker);
                break;
            }
            Err(UnreadableRedo { error, .. }) => {
                if !error.is_corruption() {
                    return Err(error);
                }
                let reason = error_chain(&error);
                findings.push(RecoveryAnomaly::RedoDamaged { index: *redo, reason });
            }
        }
    }

    // The sled database must record the log index and digest of its rows, unless it has no rows.
    let Some(marker) = marker else {
        if legacy_rows.page(b"", 1)?.is_empty() {
            return Ok(());
        }
        return Err(RowsError::Damaged("there are rows, but no record of their index").into());
    };

    // The rows in the early release's sled database are obsolete if a base file has a higher log
    // index.
    if let Some(base) = newest_base
        && base > marker.index
    {
        findings.push(RecoveryAnomaly::BaseAhead { base, rows: index });
        return Ok(());
    }

    // The base file may exist already, for example from an import that crashed later on.
    let path = base_path(dir, marker.index);
    if newest_base == index && BaseReader::verify(disk, &path).is_ok() {
        return Ok(());
    }

    let mut from = Vec::new();
    let mut next_page = || {
        let page = legacy_rows.page(&from, PAGE_ROWS)?;
        if let Some((last, _)) = page.last() {
            // Appending a zero byte gives the smallest key after `last`.
            from = [last, [0].as_slice()].concat();
        }
        Ok(page)
    };

    let changes = RedoFiles::open(disk, dir, interrupted_redo.as_slice())?;
    base::write_pages(disk, dir, &marker, &mut next_page, changes)?;

    // Remove the early release's redo files. The new base file already contains their changes up to
    // its log index. They can't serve to rebuild the state either, because they don't continue an
    // older base file without gaps.
    for redo in &state_files.redo_indexes {
        remove(disk, &files::redo_path(dir, *redo))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use jeton_core::tables::digest::row_digest;
    use jeton_core::tables::{ReadTables as _, Tables as _};

    use super::*;
    use crate::disk::{CrashLoss, MemDisk};
    use crate::state::recovery::{OpenReport, recover};
    use crate::state::{Location, State, StateOptions};

    const DIR: &str = "/state";
    type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

    /// A fake of the sled database of an early release.
    #[derive(Clone)]
    struct TestRows {
        rows: Rows,
        marker: Option<StateMarker>,
    }

    impl LegacyRows for TestRows {
        fn marker(&self) -> Result<Option<Bytes>, RowsError> {
            Ok(self.marker.as_ref().map(|marker| marker.encode().into()))
        }

        fn page(&self, from: &[u8], rows_max: usize) -> Result<Vec<(Bytes, Bytes)>, RowsError> {
            let page = self.rows.range(from.to_vec()..).take(rows_max);
            Ok(page.map(|(key, value)| (key.clone().into(), value.clone().into())).collect())
        }
    }

    /// Returns the expected rows at a log index. Each log entry changes the first row, and adds 200
    /// rows.
    fn rows(index: u64) -> Rows {
        let row = |number: u64| {
            let mut key = vec![if number.is_multiple_of(3) { 0x10 } else { 0x50 }];
            key.extend_from_slice(&number.to_be_bytes());
            (key, if number == 1 { vec![index as u8] } else { vec![7; 30] })
        };
        (1..=index * 200).map(row).collect()
    }

    fn marker(index: u64) -> StateMarker {
        let digests = rows(index).into_iter().map(|(key, value)| row_digest(&key, &value));
        StateMarker { index, rows: digests.fold(0, u128::wrapping_add), opaque: Bytes::new() }
    }

    /// Returns a disk as an earlier release left it: a base at index `base`, a redo file that leads
    /// to index `redo`, and a directory of rows.
    fn legacy_disk(base: Option<u64>, redo: Option<u64>) -> MemDisk {
        let disk = MemDisk::new();
        let shared_disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let (state, _) = State::open(shared_disk, Path::new(DIR), StateOptions::default()).unwrap();

        // Let the current code write the base file and the redo file.
        let mut applied_index = 0;
        for (index, is_base) in base
            .map(|log_index| (log_index, true))
            .into_iter()
            .chain(redo.map(|log_index| (log_index, false)))
        {
            let apply = |index: u64| {
                let mut changes = state.begin().unwrap();
                rows(index).into_iter().for_each(|(key, value)| changes.put(key, value));
                changes.commit(marker(index));
            };

            // First run a checkpoint at the preceding log index, so that the requested redo file
            // covers exactly one log entry.
            if !is_base && applied_index + 1 < index {
                apply(index - 1);
                state.checkpoint(&|_| Ok(())).unwrap();
            }

            apply(index);
            state.checkpoint(&|_| Ok(())).unwrap();
            if is_base {
                state.build_base().unwrap();
            }
            applied_index = index;
        }
        drop(state);

        // Remove every file except the requested base file and redo file.
        let dir = Path::new(DIR);
        for name in disk.list(dir).unwrap() {
            let retained_paths = [
                base.map(|log_index| base_path(dir, log_index)),
                redo.map(|log_index| files::redo_path(dir, log_index)),
            ];
            if !retained_paths.iter().flatten().any(|path| path.ends_with(&name)) {
                disk.remove(&dir.join(name)).unwrap();
            }
        }

        // Create the legacy directory. Its files stay empty, because `TestRows` supplies the rows.
        let legacy_dir = rows_dir(dir, 1);
        disk.create_dir_all(&legacy_dir).unwrap();
        for name in ["ready", "db"] {
            disk.create_new(&legacy_dir.join(name)).unwrap().sync().unwrap();
        }
        disk.sync_dir(&legacy_dir).unwrap();
        disk.sync_dir(dir).unwrap();
        disk
    }

    fn open(disk: &MemDisk, legacy: &TestRows) -> Result<OpenReport, StateError> {
        let location = Location { disk: Arc::new(disk.clone()), dir: DIR.into() };
        let open_legacy: OpenLegacyRows<'_> = &|_| Ok(Box::new(legacy.clone()));
        recover(&location, open_legacy, false).map(|recovered| recovered.report)
    }

    /// Asserts that the state reopens at `index` with all its rows and no findings.
    fn assert_reopens_at(disk: &MemDisk, index: u64) {
        let shared_disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let (state, report) =
            State::open(shared_disk, Path::new(DIR), StateOptions::default()).unwrap();
        assert_eq!((report.applied, report.findings), (Some(marker(index)), vec![]));

        let scanned_rows = state.view().scan(&[0], &[0xff], usize::MAX).unwrap();
        let scanned_rows: Rows =
            scanned_rows.into_iter().map(|(k, v)| (k.to_vec(), v.to_vec())).collect();
        assert!(scanned_rows == rows(index));
        assert!(disk.list(Path::new(DIR)).unwrap().iter().all(|name| !name.starts_with("rows")));
    }

    #[test]
    fn import_of_legacy_sled_rows_survives_a_power_cut_at_every_step() {
        // Each case consists of the base file's log index, the redo file's log index, the rows in
        // sled, and the log index that sled has recorded. In the last case, a crash interrupted
        // checkpoint 3 when only half of its rows had been copied to sled.
        let half_of_rows: Rows = rows(3).into_iter().filter(|(key, _)| key[8] % 2 == 0).collect();
        let partly_copied: Rows = rows(2).into_iter().chain(half_of_rows).collect();
        let cases = [
            (None, None, rows(3), 3),
            (Some(1), None, rows(3), 3),
            (Some(3), None, rows(3), 3),
            (Some(1), Some(3), partly_copied, 2),
        ];

        let mut crash_count = 0;
        for (base, redo, rows, marker_index) in cases {
            let legacy_rows = TestRows { rows, marker: Some(marker(marker_index)) };
            // Cut the power after 0, 1, 2, … disk calls, until the import completes before the
            // power cut.
            for calls in 0.. {
                let disk = legacy_disk(base, redo);
                disk.stop_after(calls);
                let open_result = open(&disk, &legacy_rows);
                disk.crash(CrashLoss::RandomSubset(calls));

                let reopened = open(&disk, &legacy_rows).unwrap();
                assert_eq!(reopened.applied, Some(marker(3)), "{base:?}, {redo:?}: call {calls}");
                assert_reopens_at(&disk, 3);
                crash_count += 1;
                if open_result.is_ok() {
                    break;
                }
            }
        }

        assert!(crash_count > 40, "{crash_count}");
    }

    #[test]
    fn base_file_is_used_if_legacy_sled_rows_are_corrupt() {
        let mut incomplete_rows = rows(3);
        incomplete_rows.remove(&rows(1).into_keys().next().unwrap());
        let legacy_rows = TestRows { rows: incomplete_rows, marker: Some(marker(3)) };
        let disk = legacy_disk(Some(2), None);

        let report = open(&disk, &legacy_rows).unwrap();
        assert!(matches!(report.findings[..], [RecoveryAnomaly::RowsDamaged { .. }]), "{report:?}");
        assert!(report.rebuilt);
        assert_reopens_at(&disk, 2);
    }

    #[test]
    fn legacy_sled_rows_are_ignored_if_the_base_file_is_newer() {
        let legacy_rows = TestRows { rows: rows(1), marker: Some(marker(1)) };
        let disk = legacy_disk(Some(3), None);
        let report = open(&disk, &legacy_rows).unwrap();
        assert_eq!(report.findings, [RecoveryAnomaly::BaseAhead { base: 3, rows: Some(1) }]);
        assert_reopens_at(&disk, 3);
    }
}
