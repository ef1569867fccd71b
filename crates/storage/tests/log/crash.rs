//! Cuts the power at every disk call of the log, and loses none, some or all of the unsynced data.

use jeton_storage::disk::{CrashLoss, MemDisk};
use jeton_storage::log::{LogError, LogOptions};
use proptest::prelude::*;

use super::model::{History, Step, step};
use super::{open, open_with, scale_iterations, small_options};

/// Runs `steps` on a disk that stops after `calls` calls. Then simulates a crash, and checks the
/// recovered log against `history`. Returns whether the disk stopped before the run was over.
fn run_and_crash(
    disk: &MemDisk,
    history: &mut History,
    steps: &[Step],
    calls: u64,
    loss: CrashLoss,
) -> Result<bool, LogError> {
    disk.stop_after(calls);
    if let Ok((log, _)) = open_with(disk, small_options()) {
        for step in steps {
            if history.step(&log, step).is_err() {
                break;
            }
            history.check(&log);
        }
        drop(log);
    }

    let disk_has_stopped = disk.stopped();
    disk.crash(loss);

    let (log, report) = open_with(disk, small_options())?;
    history.check_recovered(&log);
    drop(log);
    if loss == CrashLoss::Nothing && !disk_has_stopped {
        assert_eq!(report.torn, None);
    }
    Ok(disk_has_stopped)
}

/// Returns steps that cover every log operation and span several segments.
fn all_operations() -> Vec<Step> {
    use Step::{Append, Committed, Purge, Truncate, Vote};
    vec![
        Vote,
        Append(3, 100),
        Append(8, 600),
        Committed,
        Append(2, 50),
        Truncate(1),
        Append(9, 700),
        Vote,
        Truncate(8),
        Append(4, 30),
        Committed,
        Purge(8),
        Append(7, 650),
        Purge(30),
        Append(3, 300),
        Vote,
    ]
}

#[test]
pub fn power_cut_at_every_call_keeps_what_was_acknowledged() {
    let losses = [CrashLoss::Nothing, CrashLoss::Unsynced];
    for loss in losses.into_iter().chain((0..scale_iterations(6)).map(CrashLoss::RandomSubset)) {
        let mut calls = 0;
        loop {
            let disk = MemDisk::new();
            let mut history = History::default();
            let stopped = run_and_crash(&disk, &mut history, &all_operations(), calls, loss)
                .unwrap_or_else(|error| panic!("{loss:?} at call {calls}: {error}"));

            // Check that the recovered log is fully usable. First append a batch that needs a new
            // segment, and then run every kind of operation.
            let extra_steps = [Step::Append(4, 700)];
            run_and_crash(&disk, &mut history, &extra_steps, 1000, CrashLoss::Unsynced).unwrap();
            run_and_crash(&disk, &mut history, &all_operations(), 1000, CrashLoss::Unsynced)
                .unwrap();

            if !stopped {
                break;
            }
            calls += 1;
        }
        assert!(calls > 50, "the workload makes only {calls} disk calls");
    }
}

#[test]
pub fn power_cut_while_recovering_from_a_power_cut_loses_nothing_more() {
    let options = LogOptions { segment_bytes: 16 << 10, ..small_options() };
    let mut torn_tails = 0;
    for seed in 0..scale_iterations(200) {
        let disk = MemDisk::new();
        let mut history = History::default();
        let (log, _) = open_with(&disk, options.clone()).unwrap();
        for step in &all_operations()[..6] {
            history.step(&log, step).unwrap();
        }

        // Cut the power after a large batch is written but before it is fsynced. Then cut the power
        // again at each disk call of the recovery.
        disk.stop_after(1);
        assert!(history.step(&log, &Step::Append(5, 400)).is_err());
        disk.crash(CrashLoss::RandomSubset(seed));
        drop(log);

        for calls in 0..8 {
            disk.stop_after(calls);
            let open_result = open_with(&disk, options.clone());
            torn_tails += u32::from(open_result.is_ok_and(|(_, report)| report.torn.is_some()));
            disk.crash(CrashLoss::RandomSubset(seed + calls));
        }

        history.check_recovered(&open(&disk).0);
    }

    assert!(u64::from(torn_tails) > scale_iterations(20), "only {torn_tails} torn tails");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300,
        failure_persistence: None,
        ..Default::default()
    })]

    #[test]
    fn acknowledged_writes_survive_random_operations_and_power_cuts(
        rounds in prop::collection::vec(
            (prop::collection::vec(step(), 0..30), 0..60u64, any::<u64>()),
            1..6,
        ),
    ) {
        let disk = MemDisk::new();
        let mut history = History::default();
        for (steps, calls, seed) in rounds {
            let loss = match seed % 8 {
                0 => CrashLoss::Nothing,
                1 => CrashLoss::Unsynced,
                _ => CrashLoss::RandomSubset(seed),
            };
            run_and_crash(&disk, &mut history, &steps, calls, loss).unwrap();
        }
    }
}
