//! Fuzzes log entries and rows. Every node applies and reads the same ones, so a panic or an error
//! here would stop the whole cluster.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use jeton_core::backup::{self, Survey};
use jeton_core::codec::{self, DecodeError};
use jeton_core::command::{Command, Entry, Operation};
use jeton_core::ids::{DurationMs, LogIndex, UnixMs};
use jeton_core::inspect;
use jeton_core::level::Level;
use jeton_core::limits::BATCH_COMMANDS_MAX;
use jeton_core::machine::{ApplyError, Machine, Meta};
use jeton_core::reply::{Event, Replies, Reply};
use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{MemTables, Tables as _};

use crate::seeds::golden;

/// The timestamp that the golden files use.
const STAMP: UnixMs = UnixMs(1_800_000_000_000);

/// Requests replies, encodes them and discards them.
struct DiscardingReplies;

impl Replies for DiscardingReplies {
    fn wants_replies(&self) -> bool {
        true
    }
    fn reply(&mut self, _: usize, reply: Reply) {
        drop(codec::encode(&reply));
    }
    fn event(&mut self, _: Event) {}
}

/// A state with nearly every kind of row, at the latest level.
static STATE: LazyLock<(Meta, MemTables)> = LazyLock::new(|| {
    let mut golden_rows = golden("rows-1.txt");
    let (_, meta) = golden_rows.pop().expect("the file ends with the counters");
    let mut tables = MemTables::new();
    golden_rows.into_iter().for_each(|(key, value)| tables.put(key, value));
    let mut machine = Machine::restore(&codec::decode(&meta, meta.len()).expect("counters"));
    let raise = Operation::RaiseLevel(Level::KNOWN);
    let raise =
        new_entry(vec![Arc::new(Command { tenant: None, request: None, operation: raise })]);
    machine
        .apply(&mut tables, LogIndex(1_000), &raise, &mut DiscardingReplies)
        .expect("it is applied");
    (machine.meta().clone(), tables)
});

fn new_entry(commands: Vec<Arc<Command>>) -> Entry {
    Entry { stamp: STAMP, lease_advance: DurationMs(1), commands }
}

/// Applies commands that a node has admitted. Every node must read the same entry.
pub fn propose(mut commands: Vec<Arc<Command>>) {
    commands.truncate(BATCH_COMMANDS_MAX);
    let entry = new_entry(commands);
    match codec::decode_entry(&codec::encode_entry(&entry)) {
        Ok(read) => assert!(read == entry, "another entry is read: {entry:?}"),
        // Real batches are never this large.
        Err(DecodeError::TooLarge { .. }) => return,
        Err(error) => panic!("{error}: {entry:?}"),
    }
    apply(&entry);
}

/// Applies an entry, and checks the rows that it leaves.
fn apply(entry: &Entry) {
    let (meta, tables) = &*STATE;
    let mut machine = Machine::restore(meta);
    let mut tables = tables.clone();
    match machine.apply(&mut tables, LogIndex(1_001), entry, &mut DiscardingReplies) {
        Ok(()) => {}
        // This release stops where a later one has raised the level.
        Err(ApplyError::UnsupportedLevel(_)) => return,
        Err(error) => panic!("every node stops: {error}"),
    }
    let digests = tables.rows().map(|(key, value)| row_digest(key, value));
    let digest = digests.fold(0, u128::wrapping_add);
    assert_eq!(digest, machine.meta().rows, "the digest is not that of the rows");
    for (key, value) in tables.rows() {
        inspect::check(key, value)
            .unwrap_or_else(|error| panic!("{error}: {}", inspect::json(key, value)));
    }
}

/// Decodes the input as a reply and as an entry, and applies the entry. Returns whether the entry
/// was valid.
pub fn entry(input: &[u8]) -> bool {
    LazyLock::force(&STATE);
    let _ = codec::decode::<Reply>(input, input.len());
    codec::decode_entry(input).is_ok_and(|entry| {
        apply(&entry);
        true
    })
}

/// Decodes the input as a row (key length, key, value). Returns whether the row was valid.
pub fn row(input: &[u8]) -> bool {
    let Some((len, rest)) = input.split_first() else { return false };
    let (key, value) = rest.split_at(rest.len().min(usize::from(*len)));
    let value = Bytes::copy_from_slice(value);
    let readable = inspect::check(key, &value).is_ok();
    let json: serde_json::Value = serde_json::from_str(&inspect::json(key, &value)).expect("JSON");
    assert_eq!(readable, json.get("damaged").is_none(), "{json}");
    let _ = (inspect::payload(key, &value), inspect::tenant_of(key), backup::strip(key, &value));
    let _ = Survey::default().add(key, &value);
    readable
}
