//! Fuzz targets for log entries and rows. All nodes apply the same entries and read the same rows,
//! so a panic or an error here would stop the whole cluster.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use jeton_core::backup::{self, BackupSummary};
use jeton_core::codec::{self, DecodeError};
use jeton_core::command::{Command, Entry, Operation};
use jeton_core::ids::{DurationMs, LogIndex, UnixMs};
use jeton_core::inspect;
use jeton_core::level::Level;
use jeton_core::limits::BATCH_COMMANDS_MAX;
use jeton_core::machine::{ApplyError, Machine, StateMeta};
use jeton_core::reply::{ApplyObserver, Event, Reply};
use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{MemTables, Tables as _};

use crate::seeds::read_golden_file;

/// The timestamp that the golden files use.
const GOLDEN_TIMESTAMP: UnixMs = UnixMs(1_800_000_000_000);

/// A reply sink that encodes each reply, to exercise the encoder, and then discards it.
struct DiscardingReplies;

impl ApplyObserver for DiscardingReplies {
    fn wants_replies(&self) -> bool {
        true
    }
    fn reply(&mut self, _: usize, reply: Reply) {
        drop(codec::encode(&reply));
    }
    fn event(&mut self, _: Event) {}
}

/// A state with nearly every kind of row, at the latest level.
static INITIAL_STATE: LazyLock<(StateMeta, MemTables)> = LazyLock::new(|| {
    let mut golden_rows = read_golden_file("rows-1.txt");
    let (_, meta) = golden_rows.pop().expect("the file ends with the counters");
    let mut tables = MemTables::new();
    golden_rows.into_iter().for_each(|(key, value)| tables.put(key, value));

    let mut machine = Machine::restore(&codec::decode(&meta, meta.len()).expect("counters"));
    let raise_level = Operation::RaiseLevel(Level::KNOWN);
    let raise_entry = new_entry(vec![Arc::new(Command {
        tenant: None,
        request: None,
        operation: raise_level,
        caller: None,
    })]);
    machine
        .apply(&mut tables, LogIndex(1_000), &raise_entry, &mut DiscardingReplies)
        .expect("raising the level should succeed");

    (machine.meta().clone(), tables)
});

fn new_entry(commands: Vec<Arc<Command>>) -> Entry {
    Entry::new(GOLDEN_TIMESTAMP, DurationMs(1), commands)
}

/// Puts validated commands into a log entry, asserts that the entry is unchanged after encoding and
/// decoding, and applies it.
pub fn propose(mut commands: Vec<Arc<Command>>) {
    commands.truncate(BATCH_COMMANDS_MAX);
    let entry = new_entry(commands);

    match codec::decode_entry(&codec::encode_entry(&entry)) {
        Ok(decoded) => assert!(decoded == entry, "the entry did not round-trip: {entry:?}"),
        // An entry that is too large to decode is not a bug here, because a real leader never
        // builds such a large batch of commands.
        Err(DecodeError::TooLarge { .. }) => return,
        Err(error) => panic!("{error}: {entry:?}"),
    }

    apply(&entry);
}

/// Applies an entry to a copy of the initial state. Asserts that the state's digest is still
/// correct, and that every row can be decoded.
fn apply(entry: &Entry) {
    let (meta, tables) = &*INITIAL_STATE;
    let mut machine = Machine::restore(meta);
    let mut tables = tables.clone();

    match machine.apply(&mut tables, LogIndex(1_001), entry, &mut DiscardingReplies) {
        Ok(()) => {}
        // A node is expected to stop if an entry raises the level beyond what its release supports.
        Err(ApplyError::UnsupportedLevel(_)) => return,
        Err(error) => panic!("this entry would stop every node: {error}"),
    }

    let digests = tables.rows().map(|(key, value)| row_digest(key, value));
    let digest = digests.fold(0, u128::wrapping_add);
    assert_eq!(digest, machine.meta().rows, "the stored digest does not match the rows");

    for (key, value) in tables.rows() {
        inspect::check(key, value)
            .unwrap_or_else(|error| panic!("{error}: {}", inspect::json(key, value)));
    }
}

/// Decodes the input as a reply and as an entry, and applies the entry. Returns whether the entry
/// was valid.
pub fn fuzz_entry(input: &[u8]) -> bool {
    // Build the initial state in the first call, which is a warm-up whose memory is not measured.
    // Otherwise the state would count towards the memory limit of a real input.
    LazyLock::force(&INITIAL_STATE);
    let _ = codec::decode::<Reply>(input, input.len());
    codec::decode_entry(input).is_ok_and(|entry| {
        apply(&entry);
        true
    })
}

/// Decodes the input as a row (key length, key, value). Returns whether the row was valid.
pub fn fuzz_row(input: &[u8]) -> bool {
    let Some((len, rest)) = input.split_first() else { return false };
    let (key, value) = rest.split_at(rest.len().min(usize::from(*len)));
    let value = Bytes::copy_from_slice(value);

    let readable = inspect::check(key, &value).is_ok();
    let json: serde_json::Value = serde_json::from_str(&inspect::json(key, &value)).expect("JSON");
    assert_eq!(readable, json.get("damaged").is_none(), "{json}");

    // The other row decoders may reject the row, but must not panic.
    let _ =
        (inspect::payload(key, &value), inspect::owning_tenant(key), backup::strip(key, &value));
    let _ = BackupSummary::default().add(key, &value);
    readable
}
