//! Reads of uncommitted writes, and of rows before, during and after their checkpoint.

use std::collections::BTreeMap;

use bytes::Bytes;
use jeton_core::tables::{ReadTables, Tables};
use proptest::prelude::*;

use super::world::{Entry, Log, SimulatedMachine, skip_log_sync};

fn rows(found: Vec<(Bytes, Bytes)>) -> Vec<(Vec<u8>, Vec<u8>)> {
    found.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

fn model_scan(
    model: &BTreeMap<Vec<u8>, Vec<u8>>,
    from: &[u8],
    to: &[u8],
    rows_max: usize,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let rows_in_range =
        model.iter().filter(|(key, _)| from <= key.as_slice() && key.as_slice() < to);
    rows_in_range.take(rows_max).map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Generates short keys, both for rows that always stay in memory (pinned rows) and for other rows.
fn small_key() -> impl Strategy<Value = Vec<u8>> {
    (prop_oneof![0x02_u8..0x07, 0x3e_u8..0x43], proptest::option::of(0_u8..12)).prop_map(
        |(first, second)| {
            let mut key = vec![first];
            key.extend(second);
            key
        },
    )
}

fn small_entry(writes_max: usize) -> impl Strategy<Value = Entry> {
    let value = prop_oneof![Just(None), any::<[u8; 2]>().prop_map(|v| Some(v.to_vec()))];
    proptest::collection::vec((small_key(), value), 0..writes_max)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn scan_merges_checkpointed_buffered_and_uncommitted_rows_in_key_order(
        in_rows in small_entry(60),
        frozen in small_entry(30),
        active in small_entry(30),
        own in small_entry(30),
        scans in proptest::collection::vec((small_key(), small_key(), 0_usize..40), 1..8),
    ) {
        let machine = SimulatedMachine::default();
        let (state, _) = machine.open().unwrap();
        let mut log = Log::default();

        // Put one log entry into each storage layer: a redo file, the read-only buffer of an
        // unfinished checkpoint, and the buffer of recent writes.
        let first = log.push(in_rows);
        log.apply(&state, first).unwrap();
        state.checkpoint(&skip_log_sync).unwrap();

        let second = log.push(frozen);
        log.apply(&state, second).unwrap();
        // Make a checkpoint fail on a full disk. Its writes then remain in memory, in the frozen
        // (read-only) buffer.
        machine.disk.limit(Some(machine.disk.used()));
        prop_assert!(state.checkpoint(&skip_log_sync).unwrap_err().is_disk_full());

        let third = log.push(active);
        log.apply(&state, third).unwrap();

        // The last entry stays uncommitted, so only `changes` may see it.
        let mut changes = state.begin().unwrap();
        let mut with_own = log.rows(third);
        for (key, value) in &own {
            match value {
                Some(value) => {
                    changes.put(key.clone(), value.clone());
                    with_own.insert(key.clone(), value.clone());
                }
                None => {
                    changes.delete(key);
                    with_own.remove(key);
                }
            }
        }

        // Run each scan twice, so that the second run uses the empty ranges that the first
        // recorded.
        for (from, to, rows_max) in scans.iter().chain(&scans) {
            let scanned_rows = rows(changes.scan(from, to, *rows_max).unwrap());
            prop_assert_eq!(scanned_rows, model_scan(&with_own, from, to, *rows_max));
            let scanned_rows = rows(state.view().scan(from, to, *rows_max).unwrap());
            prop_assert_eq!(scanned_rows, model_scan(&log.rows(third), from, to, *rows_max));
        }

        for (key, _) in &own {
            let actual_value = changes.get(key).unwrap().map(|value| value.to_vec());
            prop_assert_eq!(actual_value.as_ref(), with_own.get(key));
        }

        drop(changes);
        log.assert_matches(&state);
        machine.disk.limit(None);
        state.checkpoint(&skip_log_sync).unwrap();
        log.assert_matches(&state);
    }
}

#[test]
fn writes_of_an_entry_are_discarded_if_it_is_dropped_without_a_commit() {
    let (state, _) = SimulatedMachine::default().open().unwrap();
    let mut changes = state.begin().unwrap();
    changes.put(b"\x50a".to_vec(), b"1".to_vec());
    assert_eq!(changes.get(b"\x50a").unwrap().unwrap(), "1");

    drop(changes);
    assert_eq!(state.view().get(b"\x50a").unwrap(), None);
    assert_eq!(state.marker(), None);
}

#[test]
fn scan_skips_a_range_of_removed_rows_but_finds_rows_written_there_later() {
    let (state, _) = SimulatedMachine::default().open().unwrap();
    let mut log = Log::default();
    let key = |number: u32| [b"\x60".as_slice(), &number.to_be_bytes()].concat();
    let index = log.push((0..2_000).map(|number| (key(number), Some(vec![1]))).collect());
    log.apply(&state, index).unwrap();
    state.checkpoint(&skip_log_sync).unwrap();

    // Remove rows from the front, as a sweep does. The scans record that range as empty.
    for batch in 0..19 {
        let removed_range = batch * 100..(batch + 1) * 100;
        let index = log.push(removed_range.map(|number| (key(number), None)).collect());
        log.apply(&state, index).unwrap();
        let next = state.view().scan(b"\x60", b"\x61", 3).unwrap();
        assert_eq!(next[0].0, key((batch + 1) * 100));
    }

    // A scan must find rows that are written into the range that was recorded as empty.
    let index = log.push(vec![(key(7), Some(vec![2])), (key(1_500), Some(vec![3]))]);
    log.apply(&state, index).unwrap();
    let next = rows(state.view().scan(b"\x60", b"\x61", 3).unwrap());
    let expected = vec![(key(7), vec![2]), (key(1_500), vec![3]), (key(1_900), vec![1])];
    assert_eq!(next, expected);
    log.assert_matches(&state);
}

#[test]
#[should_panic(expected = "one writer")]
fn second_concurrent_writer_panics() {
    let (state, _) = SimulatedMachine::default().open().unwrap();
    let _first = state.begin().unwrap();
    let _second = state.begin();
}
