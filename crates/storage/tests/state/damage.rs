//! Corruption is always detected, and the state is either rebuilt or refused.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use jeton_core::tables::ReadTables as _;
use jeton_storage::state::{
    BaseReader, LostState, RecoveryAnomaly, State, StateError, UnrepairedDamage,
};

use super::world::{DIR, Log, SimulatedMachine, bit_step, run_encrypted, skip_log_sync};

fn log() -> Log {
    let mut log = Log::default();
    for number in 0..5_u8 {
        log.push(vec![
            (b"\x10pinned".to_vec(), Some(vec![number])),
            (vec![0x50, number], Some(vec![number; 5])),
            (b"\x60gone".to_vec(), (number == 0).then(Vec::new)),
        ]);
    }
    log
}

/// Builds a state with checkpoints at indexes 1 to 4, and bases at the indexes in `bases`.
fn populated_world(log: &Log, bases: &[u64]) -> (SimulatedMachine, State) {
    let machine = SimulatedMachine::default();
    let (state, _) = machine.open().unwrap();
    for index in 1..=4 {
        log.apply(&state, index).unwrap();
        state.checkpoint(&skip_log_sync).unwrap();
        if bases.contains(&index) {
            state.build_base().unwrap().unwrap();
        }
    }
    (machine, state)
}

fn newest_file(world: &SimulatedMachine, name: &str) -> PathBuf {
    let names = world.files();
    let name = names.iter().rfind(|candidate| candidate.starts_with(name)).unwrap();
    Path::new(DIR).join(name)
}

fn file_indexes(world: &SimulatedMachine, prefix: &str) -> Vec<u64> {
    let names = world.files();
    names.iter().filter_map(|name| name.strip_prefix(prefix)?.parse().ok()).collect()
}

#[test]
fn last_two_bases_and_the_redo_files_between_them_are_retained() {
    let log = log();
    let (world, state) = populated_world(&log, &[2, 3, 4]);
    assert_eq!(file_indexes(&world, "base-"), [3, 4]);
    assert_eq!(file_indexes(&world, "redo-"), [4]);

    drop(state);
    let (state, report) = world.open().unwrap();
    assert_eq!((report.applied, report.findings), (Some(log.marker(4)), vec![]));
    log.assert_matches(&state);
}

#[test]
pub fn every_bit_flip_in_a_base_is_detected_and_repaired() {
    let log = log();
    // With only one base file, recovery must rebuild the state from the redo files alone. With two,
    // it can start from the older base file.
    for bases in [&[3][..], &[1, 3]] {
        let (intact, state) = populated_world(&log, bases);
        drop(state);
        let path = newest_file(&intact, "base-");
        let bit_count = intact.disk.content(&path).unwrap().len() as u64 * 8;

        for bit in (0..bit_count).step_by(bit_step()) {
            let (world, state) = populated_world(&log, bases);
            drop(state);
            world.disk.flip_bit(&path, bit);
            assert!(BaseReader::verify(&*world.state_disk(), &path).is_err(), "bit {bit}");

            let (state, report) = world.open().unwrap();
            assert!(report.rebuilt);
            assert!(matches!(report.findings[..], [RecoveryAnomaly::BaseDamaged { index: 3, .. }]));
            assert_eq!(report.applied, Some(log.marker(4)), "bit {bit}");
            log.assert_matches(&state);

            // After the next base file, a restart finds no corruption.
            log.apply(&state, 5).unwrap();
            state.checkpoint(&skip_log_sync).unwrap();
            assert_eq!(state.build_base().unwrap().unwrap().marker, log.marker(5));
            drop(state);
            let (state, report) = world.open().unwrap();
            assert_eq!((report.rebuilt, report.findings), (false, Vec::new()));
            log.assert_matches(&state);
        }
    }
}

#[test]
fn base_build_reports_a_corrupt_or_missing_redo_file_and_a_restart_repairs_it() {
    let log = log();
    for (index, is_missing) in [(2, true), (4, true), (2, false), (4, false)] {
        let (world, state) = populated_world(&log, &[1]);
        let path = newest_file(&world, &format!("redo-{index:020}"));
        if is_missing {
            world.state_disk().remove(&path).unwrap()
        } else {
            world.disk.flip_bit(&path, world.disk.content(&path).unwrap().len() as u64 * 8 - 400)
        }

        let error = state.build_base().unwrap_err().to_string();
        assert!(error.contains(path.to_str().unwrap()), "{error}");
        assert!(state.needs_repair() && state.check().is_ok());
        drop(state);

        let (state, report) = world.open().unwrap();
        assert_eq!(report.applied, Some(log.marker(index - 1)));
        log.replay(&state).unwrap();
        state.checkpoint(&skip_log_sync).unwrap();
        assert_eq!(state.build_base().unwrap().unwrap().marker, log.marker(5));
        log.assert_matches(&state);
    }
}

#[test]
fn open_fails_with_advice_if_all_bases_are_damaged() {
    let log = log();
    let (world, state) = populated_world(&log, &[1, 3]);
    drop(state);
    for index in file_indexes(&world, "base-") {
        world.disk.flip_bit(&newest_file(&world, &format!("base-{index:020}")), 999);
    }

    let Err(error) = world.open() else { panic!("the corruption was not detected") };
    assert!(matches!(error, StateError::Lost { .. }), "{error}");
    assert!(error.to_string().contains("add it again as a new node"), "{error}");
}

#[test]
pub fn reading_a_corrupt_frame_returns_an_error() {
    let log = log();
    let (world, state) = populated_world(&log, &[4]);
    // Reopen to empty the cache, so that the rows are read from the base on demand.
    drop(state);
    let (state, _) = world.open().unwrap();

    let path = newest_file(&world, "base-");
    let bit_count = world.disk.content(&path).unwrap().len() as u64 * 8;
    // Flip a bit in the middle of the file's only frame of rows.
    world.disk.flip_bit(&path, bit_count * 3 / 4);
    assert!(state.view().get(&[0x50, 1]).is_err());
    assert!(state.view().scan(b"\x50", b"\x60", 9).is_err());

    // Maintenance rechecks the frame, and repairs the file.
    assert!(state.base_needs_maintenance());
    state.maintain_base().unwrap();
    log.assert_matches(&state);
    drop(state);

    let (state, report) = world.open().unwrap();
    assert!(!report.rebuilt);
    assert_eq!(report.applied, Some(log.marker(4)));
    log.assert_matches(&state);
}

#[test]
pub fn every_bit_flip_in_a_redo_file_is_detected() {
    let log = log();
    let (intact, state) = populated_world(&log, &[2]);
    drop(state);
    for (damaged, recovered) in [(3, 2), (4, 3)] {
        let path = newest_file(&intact, &format!("redo-{damaged:020}"));
        let bit_count = intact.disk.content(&path).unwrap().len() as u64 * 8;
        for bit in (0..bit_count).step_by(bit_step()) {
            let (world, state) = populated_world(&log, &[2]);
            drop(state);
            world.disk.flip_bit(&path, bit);

            let (state, report) = world.open().unwrap();
            assert_eq!(report.applied, Some(log.marker(recovered)), "bit {bit}");
            let is_reported = match report.findings[..] {
                [RecoveryAnomaly::RedoDamaged { index, .. }] => index == damaged,
                _ => false,
            };
            assert!(is_reported, "bit {bit}: {report:?}");
            log.assert_matches(&state);

            // The replayed entries are checkpointed again, and the damaged file doesn't interfere.
            log.replay(&state).unwrap();
            state.checkpoint(&skip_log_sync).unwrap();
            drop(state);
            let (state, report) = world.open().unwrap();
            assert_eq!((report.applied, report.findings), (Some(log.marker(5)), vec![]));
            log.assert_matches(&state);
        }
    }
}

#[test]
fn corrupt_snapshot_from_another_node_is_not_installed() {
    let log = log();
    let (other, state) = populated_world(&log, &[]);
    log.apply(&state, 5).unwrap();
    state.checkpoint(&skip_log_sync).unwrap();
    let base = other.disk.content(&state.build_base().unwrap().unwrap().path).unwrap();

    // Try every bit flip, every truncation, and two kinds of trailing bytes.
    let corrupt_copies = (0..base.len() * 8)
        .map(|bit| {
            let mut corrupt_bytes = base.clone();
            corrupt_bytes[bit / 8] ^= 1 << (bit % 8);
            corrupt_bytes
        })
        .chain((0..base.len()).map(|len| base[..len].to_vec()))
        .chain([[base.as_slice(), &[0]].concat(), [base.as_slice(), &base].concat()]);

    let (world, state) = populated_world(&log, &[2]);
    for damaged in corrupt_copies {
        let file = state.incoming_path(5);
        super::model::receive(&world, &damaged, &file).unwrap();
        assert!(state.install(&file).is_err());
        assert_eq!(state.marker(), Some(log.marker(4)));
    }

    // The failed installs have left the state usable.
    log.assert_matches(&state);
    log.apply(&state, 5).unwrap();
    state.checkpoint(&skip_log_sync).unwrap();
    drop(state);
    let (state, report) = world.open().unwrap();
    assert_eq!((report.rebuilt, report.findings), (false, Vec::new()));
    log.assert_matches(&state);
}

#[test]
fn received_base_that_is_not_newer_than_the_state_is_refused() {
    let log = log();
    let (other, state) = populated_world(&log, &[4]);
    let base = other.disk.content(&state.base().unwrap().path).unwrap();

    let (world, state) = populated_world(&log, &[]);
    let file = state.incoming_path(4);
    super::model::receive(&world, &base, &file).unwrap();
    let result = state.install(&file);
    assert!(matches!(result, Err(StateError::NotNewer { base: 4, current: 4 })));
    log.assert_matches(&state);
}

#[test]
fn first_write_after_installing_a_snapshot_requests_a_second_base_file() {
    let log = log();
    let (other, state) = populated_world(&log, &[4]);
    let base = other.disk.content(&state.base().unwrap().path).unwrap();

    let machine = SimulatedMachine::default();
    let (state, _) = machine.open().unwrap();
    let file = state.incoming_path(4);
    super::model::receive(&machine, &base, &file).unwrap();
    state.install(&file).unwrap();
    assert!(!state.wants_base(), "no base is needed before the next write");

    // The installed file is the only copy of its rows, so the node asks for a second base file.
    log.apply(&state, 5).unwrap();
    assert!(state.wants_base());
    state.checkpoint(&skip_log_sync).unwrap();
    drop(state);

    // The need for a new base survives a restart.
    let (state, _) = machine.open().unwrap();
    assert!(state.wants_base());
    state.build_base().unwrap().unwrap();
    assert!(!state.wants_base());
    drop(state);

    // If the new base file is corrupt, the installed one now serves as the fallback.
    machine.disk.flip_bit(&base_file(&machine, 5), 999);
    let (state, report) = machine.open().unwrap();
    assert_eq!(report.applied, Some(log.marker(5)));
    log.assert_matches(&state);
}

fn base_file(world: &SimulatedMachine, base: u64) -> PathBuf {
    newest_file(world, &format!("base-{base:020}"))
}

/// The ways in which a file is lost: a flipped bit, `EIO` in its header or its end, and deletion.
const FILE_FAULTS: [fn(&SimulatedMachine, &Path); 4] = [
    |world, path| world.disk.flip_bit(path, file_bytes(world, path) * 6),
    |world, path| world.disk.break_sector(path, 0),
    |world, path| world.disk.break_sector(path, file_bytes(world, path) - 40),
    |world, path| world.state_disk().remove(path).unwrap(),
];

fn file_bytes(world: &SimulatedMachine, path: &Path) -> u64 {
    world.disk.content(path).unwrap().len() as u64
}

#[test]
fn state_opens_after_the_loss_of_any_one_file() {
    let log = log();
    for name in populated_world(&log, &[1, 3]).0.files() {
        for fault in FILE_FAULTS {
            let (world, _) = populated_world(&log, &[1, 3]);
            fault(&world, &Path::new(DIR).join(&name));
            let (state, _) = world.open().unwrap();
            assert!(state.checkpointed() >= 3, "{name}");
            log.assert_matches(&state);
        }
    }
}

#[test]
fn damaged_base_file_and_its_fallback_files_are_repaired_without_a_restart() {
    let log = log();
    for name in [format!("base-{:020}", 1), format!("redo-{:020}", 2), format!("base-{:020}", 3)] {
        for fault in FILE_FAULTS {
            let (world, state) = populated_world(&log, &[1, 3]);
            assert!(state.has_all_files());
            log.apply(&state, 5).unwrap();
            fault(&world, &Path::new(DIR).join(&name));
            assert!(world.files().contains(&name) || !state.has_all_files(), "{name}");

            state.verify_and_repair().unwrap();
            assert_eq!(state.wants_base(), !name.ends_with('3'), "{name}");
            BaseReader::verify(&*world.state_disk(), &base_file(&world, 3)).unwrap();
            log.assert_matches(&state);

            state.build_base().unwrap();
            state.verify_and_repair().unwrap();
            assert!(state.has_all_files() && !state.wants_base(), "{name}");
        }
    }
}

#[test]
fn lost_files_of_an_encrypted_state_are_repaired() {
    run_encrypted(state_opens_after_the_loss_of_any_one_file);
    run_encrypted(damaged_base_file_and_its_fallback_files_are_repaired_without_a_restart);
    run_encrypted(damaged_redo_file_is_replaced_from_memory_without_a_restart);
    run_encrypted(only_base_file_is_rebuilt_from_a_peers_copy_without_a_restart);
}

#[test]
fn power_cut_during_a_repair_loses_nothing() {
    let log = log();
    for calls in 0.. {
        let (world, state) = populated_world(&log, &[1, 3]);
        FILE_FAULTS[0](&world, &base_file(&world, 3));
        world.disk.stop_after(calls);
        let result = state.verify_and_repair();
        drop(state);
        world.crash(calls);

        let (state, report) = world.open().unwrap();
        assert_eq!(report.applied, Some(log.marker(4)));
        log.assert_matches(&state);
        if result.is_ok() {
            break;
        }
    }
}

#[test]
fn unreadable_files_are_reported_and_kept_if_nothing_replaces_them() {
    let log = log();
    let (world, state) = populated_world(&log, &[1, 3]);
    let files = world.files();
    let break_file = |name: String| FILE_FAULTS[2](&world, &Path::new(DIR).join(name));

    break_file(format!("redo-{:020}", 4));
    assert!(matches!(state.verify_and_repair(), Err(UnrepairedDamage::Redo(_))));
    break_file(format!("redo-{:020}", 2));
    break_file(format!("base-{:020}", 3));
    assert!(matches!(state.verify_and_repair(), Err(UnrepairedDamage::Base(_))));
    state.check().unwrap();

    drop(state);
    assert!(matches!(world.open(), Err(StateError::Disk { .. })));
    assert_eq!(world.files(), files);
}

#[track_caller]
fn assert_repaired(world: &SimulatedMachine, state: State, log: &Log) {
    state.verify_and_repair().unwrap();
    assert!(!state.needs_repair());
    log.assert_matches(&state);
    let marker = state.marker();
    drop(state);

    let (state, report) = world.open().unwrap();
    assert_eq!((report.applied, report.findings), (marker, Vec::new()));
    log.assert_matches(&state);
}

#[test]
fn damaged_redo_file_is_replaced_from_memory_without_a_restart() {
    let mut log = log();
    // More rows than are copied at a time.
    log.push((0..600_u16).map(|n| (format!("P{n}").into_bytes(), Some(vec![1]))).collect());
    log.push(vec![(b"P7".to_vec(), None), (b"P8".to_vec(), Some(vec![2]))]);

    for bases in [&[][..], &[1]] {
        for fault in FILE_FAULTS {
            let (world, state) = populated_world(&log, bases);
            fault(&world, &newest_file(&world, &format!("redo-{:020}", 2)));
            assert!(state.build_base().is_err() && state.needs_repair());

            // Apply another entry during each checkpoint of the repair.
            log.apply(&state, 5).unwrap();
            let next_index = Cell::new(6);
            let write_meanwhile = |index| {
                log.apply(&state, next_index.replace(7)).unwrap();
                skip_log_sync(index)
            };
            state.rebuild_base(None, &write_meanwhile).unwrap();
            assert_eq!(world.files(), [format!("base-{:020}", 6)]);

            state.checkpoint(&skip_log_sync).unwrap();
            assert_repaired(&world, state, &log);
        }
    }
}

/// Builds a state at index 4 whose only base, at index 2, is corrupt.
fn world_with_lost_base(log: &Log) -> (SimulatedMachine, State) {
    let (world, state) = populated_world(log, &[2]);
    state.remove_older_files().unwrap();
    FILE_FAULTS[0](&world, &base_file(&world, 2));
    (world, state)
}

/// Stores another node's base at `index` in `world`, and returns the path.
fn download_base(world: &SimulatedMachine, log: &Log, index: u64) -> PathBuf {
    let (peer, _) = populated_world(log, &[index]);
    let content = peer.state_disk().open(&base_file(&peer, index)).unwrap().read_all().unwrap();
    let path = Path::new(DIR).join("download.tmp");
    super::model::receive(world, &content, &path).unwrap();
    world.state_disk().open(&path).unwrap().sync().unwrap();
    path
}

#[test]
fn only_base_file_is_rebuilt_from_a_peers_copy_without_a_restart() {
    let log = log();
    for peer_index in 2..=4 {
        let (world, state) = world_with_lost_base(&log);
        assert!(matches!(state.verify_and_repair(), Err(UnrepairedDamage::Base(_))));
        let path = download_base(&world, &log, peer_index);
        state.rebuild_base(Some(&path), &skip_log_sync).unwrap();
        assert_repaired(&world, state, &log);
    }
}

#[test]
fn repair_refuses_an_outdated_base_file_from_a_peer_and_changes_no_files() {
    let log = log();
    let (world, state) = world_with_lost_base(&log);
    let path = download_base(&world, &log, 1);
    let files = world.files();

    let result = state.rebuild_base(Some(&path), &skip_log_sync);
    assert!(matches!(result, Err(StateError::Digest { .. })), "{result:?}");
    state.check().unwrap();
    drop(state);

    let result = LostState::new(world.state_disk(), Path::new(DIR)).unwrap().replace_by(&path);
    assert!(matches!(result, Err(StateError::NotNewer { .. })), "{result:?}");
    assert_eq!(world.files(), files);
}

#[test]
fn power_cut_during_a_repair_from_a_peer_leaves_the_old_files_or_an_intact_state() {
    let log = log();
    for is_running in [true, false] {
        for calls in 0.. {
            let (world, state) = world_with_lost_base(&log);
            let old_files = world.files();
            let path = download_base(&world, &log, 3);
            world.disk.stop_after(calls);
            let result = if is_running {
                state.rebuild_base(Some(&path), &skip_log_sync)
            } else {
                LostState::new(world.state_disk(), Path::new(DIR))
                    .and_then(|lost_state| lost_state.replace_by(&path))
            };
            drop(state);
            world.crash(calls);

            if let Ok((state, report)) = world.open() {
                assert_eq!(report.applied, Some(log.marker(4)));
                log.assert_matches(&state);
            } else {
                assert!(result.is_err(), "a finished repair must be durable");
                assert_eq!(world.files(), old_files);
            }
            if result.is_ok() {
                break;
            }
        }
    }
}
