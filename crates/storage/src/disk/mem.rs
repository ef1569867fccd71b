//! An in-memory disk that tracks synced and unsynced content separately.
//!
//! It simulates the worst behaviour that a real disk may have. After a crash, any subset of the
//! unsynced sectors and directory changes may survive. A failed fsync drops the pending writes, so
//! they stay non-durable even if a later fsync succeeds. Two guarantees remain: a rename is atomic,
//! and so is the write of a single sector.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::{Disk, DiskFile, Lock};

const SECTOR_BYTES: usize = 512;

/// The data that a simulated crash loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashLoss {
    /// No data is lost, as when only the process is killed. Unsynced changes stay unsynced, so a
    /// later crash may still lose them.
    Nothing,
    /// All unsynced changes.
    Unsynced,
    /// The crash loses a random subset of the unsynced changes. The value is the random seed.
    RandomSubset(u64),
}

/// An in-memory disk. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct MemDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of simulated crashes so far. File handles and locks from before the latest crash
    /// are invalid.
    crash_count: u64,
    inodes: Vec<Inode>,
    /// All paths as the running process sees them, including unsynced changes.
    names: BTreeMap<PathBuf, DirectoryEntry>,
    /// The paths that are durable.
    durable_names: BTreeMap<PathBuf, DirectoryEntry>,
    /// Directory changes (creations, renames, removals) that are not durable yet, oldest first.
    unsynced_name_changes: Vec<DirectoryChange>,
    locks: BTreeSet<PathBuf>,
    sync_count: u64,
    /// Number of fsyncs left before they start to fail; `None` if they never fail.
    syncs_left: Option<u64>,
    bytes_max: Option<u64>,
    /// Whether overwriting existing bytes needs free space, as on btrfs and ZFS.
    copies_on_write: bool,
    /// The number of mutating calls that still succeed before all such calls fail; `None` if no
    /// failure is scheduled.
    calls_left: Option<u64>,
    /// Whether `calls_left` has run out, so that all mutating calls fail until the next crash.
    stopped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DirectoryEntry {
    Dir,
    /// A file, with its index in `State::inodes`.
    File(usize),
}

#[derive(Debug)]
struct DirectoryChange {
    dir: PathBuf,
    /// The new target of each path, or `None` if it is removed. A rename changes two paths at once.
    names: Vec<(PathBuf, Option<DirectoryEntry>)>,
}

#[derive(Debug, Default)]
struct Inode {
    /// The bytes that reads return, including unsynced changes.
    content: Vec<u8>,
    /// The bytes that are durable.
    synced_content: Vec<u8>,
    /// The changes since the last fsync, oldest first.
    unsynced_changes: Vec<UnsyncedFileChange>,
    /// An offset at which reads fail with `EIO`.
    broken_offset: Option<u64>,
}

#[derive(Debug)]
enum UnsyncedFileChange {
    Write { at: usize, bytes: Vec<u8> },
    SetLen(usize),
}

#[derive(Debug)]
struct MemFile {
    state: Arc<Mutex<State>>,
    inode: usize,
    crash_count: u64,
}

struct MemLock {
    state: Arc<Mutex<State>>,
    path: PathBuf,
    crash_count: u64,
}

impl MemDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a crash and a restart. File handles and locks from before the crash become
    /// invalid. Injected faults are cleared, but the size limit stays.
    pub fn crash(&self, loss: CrashLoss) {
        let state = &mut *self.state.lock();
        match loss {
            CrashLoss::Nothing => {}
            CrashLoss::Unsynced => state.lose_unsynced(|| false),
            CrashLoss::RandomSubset(seed) => {
                let mut random = Random(seed);
                state.lose_unsynced(|| random.flip_coin());
            }
        }

        state.crash_count += 1;
        state.locks.clear();
        state.syncs_left = None;
        state.calls_left = None;
        state.stopped = false;
    }

    /// Lets `calls` more mutating calls succeed. The next call fails, possibly after taking effect,
    /// and so does every later call until [`MemDisk::crash`].
    pub fn stop_after(&self, calls: u64) {
        self.state.lock().calls_left = Some(calls);
    }

    /// Returns whether the failure that [`MemDisk::stop_after`] scheduled has begun, so that all
    /// mutating calls fail.
    #[must_use]
    pub fn stopped(&self) -> bool {
        self.state.lock().stopped
    }

    /// Makes every fsync fail from now on, and drop the writes that it should have made durable.
    pub fn fail_syncs(&self, fail: bool) {
        // `Some(0)` means that no further fsync may succeed.
        self.state.lock().syncs_left = if fail { Some(0) } else { None };
    }

    /// Lets `syncs` more fsyncs succeed, then fails them like [`MemDisk::fail_syncs`].
    pub fn fail_syncs_after(&self, syncs: u64) {
        self.state.lock().syncs_left = Some(syncs);
    }

    /// Limits the disk to this many bytes; `None` for no limit.
    pub fn limit(&self, bytes_max: Option<u64>) {
        self.state.lock().bytes_max = bytes_max;
    }

    /// Makes overwrites require free space, as on btrfs and ZFS.
    pub fn copy_on_write(&self) {
        self.state.lock().copies_on_write = true;
    }

    /// Returns the total size of all files, in bytes.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.state.lock().used_bytes()
    }

    /// Returns the number of file fsyncs so far.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.state.lock().sync_count
    }

    /// Flips one bit of a file, durably, as a failing disk would.
    pub fn flip_bit(&self, path: &Path, bit: u64) {
        self.damage(path, |bytes| bytes[(bit / 8) as usize] ^= 1 << (bit % 8));
    }

    /// Changes the bytes of a file, durably, as a failing disk would.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn damage(&self, path: &Path, change: impl Fn(&mut Vec<u8>)) {
        let state = &mut *self.state.lock();
        let inode = state.find_inode(path).unwrap_or_else(|| panic!("no file {}", path.display()));
        change(&mut state.inodes[inode].content);
        change(&mut state.inodes[inode].synced_content);
    }

    /// Makes every read that includes `offset` of a file fail with `EIO`, also after a crash.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn break_sector(&self, path: &Path, offset: u64) {
        let state = &mut *self.state.lock();
        let inode = state.find_inode(path).unwrap_or_else(|| panic!("no file {}", path.display()));
        state.inodes[inode].broken_offset = Some(offset);
    }

    /// Returns a file's content including unsynced writes, or `None` if the file doesn't exist.
    #[must_use]
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.state.lock();
        state.find_inode(path).map(|inode| state.inodes[inode].content.clone())
    }

    /// Returns an independent copy of this disk, with all of its content synced.
    #[must_use]
    pub fn fork(&self) -> Self {
        let copy = Self::new();
        {
            let from = self.state.lock();
            let copied_state = &mut *copy.state.lock();
            copied_state.inodes = (from.inodes.iter())
                .map(|inode| Inode {
                    content: inode.content.clone(),
                    synced_content: inode.content.clone(),
                    ..Inode::default()
                })
                .collect();
            copied_state.names.clone_from(&from.names);
            copied_state.durable_names.clone_from(&from.names);
        }
        copy
    }

    fn file_handle(&self, inode: usize, crash_count: u64) -> Arc<dyn DiskFile> {
        Arc::new(MemFile { state: Arc::clone(&self.state), inode, crash_count })
    }
}

impl Disk for MemDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if is_root(dir) {
            return Ok(());
        }

        self.create_dir_all(parent(dir))?;
        if !self.exists(dir)? {
            self.state.lock().update_names(vec![(dir.to_owned(), Some(DirectoryEntry::Dir))])?;
        }
        self.sync_dir(parent(dir))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state.lock();
        state.check_dir(dir)?;
        let children = state.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(children.filter_map(|p| Some(p.file_name()?.to_string_lossy().into_owned())).collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.state.lock().names.contains_key(path))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let state = self.state.lock();
        let inode = state.find_inode(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.file_handle(inode, state.crash_count))
    }

    fn create_new(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        state.check_dir(parent(path))?;
        if state.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }

        let inode = state.inodes.len();
        state.inodes.push(Inode::default());
        state.update_names(vec![(path.to_owned(), Some(DirectoryEntry::File(inode)))])?;
        Ok(self.file_handle(inode, state.crash_count))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        if from.parent() != to.parent() {
            return Err(io::Error::other("renames stay within one directory"));
        }

        let inode = state.find_inode(from).ok_or(io::ErrorKind::NotFound)?;
        state.update_names(vec![
            (from.to_owned(), None),
            (to.to_owned(), Some(DirectoryEntry::File(inode))),
        ])
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.find_inode(path).ok_or(io::ErrorKind::NotFound)?;
        state.update_names(vec![(path.to_owned(), None)])
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.check_dir(dir)?;
        let children: Vec<_> = state.names.keys().filter(|p| p.starts_with(dir)).cloned().collect();
        // The reverse order removes children before their parents.
        children.into_iter().rev().try_for_each(|path| state.update_names(vec![(path, None)]))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let state = &mut *self.state.lock();
        state.check_dir(dir)?;
        let succeeds = state.count_call()?;
        if !succeeds {
            return Err(stopped_error());
        }

        let pending = std::mem::take(&mut state.unsynced_name_changes);
        let (synced, unsynced): (Vec<_>, _) =
            pending.into_iter().partition(|change| change.dir == dir);
        state.unsynced_name_changes = unsynced;
        synced.iter().for_each(|change| apply_names(&mut state.durable_names, change));
        Ok(())
    }

    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        let state = self.state.lock();
        let Some(bytes_max) = state.bytes_max else { return Ok(u64::MAX) };
        Ok(bytes_max.saturating_sub(state.used_bytes()))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Lock>> {
        self.open_or_create(path)?;
        let mut state = self.state.lock();
        if !state.locks.insert(path.to_owned()) {
            return Ok(None);
        }

        let path = path.to_owned();
        let crash_count = state.crash_count;
        let guard = MemLock { state: Arc::clone(&self.state), path, crash_count };
        Ok(Some(Lock { _guard: Box::new(guard) }))
    }
}

impl Drop for MemLock {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if state.crash_count == self.crash_count {
            state.locks.remove(&self.path);
        }
    }
}

impl State {
    /// Simulates a power loss: keeps each unsynced change for which `survives` returns true, then
    /// drops the paths that are no longer reachable.
    fn lose_unsynced(&mut self, mut survives: impl FnMut() -> bool) {
        for change in std::mem::take(&mut self.unsynced_name_changes) {
            if survives() {
                apply_names(&mut self.durable_names, &change);
            }
        }

        // Each sector of an unsynced write survives or is lost independently.
        for inode in &mut self.inodes {
            for change in std::mem::take(&mut inode.unsynced_changes) {
                match change {
                    UnsyncedFileChange::SetLen(len) if survives() => {
                        inode.synced_content.resize(len, 0)
                    }
                    UnsyncedFileChange::SetLen(_) => {}
                    UnsyncedFileChange::Write { at, bytes } => {
                        for (at, sector) in sectors(at, &bytes) {
                            if survives() {
                                write(&mut inode.synced_content, at, sector);
                            }
                        }
                    }
                }
            }
            inode.content.clone_from(&inode.synced_content);
        }

        // A path is lost if one of its parent directories was lost.
        let names = &self.durable_names;
        let is_reachable = |path: &Path| {
            path.ancestors()
                .skip(1)
                .all(|dir| is_root(dir) || names.get(dir) == Some(&DirectoryEntry::Dir))
        };
        let surviving_names = names.iter().filter(|(path, _)| is_reachable(path));
        self.names = surviving_names.map(|(path, dir_entry)| (path.clone(), *dir_entry)).collect();
        self.durable_names = self.names.clone();
    }

    /// Returns the inode of the file at `path`, if there is one.
    fn find_inode(&self, path: &Path) -> Option<usize> {
        match self.names.get(path) {
            Some(DirectoryEntry::File(inode)) => Some(*inode),
            _ => None,
        }
    }

    /// Counts one mutating call towards the failure that [`MemDisk::stop_after`] has scheduled.
    ///
    /// Returns `true` if the call may succeed. Returns `false` if this is the first call that must
    /// fail: the caller may still apply its change, but must return an error. Returns an error for
    /// all later calls.
    fn count_call(&mut self) -> io::Result<bool> {
        if self.stopped {
            return Err(stopped_error());
        }
        match &mut self.calls_left {
            Some(0) => self.stopped = true,
            Some(left) => *left -= 1,
            None => {}
        }
        Ok(!self.stopped)
    }

    /// Atomically adds, replaces or removes entries of one directory.
    fn update_names(&mut self, names: Vec<(PathBuf, Option<DirectoryEntry>)>) -> io::Result<()> {
        let succeeds = self.count_call()?;
        let dir = names.first().map_or(Path::new(""), |(path, _)| parent(path)).to_owned();
        let change = DirectoryChange { dir, names };
        apply_names(&mut self.names, &change);
        self.unsynced_name_changes.push(change);
        if succeeds { Ok(()) } else { Err(stopped_error()) }
    }

    fn check_dir(&self, dir: &Path) -> io::Result<()> {
        if is_root(dir) || self.names.get(dir) == Some(&DirectoryEntry::Dir) {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::NotFound, format!("no directory {}", dir.display())))
    }

    fn used_bytes(&self) -> u64 {
        let files = self.names.values().filter_map(|dir_entry| match dir_entry {
            DirectoryEntry::File(inode) => Some(self.inodes[*inode].content.len() as u64),
            DirectoryEntry::Dir => None,
        });
        files.sum()
    }
}

impl MemFile {
    /// Locks the disk's state. Fails if this file handle was opened before the latest simulated
    /// crash.
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state.lock();
        if state.crash_count != self.crash_count {
            return Err(io::Error::other("opened before the crash"));
        }
        Ok(state)
    }

    fn apply_change(&self, change: UnsyncedFileChange) -> io::Result<()> {
        let state = &mut *self.state()?;
        let succeeds = state.count_call()?;

        let len = state.inodes[self.inode].content.len();
        let added_bytes = match &change {
            UnsyncedFileChange::Write { bytes, .. } if state.copies_on_write => bytes.len(),
            UnsyncedFileChange::Write { at, bytes } => (at + bytes.len()).saturating_sub(len),
            UnsyncedFileChange::SetLen(new) => new.saturating_sub(len),
        };
        if let Some(bytes_max) = state.bytes_max
            && added_bytes > 0
            && state.used_bytes() + added_bytes as u64 > bytes_max
        {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let inode = &mut state.inodes[self.inode];
        apply(&mut inode.content, &change);
        inode.unsynced_changes.push(change);
        if succeeds { Ok(()) } else { Err(stopped_error()) }
    }
}

impl DiskFile for MemFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.state()?;
        if let Some(broken_offset) = state.inodes[self.inode].broken_offset
            && (offset..offset + buffer.len() as u64).contains(&broken_offset)
        {
            return Err(rustix::io::Errno::IO.into());
        }

        let content = &state.inodes[self.inode].content;
        let rest = content.get(offset as usize..).unwrap_or(&[]);
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        // An empty write never extends the file, whatever its offset.
        let write_offset = if bytes.is_empty() { 0 } else { offset as usize };
        self.apply_change(UnsyncedFileChange::Write { at: write_offset, bytes: bytes.to_vec() })
    }

    fn sync(&self) -> io::Result<()> {
        let state = &mut *self.state()?;
        let succeeds = state.count_call()?;
        if !succeeds {
            return Err(stopped_error());
        }

        state.sync_count += 1;
        let inode = &mut state.inodes[self.inode];
        // Take the pending writes first, so that a failed fsync drops them.
        let unsynced_changes = std::mem::take(&mut inode.unsynced_changes);
        if state.syncs_left == Some(0) {
            return Err(io::Error::other("the disk failed to sync"));
        }
        unsynced_changes.iter().for_each(|change| apply(&mut inode.synced_content, change));
        state.syncs_left = state.syncs_left.map(|left| left - 1);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.state.lock().inodes[self.inode].content.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.apply_change(UnsyncedFileChange::SetLen(len as usize))
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let current_len = self.len()? as usize;
        let missing_bytes = (len as usize).saturating_sub(current_len);
        self.apply_change(UnsyncedFileChange::Write {
            at: current_len,
            bytes: vec![0; missing_bytes],
        })
    }
}

fn apply_names(names: &mut BTreeMap<PathBuf, DirectoryEntry>, change: &DirectoryChange) {
    for (path, dir_entry) in &change.names {
        match dir_entry {
            Some(dir_entry) => names.insert(path.clone(), *dir_entry),
            None => names.remove(path),
        };
    }
}

fn apply(content: &mut Vec<u8>, change: &UnsyncedFileChange) {
    match change {
        UnsyncedFileChange::Write { at, bytes } => write(content, *at, bytes),
        UnsyncedFileChange::SetLen(len) => content.resize(*len, 0),
    }
}

fn write(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if content.len() < offset + bytes.len() {
        content.resize(offset + bytes.len(), 0);
    }
    content[offset..offset + bytes.len()].copy_from_slice(bytes);
}

/// Splits a write at sector boundaries.
fn sectors(offset: usize, bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut consumed_bytes = 0;
    std::iter::from_fn(move || {
        let remaining_bytes = bytes.len() - consumed_bytes;
        if remaining_bytes == 0 {
            return None;
        }

        let start = offset + consumed_bytes;
        let piece_len = remaining_bytes.min(SECTOR_BYTES - start % SECTOR_BYTES);
        consumed_bytes += piece_len;
        Some((start, &bytes[consumed_bytes - piece_len..consumed_bytes]))
    })
}

fn stopped_error() -> io::Error {
    io::Error::other("the disk has stopped")
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

fn is_root(dir: &Path) -> bool {
    dir.parent().is_none()
}

/// A SplitMix64 random generator, which chooses the unsynced changes that survive a crash.
struct Random(u64);

impl Random {
    fn flip_coin(&mut self) -> bool {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) & 1 == 1
    }
}
