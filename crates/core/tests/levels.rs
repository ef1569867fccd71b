//! Tests the cluster's level. A log entry raises the level, and nothing lowers it. A node stops if
//! its release doesn't support the level in force.

use std::sync::Arc;

use jeton_core::backup::{self, BackupSummary};
use jeton_core::command::{Command, Entry, Operation};
use jeton_core::ids::{DurationMs, LogIndex, UnixMs};
use jeton_core::level::{self, Level, UnsupportedLevel};
use jeton_core::machine::{ApplyError, Machine};
use jeton_core::reply::{ApplyObserver, Event, Reply, Success};
use jeton_core::tables::{MemTables, Tables as _};
use jeton_core::{codec, inspect};

use crate::fixture::State;

/// A level that only a future release supports.
const FUTURE_LEVEL: Level = Level(Level::KNOWN.0 + 1);

struct DiscardedReplies;

impl ApplyObserver for DiscardedReplies {
    fn wants_replies(&self) -> bool {
        false
    }
    fn reply(&mut self, _: usize, _: Reply) {}
    fn event(&mut self, _: Event) {}
}

fn entry(operation: Operation) -> Entry {
    let command = Command { tenant: None, request: None, operation, caller: None };
    let commands = vec![Arc::new(command)];
    Entry::new(UnixMs(1), DurationMs(0), commands)
}

fn apply(
    machine: &mut Machine,
    tables: &mut MemTables,
    index: u64,
    operation: Operation,
) -> Result<(), ApplyError> {
    machine.apply(tables, LogIndex(index), &entry(operation), &mut DiscardedReplies)
}

#[test]
fn a_level_is_raised_and_never_lowered() {
    let mut state = State::new();
    state.machine = Machine::restore(state.machine.meta()).with_supported_level(FUTURE_LEVEL);
    assert_eq!(level::in_force(&state.tables).unwrap(), Level::FIRST);

    let initial_rows = state.tables.clone();
    for (requested_level, in_force) in [(0, 0), (2, 2), (1, 2), (2, 2)] {
        let done = state.execute(Operation::RaiseLevel(Level(requested_level)));
        assert_eq!(done, Ok(Success::LevelInForce(Level(in_force))), "raised to {requested_level}");
        assert_eq!(state.machine.level(), Some(Level(in_force)));
        assert_eq!(level::in_force(&state.tables).unwrap(), Level(in_force));
        assert_eq!(state.tables == initial_rows, in_force == 0, "the first level has no row");
    }

    // The state's digest must include the row that stores the level.
    let row_digests =
        state.tables.rows().map(|(key, value)| jeton_core::tables::digest::row_digest(key, value));
    assert_eq!(row_digests.fold(0, u128::wrapping_add), state.machine.meta().rows);
}

#[test]
fn older_release_refuses_entry_and_state_of_a_newer_level() {
    let mut machine = Machine::new().with_supported_level(FUTURE_LEVEL);
    let mut tables = MemTables::new();
    let mut older_release_machine = Machine::new();
    let expected = UnsupportedLevel { in_force: FUTURE_LEVEL, known: Level::KNOWN };

    let error =
        apply(&mut older_release_machine, &mut tables, 1, Operation::RaiseLevel(FUTURE_LEVEL))
            .unwrap_err();
    assert!(matches!(error, ApplyError::UnsupportedLevel(actual) if actual == expected), "{error}");
    assert_eq!(tables, MemTables::new(), "nothing was written");

    apply(&mut machine, &mut tables, 1, Operation::RaiseLevel(FUTURE_LEVEL)).unwrap();

    // Start an older release on the state that the newer release wrote.
    let mut older_release_machine = Machine::restore(machine.meta());
    let error = apply(&mut older_release_machine, &mut tables, 2, Operation::DigestAt).unwrap_err();
    assert!(matches!(error, ApplyError::UnsupportedLevel(actual) if actual == expected), "{error}");
    let message = error.to_string();
    assert!(message.contains("start the release that the other members run"), "{message}");

    // The newer release applies the next entry.
    let mut restarted_machine = Machine::restore(machine.meta()).with_supported_level(FUTURE_LEVEL);
    apply(&mut restarted_machine, &mut tables, 2, Operation::DigestAt).unwrap();
    assert_eq!(restarted_machine.level(), Some(FUTURE_LEVEL));
}

#[test]
fn backup_preserves_the_cluster_level_and_rows_of_a_newer_level_are_not_decoded() {
    let mut state = State::new();
    state.execute(Operation::RaiseLevel(Level::KNOWN)).unwrap();

    let mut backup_summary = BackupSummary::default();
    for (key, value) in state.tables.rows() {
        let stripped_row = backup::strip(key, value).unwrap();
        stripped_row.into_iter().for_each(|value| backup_summary.add(key, &value).unwrap());
    }
    assert_eq!(backup_summary.level, Level::KNOWN);

    let mut newer_release_machine = Machine::new().with_supported_level(FUTURE_LEVEL);
    let mut tables = MemTables::new();
    apply(&mut newer_release_machine, &mut tables, 1, Operation::RaiseLevel(FUTURE_LEVEL)).unwrap();

    // The level's row sorts first, so the row of an unknown kind is no error.
    tables.put(vec![0x3f, 0, 0], vec![9, 9, 9]);
    let mut newer_summary = BackupSummary::default();
    tables.rows().for_each(|(key, value)| newer_summary.add(key, value).unwrap());
    assert!(newer_summary.has_newer_level() && !backup_summary.has_newer_level());
    assert_eq!(newer_summary.rows, tables.rows().count() as u64);
}

#[test]
fn unknown_row_kind_error_mentions_a_newer_release() {
    // No kind of row has the tag 0x3f.
    let key = [0x3f, 0, 0];
    let value = vec![9, 9, 9].into();
    let error = inspect::check(&key, &value).unwrap_err();
    assert!(error.to_string().contains("a newer release wrote it"), "{error}");
    assert!(inspect::json(&key, &value).contains("a newer release wrote it"));
}

#[test]
fn unknown_operation_error_mentions_a_newer_release() {
    let mut bytes = codec::encode_entry(&entry(Operation::RaiseLevel(Level(1)))).to_vec();
    // The operation's tag is the byte before the level.
    let tag_offset = bytes.len() - 2;
    assert_eq!(codec::decode_entry(&bytes).unwrap(), entry(Operation::RaiseLevel(Level(1))));

    bytes[tag_offset] = 250;
    let error = codec::decode_entry(&bytes).unwrap_err();
    assert!(error.to_string().contains("a newer release wrote it"), "{error}");
}
