//! Tests the Raft log against an in-memory model, with power cuts, kill -9, flipped bits and
//! failing disks.

mod basics;
mod crash;
mod damage;
mod encrypted;
mod faults;
mod growth;
mod kill;
mod model;
mod verification;

use std::cell::RefCell;
use std::path::Path;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use jeton_storage::disk::{Disk, MemDisk};
use jeton_storage::encryption::{EncryptedDisk, Keyring};
use jeton_storage::log::{LogError, LogOptions, LogReport, RaftLog, WriteCallback};

/// Returns options for a log without background threads. Its segments are so small that a few
/// entries fill several of them.
fn small_options() -> LogOptions {
    LogOptions { segment_bytes: 4096, cache_bytes: 512, inline: true, ..LogOptions::default() }
}

/// Returns options with small segments and a flusher thread.
fn threaded_options() -> LogOptions {
    LogOptions { inline: false, ..small_options() }
}

fn dir() -> &'static Path {
    Path::new("/node/log")
}

thread_local! {
    static KEYRING: RefCell<Option<Arc<Keyring>>> = const { RefCell::new(None) };
}

/// Runs `test` with log encryption enabled.
fn run_encrypted(test: fn()) {
    KEYRING.set(Some(Arc::new(Keyring::fixed(&[[7; 32]], true, [1; 32]))));
    test();
    KEYRING.set(None);
}

/// Returns the number of iterations for a test: `count` for a plaintext log, and an eighth of
/// `count` for an encrypted log. The plaintext run already covers the logic that both share.
fn scale_iterations(count: u64) -> u64 {
    if KEYRING.with_borrow(Option::is_some) { count.div_ceil(8) } else { count }
}

fn open_with(disk: &MemDisk, options: LogOptions) -> Result<(RaftLog, LogReport), LogError> {
    let raw_disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let disk = match KEYRING.with_borrow(Clone::clone) {
        Some(keyring) => Arc::new(EncryptedDisk::new(raw_disk, keyring)),
        None => raw_disk,
    };
    RaftLog::open(disk, dir(), options)
}

fn open(disk: &MemDisk) -> (RaftLog, LogReport) {
    open_with(disk, small_options()).unwrap()
}

/// Calls `write` with a completion callback, and waits for the result.
fn wait(write: impl FnOnce(WriteCallback)) -> Result<(), LogError> {
    let (sender, receiver) = mpsc::channel();
    write(Box::new(move |outcome| sender.send(outcome).unwrap()));
    receiver.recv().expect("every callback is called")
}

fn append(log: &RaftLog, first: u64, entries: &[Bytes]) -> Result<(), LogError> {
    wait(|done| log.append(first, entries.to_vec(), done))
}

/// Returns an entry of at least `len` bytes. `version` distinguishes different entries that are
/// written at the same index.
fn entry(index: u64, version: u64, len: usize) -> Bytes {
    let text = format!("entry {index} of {version} ");
    text.bytes().cycle().take(len.max(text.len())).collect()
}

fn entries(first: u64, count: u64) -> Vec<Bytes> {
    (first..first + count).map(|index| entry(index, 0, 100)).collect()
}

/// Reads all entries in small batches.
fn read_all(log: &RaftLog) -> Vec<(u64, Bytes)> {
    let state = log.state();
    let Some((first, last)) = state.first.zip(state.last) else { return Vec::new() };

    let mut all_entries = Vec::new();
    let mut next_index = first;
    while next_index <= last {
        let batch = log.read(next_index, last + 1, 300).unwrap();
        next_index = batch.last().expect("a non-empty range returns an entry").0 + 1;
        all_entries.extend(batch);
    }
    all_entries
}

/// Returns the paths of the segment files, oldest first.
fn segments(disk: &MemDisk) -> Vec<std::path::PathBuf> {
    let names = disk.list(dir()).unwrap();
    names.iter().filter(|name| name.starts_with("log-")).map(|name| dir().join(name)).collect()
}
