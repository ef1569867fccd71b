//! The storage that stories (test scripts) run against. This crate's tests use in-memory tables,
//! and the storage crate runs the same stories on disk.

use bytes::Bytes;
use jeton_core::command::Entry;
use jeton_core::error::Error;
use jeton_core::ids::LogIndex;
use jeton_core::machine::{Machine, StateMeta};
use jeton_core::reply::{ApplyObserver, Refusal};
use jeton_core::tables::{MemTables, ReadTables, TablesError};

/// A state machine and its tables.
pub trait Store: ReadTables {
    /// Returns the state machine's metadata.
    fn meta(&self) -> &StateMeta;

    /// Applies the next entry and stores its changes.
    fn apply<R: ApplyObserver>(&mut self, index: LogIndex, entry: &Entry, replies: &mut R);

    /// Runs after each command of a test script. A store on disk can use this hook to discard its
    /// in-memory state, as a restart would.
    fn after_command(&mut self) {}

    /// Returns all rows in ascending key order.
    fn rows(&self) -> Vec<(Bytes, Bytes)> {
        // Scan the whole key range: 600 bytes of 0xff sort after the key of every row.
        self.scan(b"", &[0xff; 600], usize::MAX).unwrap()
    }
}

/// An in-memory store.
#[derive(Default)]
pub struct Memory {
    machine: Machine,
    tables: MemTables,
}

impl ReadTables for Memory {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, TablesError> {
        self.tables.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, TablesError> {
        self.tables.scan(from, to, rows_max)
    }
}

impl Store for Memory {
    fn meta(&self) -> &StateMeta {
        self.machine.meta()
    }

    fn apply<R: ApplyObserver>(&mut self, index: LogIndex, entry: &Entry, replies: &mut R) {
        self.machine.apply(&mut self.tables, index, entry, replies).unwrap();
    }
}

/// Returns the refusal of a failed read. Panics on a storage error, which no story should cause.
pub fn unwrap_refusal(error: Error) -> Refusal {
    error.refusal().unwrap()
}
