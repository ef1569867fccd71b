//! fjall and redb behind the state machine's tables, with their default settings but for the cache.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use jeton_core::command::Operation;
use jeton_core::tables::{MemTables, PINNED_END, ReadTables, Tables, TablesError};
use redb::ReadableTable as _;

use crate::work::Work;
use crate::{Engine, MEMORY_BYTES, Result};

/// Entries between two syncs: about as many as between two of Jeton's checkpoints.
const SYNC_EVERY: u64 = 1_000;

type Writes = BTreeMap<Vec<u8>, Option<Bytes>>;

/// Collects the writes of one entry. As in Jeton, pinned rows are read from memory.
struct EntryRows<'a, F> {
    read: F,
    pinned: &'a mut MemTables,
    writes: Writes,
}

impl<F: Fn(&[u8]) -> Result<Option<Bytes>>> ReadTables for EntryRows<'_, F> {
    fn get(&self, key: &[u8]) -> std::result::Result<Option<Bytes>, TablesError> {
        match self.writes.get(key) {
            Some(written) => Ok(written.clone()),
            None if key[0] < PINNED_END => self.pinned.get(key),
            None => (self.read)(key).map_err(TablesError),
        }
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
    ) -> std::result::Result<Vec<(Bytes, Bytes)>, TablesError> {
        assert!(to[0] < PINNED_END, "this work scans only pinned rows");
        self.pinned.scan(from, to, rows_max)
    }
}

impl<F: Fn(&[u8]) -> Result<Option<Bytes>>> Tables for EntryRows<'_, F> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        if key[0] < PINNED_END {
            self.pinned.put(key.clone(), value.clone());
        }
        self.writes.insert(key, Some(value.into()));
    }

    fn delete(&mut self, key: &[u8]) {
        self.pinned.delete(key);
        self.writes.insert(key.to_vec(), None);
    }
}

/// Applies an entry. Returns its writes, and whether it is time to sync.
fn evaluate(
    work: &mut Work,
    operations: Vec<Operation>,
    pinned: &mut MemTables,
    read: impl Fn(&[u8]) -> Result<Option<Bytes>>,
) -> Result<(Writes, bool)> {
    let mut rows = EntryRows { read, pinned, writes: Writes::new() };
    let marker = work.apply(&mut rows, operations)?;
    Ok((rows.writes, marker.index.is_multiple_of(SYNC_EVERY)))
}

pub struct Fjall {
    database: fjall::Database,
    rows: fjall::Keyspace,
    pinned: MemTables,
}

impl Fjall {
    pub fn open(dir: &Path) -> Result<Self> {
        let database = fjall::Database::builder(dir).cache_size(MEMORY_BYTES as u64).open()?;
        let rows = database.keyspace("rows", fjall::KeyspaceCreateOptions::default)?;
        Ok(Self { database, rows, pinned: MemTables::new() })
    }
}

impl Engine for Fjall {
    fn apply(&mut self, work: &mut Work, operations: Vec<Operation>) -> Result<()> {
        let read = |key: &[u8]| Ok(self.rows.get(key)?.map(Bytes::from_owner));
        let (writes, syncs) = evaluate(work, operations, &mut self.pinned, read)?;
        let mut batch = self.database.batch();
        for (key, value) in writes {
            match value {
                Some(value) => batch.insert(&self.rows, key, &value[..]),
                None => batch.remove(&self.rows, key),
            }
        }
        Ok(batch.durability(syncs.then_some(fjall::PersistMode::SyncData)).commit()?)
    }
}

pub struct Redb {
    database: redb::Database,
    pinned: MemTables,
}

impl Redb {
    pub fn open(dir: &Path) -> Result<Self> {
        let database =
            redb::Builder::new().set_cache_size(MEMORY_BYTES).create(dir.join("rows"))?;
        Ok(Self { database, pinned: MemTables::new() })
    }
}

impl Engine for Redb {
    fn apply(&mut self, work: &mut Work, operations: Vec<Operation>) -> Result<()> {
        let mut transaction = self.database.begin_write()?;
        let mut rows =
            transaction.open_table(redb::TableDefinition::<&[u8], &[u8]>::new("rows"))?;
        let read = |key: &[u8]| Ok(rows.get(key)?.map(|it| Bytes::copy_from_slice(it.value())));
        let (writes, syncs) = evaluate(work, operations, &mut self.pinned, read)?;
        for (key, value) in writes {
            match value {
                Some(value) => rows.insert(&key[..], &value[..])?,
                None => rows.remove(&key[..])?,
            };
        }
        drop(rows);
        if !syncs {
            transaction.set_durability(redb::Durability::None)?;
        }
        Ok(transaction.commit()?)
    }
}
