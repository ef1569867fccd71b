//! Opening a base through its index file yields the same rows, and still detects corruption.

use std::path::{Path, PathBuf};

use jeton_core::tables::ReadTables as _;
use jeton_storage::state::{OpenReport, State, StateError, StateOptions};

use super::world::{DIR, Log, SimulatedMachine, skip_log_sync};

fn key(number: u8) -> Vec<u8> {
    vec![0x50, number]
}

/// Returns a log whose first entry writes enough rows for several frames. Three more entries remove
/// some of those rows, and change pinned rows.
fn log(filler: u8) -> Log {
    let mut log = Log::default();
    log.push((0..40).map(|number| (key(number), Some(vec![filler; 1_000]))).collect());
    for number in 0..3 {
        let pinned_rows =
            [(vec![0x10, number + 1], Some(vec![filler])), (vec![0x10, number], None)];
        log.push(pinned_rows.into_iter().chain([(key(number * 15), None)]).collect());
    }
    log
}

fn open(world: &SimulatedMachine) -> (State, OpenReport) {
    world.open_with(StateOptions { indexed_bytes_min: Some(0), ..StateOptions::default() }).unwrap()
}

/// Builds base files with index files at log entries 2 and 3, and then runs a checkpoint.
fn run_workload(state: &State, log: &Log) -> Result<(), StateError> {
    for index in 1..=4 {
        log.apply(state, index)?;
        state.checkpoint(&skip_log_sync)?;
        if matches!(index, 2 | 3) {
            state.build_base()?;
            assert!(state.base_needs_maintenance());
            state.maintain_base()?;
        }
    }
    Ok(())
}

fn populated_world(log: &Log) -> SimulatedMachine {
    let machine = SimulatedMachine::default();
    run_workload(&open(&machine).0, log).unwrap();
    machine
}

fn path(kind: &str) -> PathBuf {
    Path::new(DIR).join(format!("{kind}-{:020}{}", 3, if kind == "index" { ".tmp" } else { "" }))
}

fn file_bits(world: &SimulatedMachine, kind: &str) -> u64 {
    world.disk.content(&path(kind)).unwrap().len() as u64 * 8
}

#[test]
pub fn startup_uses_the_index_file_and_verifies_the_base_afterwards() {
    let log = log(1);
    let machine = populated_world(&log);
    assert_eq!(machine.files().iter().filter(|name| name.starts_with("index-")).count(), 1);

    // The report has no row count, which shows that the index file was used.
    let (state, report) = open(&machine);
    assert_eq!(report, OpenReport { applied: Some(log.marker(4)), ..OpenReport::default() });
    log.assert_matches(&state);

    assert!(state.base_needs_maintenance());
    state.maintain_base().unwrap();
    assert!(!state.base_needs_maintenance());

    assert_eq!(state.build_base().unwrap().unwrap().marker, log.marker(4));
    log.assert_matches(&state);
}

#[test]
pub fn power_cut_at_any_disk_call_loses_at_most_the_index_file() {
    let log = log(1);
    for calls in 0.. {
        let machine = SimulatedMachine::default();
        let (state, _) = open(&machine);
        machine.disk.stop_after(calls);
        let result = run_workload(&state, &log);
        let checkpointed_index = state.checkpointed();
        drop(state);
        machine.crash(calls);

        let (state, report) = open(&machine);
        assert!(
            state.checkpointed() >= checkpointed_index && report.findings.is_empty(),
            "call {calls}"
        );
        log.assert_matches(&state);
        if result.is_ok() {
            break;
        }
    }
}

#[test]
fn corrupt_or_mismatched_index_file_is_replaced() {
    let log = log(1);
    let machine = populated_world(&log);

    // The report only has a row count if startup ignored the index file and read the whole base
    // file. `maintain_base` then writes a new index file.
    let assert_index_is_rebuilt = || {
        let (state, report) = open(&machine);
        assert_eq!((report.applied, report.rows), (Some(log.marker(4)), Some(38)));
        log.assert_matches(&state);
        state.maintain_base().unwrap();
    };

    for bit in (0..file_bits(&machine, "index")).step_by(7) {
        machine.disk.flip_bit(&path("index"), bit);
        assert_index_is_rebuilt();
    }

    // An intact index file of a different base file must be ignored, too.
    let foreign_content = populated_world(&self::log(2)).disk.content(&path("index")).unwrap();
    machine.disk.damage(&path("index"), |content| *content = foreign_content.clone());
    assert_index_is_rebuilt();
}

#[test]
fn base_corruption_detected_at_run_time_is_repaired() {
    let log = log(1);

    // Each of these operations must detect corruption that the startup has missed. The first two
    // repair it at once, and the others leave that to the next start.
    let detectors: [fn(&State) -> bool; 4] = [
        |state| state.maintain_base().is_ok(),
        |state| state.build_base().is_ok(),
        |state| state.view().scan(&key(0), &key(99), 99).is_err(),
        |state| state.remove_older_files().is_err(),
    ];

    let mut late_detections = 0;
    for bit in (0..file_bits(&populated_world(&log), "base")).step_by(13) {
        let machine = populated_world(&log);
        machine.disk.flip_bit(&path("base"), bit);

        let (mut state, mut report) = open(&machine);
        if !report.rebuilt {
            let detector = late_detections % detectors.len();
            assert!(detectors[detector](&state), "bit {bit}");
            late_detections += 1;
            (state, report) = open(&machine);
            assert_eq!(report.rebuilt, detector >= 2, "bit {bit}");
        }

        assert_eq!(report.applied, Some(log.marker(4)), "bit {bit}");
        log.assert_matches(&state);
    }

    assert!(late_detections > 30, "{late_detections}");
}
