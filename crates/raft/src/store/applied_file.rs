//! The file `<data>/APPLIED`, which records the highest log index that this node has ever applied.
//!
//! If a command crashes or hangs every node, an operator can [skip](super::skipped_commands) it.
//! Skipping a command that was already applied would undo an acknowledged write, so a starting node
//! checks this file first. The state can't show what was applied, because a crash resets it to its
//! last checkpoint. [Elections](crate::peer::applied_floor) use the index, too.
//!
//! The [watchdog](super::apply_watch), which monitors running commands, writes the file. A command
//! that fails, or takes too much time or memory, is a *suspect*. The stored index is either *exact*
//! (no later entry was applied) or *inexact* (only a lower bound):
//!
//! - While the node serves, the index is inexact. The watchdog writes it periodically and without
//!   fsync, so that replies don't wait for the file.
//! - After a clean shutdown, and while a suspect runs, the index is exact.
//! - While a starting node replays its log, an inexact index stays inexact, because the previous
//!   run may have got further than the replay. The entry of a suspect is then stored separately, in
//!   `stopped_at`, and only the commands of that entry may be skipped.
//!
//! | a crash | leaves |
//! |---|---|
//! | while the record is exact | that record; after a power cut, perhaps an earlier one |
//! | while it is inexact | a record marked inexact: the mark is fsynced before the next reply |
//!
//! A damaged file counts as inexact. Older releases neither write nor read the file, so a missing
//! file counts as inexact only until the first start. The file contains only numbers, and is never
//! encrypted.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use jeton_core::tables::digest::row_digest;
use jeton_storage::data_dir::DataDir;
use jeton_storage::data_dir::files::APPLIED;
use jeton_storage::disk::DiskFile;
use parking_lot::Mutex;

const FORMAT_VERSION: u8 = 1;
/// The value of `stopped_at` if no entry is suspected. The entry at index 0 has no commands.
const NO_SUSPECT: u64 = 0;

/// The content of the `APPLIED` file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct AppliedIndex {
    /// The highest index that is known to have been applied.
    pub(crate) index: u64,
    /// Whether it is certain that the node's last run applied no entry after `index`.
    pub(crate) is_exact: bool,
    /// The index of the entry that the watchdog suspects of stopping the node during the log replay
    /// at startup, or [`NO_SUSPECT`]. An operator may skip that entry's commands even though
    /// `is_exact` is false.
    pub(crate) stopped_at: u64,
}

impl AppliedIndex {
    /// Reads the file. A missing or damaged file yields an inexact index of 0.
    pub(crate) fn read(dir: &DataDir) -> Self {
        Self::read_intact(dir).unwrap_or_default()
    }

    /// Reads the file. A missing or empty file yields an inexact index of 0.
    pub(crate) fn read_intact(dir: &DataDir) -> io::Result<Self> {
        let file = dir.disk().open_to_read(&dir.path().join(APPLIED));
        match file.and_then(|file| file.read_all()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
            Ok(bytes) if bytes.is_empty() => Ok(Self::default()),
            Ok(bytes) => Self::decode(&bytes).ok_or_else(|| io::ErrorKind::InvalidData.into()),
        }
    }

    fn encode(self) -> Vec<u8> {
        let header = [FORMAT_VERSION, u8::from(self.is_exact)];
        let indexes = [self.index, self.stopped_at].map(u64::to_be_bytes).concat();
        let checksum = (row_digest(&header, &indexes) as u32).to_be_bytes();
        [&header[..], &indexes[..], &checksum[..]].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let ([_version, exact], rest) = bytes.split_first_chunk::<2>()?;
        let (index, rest) = rest.split_first_chunk::<8>()?;
        let (stopped_at, _checksum) = rest.split_first_chunk::<8>()?;
        let stored = Self {
            index: u64::from_be_bytes(*index),
            is_exact: *exact == 1,
            stopped_at: u64::from_be_bytes(*stopped_at),
        };

        // Verify the version and the checksum by encoding the parsed values again.
        if !bytes.starts_with(&stored.encode()) {
            return None;
        }
        Some(stored)
    }
}

/// Writes the `APPLIED` file. Ignores write errors, because a node must run on a full disk.
pub(crate) struct AppliedFile {
    // The fields of the next `AppliedIndex` to write. They are atomics, so that the apply thread
    // can update them while the watchdog's thread is writing the file.
    index: AtomicU64,
    is_exact: AtomicBool,
    stopped_at: AtomicU64,
    /// Whether the `APPLIED` file was possibly out of date at startup. If so, the node's previous
    /// run may have applied entries beyond the index in the file.
    was_inexact: bool,
    /// `None` if the file can't be opened, or if the node has stopped.
    file: Mutex<Option<OpenFile>>,
}

struct OpenFile {
    file: Arc<dyn DiskFile>,
    /// The file's current content.
    stored: AppliedIndex,
}

impl AppliedFile {
    /// Opens or creates the file. In all methods, `is_replaying` means that the node is still
    /// applying the entries that were in its log at startup.
    pub(crate) fn open(dir: &DataDir, is_replaying: bool) -> Self {
        let stored = AppliedIndex::read(dir);
        let path = dir.path().join(APPLIED);
        let existed = dir.disk().exists(&path).unwrap_or(true);
        // A missing file doesn't count here: an older release may have used the directory.
        let was_inexact = !stored.is_exact && existed;
        let is_exact = is_replaying && !was_inexact;

        let file = dir.disk().open_or_create(&path).ok();
        if !existed {
            // Make the new file's name durable. If a power cut lost the file, the next start would
            // assume that an older release had used the directory.
            let _ = dir.disk().sync_dir(dir.path());
        }

        let file = Mutex::new(file.map(|file| OpenFile { file, stored }));
        let applied_file = Self {
            index: stored.index.into(),
            is_exact: is_exact.into(),
            stopped_at: stored.stopped_at.into(),
            was_inexact,
            file,
        };
        applied_file.write();
        applied_file
    }

    /// Records that the entry at `index` was applied. Call this before sending the entry's replies.
    ///
    /// The `APPLIED` file is normally updated later. It is written at once if its content still
    /// claims that the entry was not applied, because an operator could then skip an acknowledged
    /// command.
    pub(crate) fn advance(&self, index: u64, is_replaying: bool) {
        self.index.fetch_max(index, Ordering::AcqRel);

        // Once the suspected entry has been applied, its commands may no longer be skipped.
        let suspect_index = self.stopped_at.load(Ordering::Acquire);
        if suspect_index != NO_SUSPECT && suspect_index <= index {
            self.stopped_at.store(NO_SUSPECT, Ordering::Release);
            self.write();
        }

        // An exact index must never fall behind. During the replay, write each new index at once.
        // Afterwards, mark the index as inexact, so that later entries need not wait for the file.
        if self.is_exact.load(Ordering::Acquire) {
            let stays_exact = is_replaying && !self.was_inexact;
            self.is_exact.store(stays_exact, Ordering::Release);
            self.write();
        }
    }

    /// Records that a command of the entry at `index` is suspected of crashing or hanging the node,
    /// so that an operator can skip the command.
    pub(crate) fn record_suspect(&self, index: u64, is_replaying: bool) {
        if is_replaying && self.was_inexact {
            self.stopped_at.store(index, Ordering::Release);
            self.write();
        } else {
            self.make_exact();
        }
    }

    /// Writes the applied index to the file, and marks it as exact: no later entry has been
    /// applied. The mark is valid until the node applies the next entry.
    fn make_exact(&self) {
        self.is_exact.store(true, Ordering::Release);
        self.write();
    }

    /// Writes the file for the last time, and closes it. The node must send no replies afterwards.
    pub(crate) fn close(&self, is_replaying: bool) {
        if is_replaying {
            self.write();
        } else {
            self.make_exact();
        }
        *self.file.lock() = None;
    }

    /// Writes the current applied index to the `APPLIED` file, if the file's content is out of
    /// date.
    pub(crate) fn write(&self) {
        let mut guard = self.file.lock();
        let Some(OpenFile { file, stored }) = &mut *guard else { return };

        let is_exact = self.is_exact.load(Ordering::Acquire);
        let stopped_at = self.stopped_at.load(Ordering::Acquire);
        let index = self.index.load(Ordering::Acquire);
        let current_record = AppliedIndex { index, is_exact, stopped_at };
        if current_record == *stored || file.write_at(&current_record.encode(), 0).is_err() {
            return;
        }

        // Fsync if the old content allowed an operator to skip a command and the new content
        // doesn't. Otherwise a power cut could bring the old content back.
        let became_inexact = stored.is_exact && !is_exact;
        let withdrew_suspect = stopped_at < stored.stopped_at;
        let needs_fsync = became_inexact || withdrew_suspect;
        if needs_fsync && file.sync().is_err() {
            // Leave `stored` unchanged, so that the next call tries again.
            return;
        }
        *stored = current_record;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use jeton_core::ids::ClusterId;
    use jeton_storage::data_dir::ExpectedOwner;
    use jeton_storage::disk::{CrashLoss, MemDisk};

    use super::*;

    fn open(disk: &MemDisk) -> DataDir {
        let dir = DataDir::open(Arc::new(disk.clone()), Path::new("/d"), ExpectedOwner::default());
        let dir = dir.unwrap();
        dir.stamp(ClusterId([9; 16]), 1).unwrap();
        dir
    }

    #[test]
    fn recorded_applied_index_is_not_lowered_by_an_interrupted_log_replay() {
        let dir = open(&MemDisk::new());
        let file_while_serving = AppliedFile::open(&dir, false);
        file_while_serving.advance(9, false);
        file_while_serving.write();
        assert_eq!(
            AppliedIndex::read(&dir),
            AppliedIndex { index: 9, is_exact: false, stopped_at: 0 }
        );
        file_while_serving.advance(10, false);

        let file_during_replay = AppliedFile::open(&dir, true);
        assert!(!AppliedIndex::read(&dir).is_exact, "entry 10 was applied, but not recorded");

        // The watchdog suspects that a command of entry 4 will stop the node, but the entry is then
        // applied successfully.
        file_during_replay.record_suspect(4, true);
        assert!(!AppliedIndex::read(&dir).is_exact, "entry 10 must not become skippable");
        file_during_replay.advance(4, true);
        file_during_replay.close(true);
        assert_eq!(
            AppliedIndex::read(&dir),
            AppliedIndex { index: 9, is_exact: false, stopped_at: 0 }
        );

        // One start stops at entry 11. The next start only gets as far as entry 4, and must keep
        // the record that entry 11 stopped the node.
        AppliedFile::open(&dir, true).record_suspect(11, true);
        AppliedFile::open(&dir, true).advance(4, true);
        assert_eq!(
            AppliedIndex::read(&dir),
            AppliedIndex { index: 9, is_exact: false, stopped_at: 11 }
        );
    }

    #[test]
    fn damaged_file_is_not_taken_for_a_missing_one() {
        let dir = open(&MemDisk::new());
        assert_eq!(AppliedIndex::read_intact(&dir).unwrap(), AppliedIndex::default());

        AppliedFile::open(&dir, true).advance(9, true);
        assert_eq!(AppliedIndex::read_intact(&dir).unwrap().index, 9);

        let file = dir.disk().open(&dir.path().join(APPLIED)).unwrap();
        file.write_at(b"garbage", 0).unwrap();
        let error = AppliedIndex::read_intact(&dir).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn applied_index_is_not_trusted_during_replay_after_power_cut() {
        let disk = MemDisk::new();
        AppliedFile::open(&open(&disk), false).advance(9, false);
        disk.crash(CrashLoss::Unsynced);

        let dir = open(&disk);
        AppliedFile::open(&dir, true).advance(4, true);
        assert!(!AppliedIndex::read(&dir).is_exact);
    }

    #[test]
    fn applied_index_is_marked_inexact_after_power_cut_while_serving() {
        let disk = MemDisk::new();
        let dir = open(&disk);
        let applied_file = AppliedFile::open(&dir, true);
        dir.disk().open(&dir.path().join(APPLIED)).unwrap().sync().unwrap();
        dir.disk().sync_dir(dir.path()).unwrap();

        // Entry 5 causes an fsync, because the file must record that its index may be too low from
        // now on. Entry 6 causes no fsync.
        applied_file.advance(5, false);
        applied_file.advance(6, false);
        applied_file.write();

        drop(dir);
        disk.crash(CrashLoss::Unsynced);
        assert_eq!(
            AppliedIndex::read(&open(&disk)),
            AppliedIndex { index: 5, is_exact: false, stopped_at: 0 }
        );
    }

    #[test]
    fn applied_index_has_a_stable_encoding_and_fails_to_decode_if_corrupt() {
        let bytes = AppliedIndex { index: 258, is_exact: true, stopped_at: 0 }.encode();
        assert_eq!(bytes[..10], [1, 1, 0, 0, 0, 0, 0, 0, 1, 2]);
        for offset in 0..bytes.len() {
            let mut corrupt_bytes = bytes.clone();
            corrupt_bytes[offset] ^= 1;
            assert_eq!(AppliedIndex::decode(&corrupt_bytes), None);
            assert_eq!(AppliedIndex::decode(&bytes[..offset]), None);
        }
    }
}
