//! Test fixtures: a state on a simulated disk, and the model to compare it with.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{ReadTables, Tables};
use jeton_storage::disk::{CrashLoss, Disk, MemDisk};
use jeton_storage::encryption::{EncryptedDisk, Keyring};
use jeton_storage::state::{OpenReport, State, StateEngine, StateError, StateMarker, StateOptions};

pub const DIR: &str = "/state";

/// The writes of one log entry: keys with their new values, where `None` removes the row.
pub type Entry = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// The log that the state is replayed from, and the expected rows after each entry.
#[derive(Debug, Default)]
pub struct Log {
    entries: Vec<Entry>,
    states: Vec<BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl Log {
    /// Appends an entry and returns its index, starting at 1.
    pub fn push(&mut self, entry: Entry) -> u64 {
        let mut rows = self.states.last().cloned().unwrap_or_default();
        for (key, value) in &entry {
            match value {
                Some(value) => rows.insert(key.clone(), value.clone()),
                None => rows.remove(key),
            };
        }

        self.entries.push(entry);
        self.states.push(rows);
        self.last()
    }

    pub fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    pub fn rows(&self, index: u64) -> BTreeMap<Vec<u8>, Vec<u8>> {
        match index.checked_sub(1) {
            None => BTreeMap::new(),
            Some(offset) => self.states[usize::try_from(offset).unwrap()].clone(),
        }
    }

    pub fn marker(&self, index: u64) -> StateMarker {
        let add = |sum: u128, (key, value): (&Vec<u8>, &Vec<u8>)| {
            sum.wrapping_add(row_digest(key, value))
        };
        let rows = self.rows(index).iter().fold(0, add);
        StateMarker { index, rows, opaque: Bytes::from(format!("entry {index}")) }
    }

    /// Applies the entry at `index` to `state`.
    pub fn apply(&self, state: &State, index: u64) -> Result<(), StateError> {
        let mut changes = state.begin()?;
        for (key, value) in &self.entries[usize::try_from(index - 1).unwrap()] {
            match value {
                Some(value) => changes.put(key.clone(), value.clone()),
                None => changes.delete(key),
            }
        }
        changes.commit(self.marker(index));
        Ok(())
    }

    /// Applies the entries that the state lacks, as a node does at startup.
    pub fn replay(&self, state: &State) -> Result<(), StateError> {
        let from = state.marker().map_or(0, |marker| marker.index);
        (from + 1..=self.last()).try_for_each(|index| self.apply(state, index))
    }

    /// Asserts that the state's marker and rows match the model at the state's log index.
    pub fn assert_matches(&self, state: &State) {
        let view = state.view();
        let index = view.marker().map_or(0, |marker| marker.index);
        if index > 0 {
            assert_eq!(view.marker(), Some(&self.marker(index)));
        }

        let rows = self.rows(index);
        let scanned_rows = view.scan(b"", &[0xff; 40], usize::MAX).unwrap();
        let expected: Vec<(Bytes, Bytes)> =
            rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        assert_eq!(scanned_rows.len(), expected.len(), "rows at {index}");
        assert!(scanned_rows == expected, "the rows at {index} differ");

        for (key, value) in &rows {
            assert_eq!(view.get(key).unwrap().as_deref(), Some(value.as_slice()));
        }
    }
}

/// A checkpoint callback that reports the log as already fsynced.
pub fn skip_log_sync(_: u64) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    Ok(())
}

thread_local! {
    static KEYRING: RefCell<Option<Arc<Keyring>>> = const { RefCell::new(None) };
}

/// Runs `test` with encryption enabled for the state's files.
pub fn run_encrypted(test: fn()) {
    KEYRING.set(Some(Arc::new(Keyring::fixed(&[[7; 32]], true, [1; 32]))));
    test();
    KEYRING.set(None);
}

/// Returns the number of iterations for a test: `count` for a plaintext state, and an eighth of
/// `count` for an encrypted state. The plaintext run already covers the logic that both share.
pub fn scale_iterations(count: u32) -> u32 {
    if KEYRING.with_borrow(Option::is_some) { count.div_ceil(8) } else { count }
}

/// Returns the stride of bit flip tests. For encrypted files, only a sample of the bits is flipped.
pub fn bit_step() -> usize {
    if KEYRING.with_borrow(Option::is_some) { 53 } else { 1 }
}

/// A simulated machine, whose disk survives restarts of the state.
#[derive(Clone, Debug, Default)]
pub struct SimulatedMachine {
    pub disk: MemDisk,
    /// If set, the state uses the sled engine, with sled's files in this real directory. All other
    /// files stay on the simulated disk.
    pub sled_dir: Option<Arc<tempfile::TempDir>>,
}

impl SimulatedMachine {
    pub fn open(&self) -> Result<(State, OpenReport), StateError> {
        self.open_with(StateOptions::default())
    }

    pub fn open_with(&self, options: StateOptions) -> Result<(State, OpenReport), StateError> {
        let engine = if self.sled_dir.is_some() { StateEngine::Sled } else { StateEngine::Native };
        State::open(self.state_disk(), self.dir(), StateOptions { engine, ..options })
    }

    fn dir(&self) -> &Path {
        self.sled_dir.as_ref().map_or(Path::new(DIR), |dir| dir.path())
    }

    /// Returns the disk as the state sees it, including the encryption layer if enabled.
    pub fn state_disk(&self) -> Arc<dyn Disk> {
        let raw_disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        match KEYRING.with_borrow(Clone::clone) {
            Some(keyring) => Arc::new(EncryptedDisk::new(raw_disk, keyring)),
            None => raw_disk,
        }
    }

    /// Cuts the power. `seed` chooses which unsynced data survives.
    pub fn crash(&self, seed: u64) {
        self.disk.crash(CrashLoss::RandomSubset(seed));
    }

    /// Returns the names of the files in the state's directory.
    pub fn files(&self) -> Vec<String> {
        self.disk.list(self.dir()).unwrap()
    }
}
