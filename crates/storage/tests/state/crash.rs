//! Cuts the power after every disk call, including the calls made during recovery.

use jeton_storage::disk::{CrashLoss, Disk};
use jeton_storage::state::{State, StateError};
use rand::{RngCore, SeedableRng};

use super::world::{Entry, Log, SimulatedMachine, scale_iterations, skip_log_sync};

/// The progress and the result of one run of the workload.
struct WorkloadOutcome {
    /// The index up to which the log is purged.
    purged_index: u64,
    /// The index of the last acknowledged checkpoint.
    checkpointed_index: u64,
    result: Result<(), StateError>,
}

/// Runs two checkpoints, a base build, a checkpoint, a snapshot install and a final checkpoint.
fn run_workload(
    machine: &SimulatedMachine,
    state: &State,
    log: &Log,
    snapshot: &[u8],
) -> WorkloadOutcome {
    let mut outcome = WorkloadOutcome { purged_index: 0, checkpointed_index: 0, result: Ok(()) };
    outcome.result = run_workload_steps(machine, state, log, snapshot, &mut outcome);
    outcome
}

fn run_workload_steps(
    machine: &SimulatedMachine,
    state: &State,
    log: &Log,
    snapshot: &[u8],
    outcome: &mut WorkloadOutcome,
) -> Result<(), StateError> {
    for index in 1..=6 {
        log.apply(state, index)?;
        if index % 2 == 0 {
            outcome.checkpointed_index = state.checkpoint(&skip_log_sync)?.unwrap().index;
        }
        if index == 4 {
            outcome.purged_index = state.build_base()?.unwrap().marker.index;
        }
    }

    // The node falls behind after entry 7, and installs a snapshot at index 10.
    log.apply(state, 7)?;
    let file = state.incoming_path(10);
    if super::model::receive(machine, snapshot, &file).is_err() {
        return Err(StateError::Stopped("receiving failed".into()));
    }
    let installed = state.install(&file)?;
    assert_eq!(installed, log.marker(10));
    outcome.purged_index = 10;
    outcome.checkpointed_index = 10;

    log.apply(state, 11)?;
    outcome.checkpointed_index = state.checkpoint(&skip_log_sync)?.unwrap().index;
    Ok(())
}

/// Returns a log of 11 entries, and another node's base file at index 10.
fn log_and_snapshot() -> (Log, Vec<u8>) {
    let mut log = Log::default();
    let key = |first: u8, number: u64| vec![first, u8::try_from(number % 4).unwrap()];
    let entry = |number: u64| {
        vec![
            (key(0x10, number), Some(vec![1; 10])),
            (key(0x50, number), Some(number.to_be_bytes().to_vec())),
            (key(0x50, number + 2), None),
            (b"\x60large".to_vec(), Some(vec![u8::try_from(number).unwrap(); 20_000])),
        ]
    };

    for number in 1..=10 {
        log.push(entry(number));
    }
    let snapshot = super::model::build_remote_base(&log);
    log.push(entry(11));
    (log, snapshot)
}

/// At each crash point, several seeds choose which unsynced data is lost.
#[test]
pub fn a_crash_at_any_call_of_the_disk_loses_nothing() {
    let (log, snapshot) = log_and_snapshot();
    let crashes: u32 =
        (0..scale_iterations(8)).map(|seed| crash_at_each_call(seed.into(), &log, &snapshot)).sum();
    assert!(crashes > scale_iterations(500), "only {crashes} crashes were tested");
}

/// After a kill, recovery may use files that are only in the page cache. It must make them durable,
/// because the node may purge its log before the power fails.
#[test]
pub fn recovered_state_survives_a_later_power_cut() {
    let (log, snapshot) = log_and_snapshot();
    for calls in 0.. {
        let machine = SimulatedMachine::default();
        let (state, _) = machine.open().unwrap();
        machine.disk.stop_after(calls);
        let outcome = run_workload(&machine, &state, &log, &snapshot);
        drop(state);

        machine.disk.crash(CrashLoss::Nothing);
        let (_, after_kill) = machine.open().unwrap();

        machine.disk.crash(CrashLoss::Unsynced);
        let (_, after_power_cut) = machine.open().unwrap();
        assert_eq!(after_kill.applied, after_power_cut.applied, "killed at call {calls}");

        if outcome.result.is_ok() {
            break;
        }
    }
}

/// Tests every combination of a crash during the workload and a second crash during the recovery.
/// Returns the number of combinations.
fn crash_at_each_call(seed: u64, log: &Log, snapshot: &[u8]) -> u32 {
    let mut crashes = 0;
    for calls in 0.. {
        let mut completed = false;
        for recovery_calls in 0.. {
            let machine = SimulatedMachine::default();
            let (state, _) = machine.open().unwrap();
            machine.disk.stop_after(calls);
            let outcome = run_workload(&machine, &state, log, snapshot);
            drop(state);
            completed = outcome.result.is_ok();
            machine.crash(seed << 32 | (calls * 1_000 + recovery_calls));

            // Crash a second time during the recovery, once at each of the recovery's disk calls.
            machine.disk.stop_after(recovery_calls);
            let interrupted_open = machine.open();
            let recovery_completed = interrupted_open.is_ok();
            drop(interrupted_open);
            machine.crash(seed << 33 | (calls * 7_777 + recovery_calls));

            let (state, report) = machine.open().unwrap();
            let applied_index = report.applied.as_ref().map_or(0, |marker| marker.index);
            assert!(
                applied_index >= outcome.purged_index
                    && applied_index >= outcome.checkpointed_index,
                "crash at {calls} and {recovery_calls}: {report:?}"
            );

            let base = state.base().map_or(0, |base| base.marker.index);
            assert!(base <= applied_index, "the base file is ahead of the state");
            // The node never applied entries 8 to 10 itself. So if its state has reached index 10,
            // it must also have the installed snapshot as its base file.
            assert!(
                applied_index < 10 || base >= 10,
                "crash at {calls} and {recovery_calls}: {report:?}"
            );
            log.assert_matches(&state);

            // The recovered state must be able to catch up, and to survive another crash.
            log.replay(&state).unwrap();
            log.assert_matches(&state);
            state.checkpoint(&skip_log_sync).unwrap();
            drop(state);
            machine.crash(0);

            let (state, report) = machine.open().unwrap();
            assert_eq!(report.applied, Some(log.marker(11)));
            assert!(!report.rebuilt, "crash at {calls} and {recovery_calls}: {report:?}");
            log.assert_matches(&state);

            crashes += 1;
            if recovery_completed {
                break;
            }
        }
        if completed {
            break;
        }
    }
    crashes
}

/// Raft stalls during an install, so all work that depends on the base's size must happen earlier,
/// when the base is received.
#[test]
fn install_does_not_reread_the_received_base() {
    let (log, snapshot) = log_and_snapshot();
    let machine = SimulatedMachine::default();
    let (state, _) = machine.open().unwrap();
    log.apply(&state, 1).unwrap();

    let file = state.incoming_path(10);
    super::model::receive(&machine, &snapshot, &file).unwrap();
    drop(state.receive(&file).unwrap());
    let received_base = state.receive(&file).unwrap();
    assert_eq!(*received_base.marker(), log.marker(10));

    // Zero the file, so that the install would fail if it read the file again.
    machine.disk.damage(&file, |content| content.fill(0));
    assert_eq!(state.install_received(received_base).unwrap(), log.marker(10));
}

#[test]
fn a_failed_sync_stops_the_store() {
    let (log, _) = log_and_snapshot();
    let machine = SimulatedMachine::default();
    let (state, _) = machine.open().unwrap();
    log.apply(&state, 1).unwrap();

    machine.disk.fail_syncs(true);
    assert!(state.checkpoint(&skip_log_sync).is_err());

    machine.disk.fail_syncs(false);
    assert!(matches!(state.checkpoint(&skip_log_sync), Err(StateError::Stopped(_))));
    assert!(matches!(state.begin(), Err(StateError::Stopped(_))));
    assert!(matches!(state.build_base(), Err(StateError::Stopped(_))));
}

#[test]
fn the_state_on_disk_is_never_ahead_of_the_log() {
    let (log, _) = log_and_snapshot();
    let machine = SimulatedMachine::default();
    let (state, _) = machine.open().unwrap();
    log.apply(&state, 1).unwrap();

    let result = state.checkpoint(&|index| {
        assert_eq!(index, 1);
        Err("the log's disk is gone".into())
    });
    assert!(matches!(result, Err(StateError::Log { index: 1, .. })));

    drop(state);
    machine.crash(1);
    assert_eq!(machine.open().unwrap().1.applied, None);
}

#[test]
fn checkpoint_and_base_build_recover_from_a_full_disk() {
    let (log, _) = log_and_snapshot();
    let machine = SimulatedMachine::default();
    let (state, _) = machine.open().unwrap();
    log.apply(&state, 1).unwrap();

    let used_bytes = machine.disk.used();
    machine.disk.limit(Some(used_bytes + 100));
    assert!(state.checkpoint(&skip_log_sync).unwrap_err().is_disk_full());
    assert_eq!(machine.disk.used(), used_bytes, "a failed checkpoint must free its partial file");

    log.apply(&state, 2).unwrap();
    log.assert_matches(&state);
    assert!(state.checkpoint(&skip_log_sync).unwrap_err().is_disk_full());

    // Once there is disk space, the next checkpoint repeats the failed one, which ended at entry 1.
    // Only the checkpoint after that includes entry 2.
    machine.disk.limit(None);
    assert_eq!(state.checkpoint(&skip_log_sync).unwrap(), Some(log.marker(1)));
    assert_eq!(state.checkpoint(&skip_log_sync).unwrap(), Some(log.marker(2)));
    assert_eq!(state.overlay_bytes(), 0);

    machine.disk.limit(Some(machine.disk.used() + 100));
    assert!(state.build_base().unwrap_err().is_disk_full());
    machine.disk.limit(None);
    assert_eq!(state.build_base().unwrap().unwrap().marker, log.marker(2));
    assert!(machine.disk.exists(&state.base().unwrap().path).unwrap());
    log.assert_matches(&state);
}

/// Returns an entry of incompressible rows.
fn random_rows(rows: u64, seed: u64) -> Entry {
    let mut random = rand::rngs::StdRng::seed_from_u64(seed);
    let row = |number: u64| {
        let mut value = vec![0; 1_000];
        random.fill_bytes(&mut value);
        ([b"\x50".as_slice(), &number.to_be_bytes()].concat(), Some(value))
    };
    (0..rows).map(row).collect()
}

#[test]
fn older_base_file_is_removed_to_free_disk_space() {
    let mut log = Log::default();
    let machine = SimulatedMachine::default();
    let (state, _) = machine.open().unwrap();

    for seed in 1..=3 {
        let index = log.push(random_rows(200, seed));
        log.apply(&state, index).unwrap();
        state.checkpoint(&skip_log_sync).unwrap();
        if index < 3 {
            state.build_base().unwrap();
        }
    }

    machine.disk.limit(Some(machine.disk.used() + 10_000));
    assert_eq!(state.build_base().unwrap().unwrap().marker, log.marker(3));
    log.assert_matches(&state);
    let names = machine.files();
    assert!(!names.contains(&"base-00000000000000000001".to_owned()), "{names:?}");

    // If the new base file wouldn't fit even after removing the older one, the build fails and
    // removes nothing.
    let index = log.push(random_rows(600, 4));
    machine.disk.limit(None);
    log.apply(&state, index).unwrap();
    state.checkpoint(&skip_log_sync).unwrap();
    machine.disk.limit(Some(machine.disk.used()));
    let files_before = machine.files();
    assert!(state.build_base().unwrap_err().is_disk_full());
    assert_eq!(machine.files(), files_before);

    drop(state);
    machine.crash(1);
    let (state, report) = machine.open().unwrap();
    assert_eq!((report.applied, report.rebuilt), (Some(log.marker(4)), false));
    log.assert_matches(&state);
}
