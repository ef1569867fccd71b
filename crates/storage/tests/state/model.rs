//! Runs random sequences of log entries, checkpoints, base builds, snapshot installs, crashes and
//! disk failures, and compares the state with a model.

use std::path::Path;

use jeton_storage::state::{OpenReport, State, StateEngine, StateError};
use proptest::prelude::*;

use super::world::{DIR, Entry, Log, SimulatedMachine, skip_log_sync};

#[derive(Clone, Debug)]
enum Step {
    Entry(Entry),
    Checkpoint,
    Base,
    /// Installs a snapshot from another node. That node is ahead by twice this number of log
    /// entries.
    Install(u64),
    /// The power fails. The number is the seed that chooses which unsynced data is lost.
    Crash(u64),
    /// Makes the disk fail during the next step, and then simulates a power cut. The first field is
    /// the number of disk calls that still succeed. The second is the seed that chooses which
    /// unsynced data is lost.
    DiskStops(u64, u64),
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    // A small key space that includes pinned keys, and keys that are prefixes of others.
    let kinds = prop::sample::select(vec![0x02_u8, 0x03, 0x05, 0x06, 0x3f, 0x40, 0xf0]);
    (kinds, 0_u8..6, 0_usize..3)
        .prop_map(|(first, second, length)| [vec![first, second], vec![0; length]].concat())
}

fn entry() -> impl Strategy<Value = Entry> {
    let value = prop_oneof![
        3 => proptest::collection::vec(any::<u8>(), 0..20).prop_map(Some),
        1 => (9_000_usize..20_000).prop_map(|len| Some(vec![7; len])),
        2 => Just(None),
    ];
    proptest::collection::vec((key(), value), 0..8)
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => entry().prop_map(Step::Entry),
        3 => Just(Step::Checkpoint),
        1 => Just(Step::Base),
        1 => (0_u64..4).prop_map(Step::Install),
        1 => any::<u64>().prop_map(Step::Crash),
        2 => (0_u64..25, any::<u64>()).prop_map(|(calls, seed)| Step::DiskStops(calls, seed)),
    ]
}

/// One node under test, and the log that it would replay.
struct Node {
    machine: SimulatedMachine,
    log: Log,
    /// The index up to which the log is purged. A state below this index can't be recovered.
    purged_index: u64,
    state: Option<State>,
}

impl Node {
    fn new(machine: SimulatedMachine) -> Self {
        let (state, report) = machine.open().unwrap();
        let empty_report = OpenReport { rows: Some(0), ..OpenReport::default() };
        assert_eq!(report, empty_report, "a new state must open without findings");
        Self { machine, log: Log::default(), purged_index: 0, state: Some(state) }
    }

    fn state(&self) -> &State {
        self.state.as_ref().unwrap()
    }

    fn run(&mut self, step: &Step) -> Result<(), StateError> {
        match step {
            Step::Entry(entry) => {
                let index = self.log.push(entry.clone());
                self.log.apply(self.state(), index)?;
            }
            Step::Checkpoint => {
                self.state().checkpoint(&skip_log_sync)?;
            }
            Step::Base => {
                if let Some(base) = self.state().build_base()? {
                    self.purged_index = self.purged_index.max(base.marker.index);
                }
            }
            Step::Install(ahead) => self.install(*ahead)?,
            Step::Crash(_) | Step::DiskStops(..) => {}
        }
        Ok(())
    }

    fn install(&mut self, ahead: u64) -> Result<(), StateError> {
        let current = self.log.last();
        for number in 0..ahead {
            let value = number.to_be_bytes().to_vec();
            self.log.push(vec![(b"\x10ahead".to_vec(), Some(value.clone()))]);
            self.log.push(vec![(b"\x80ahead".to_vec(), Some(value))]);
        }

        let index = self.log.last();
        if index == 0 {
            return Ok(());
        }

        let file = self.state().incoming_path(index);
        receive(&self.machine, &build_remote_base(&self.log), &file).map_err(|_| {
            StateError::Stopped("the disk stopped while the base was received".into())
        })?;

        match self.state().install(&file) {
            Ok(marker) => assert_eq!(marker, self.log.marker(index)),
            Err(StateError::NotNewer { .. }) if ahead == 0 => assert_eq!(index, current),
            Err(error) => return Err(error),
        }

        // Installing a snapshot purges the log up to the snapshot's index.
        if ahead > 0 {
            self.purged_index = index;
        }
        Ok(())
    }

    fn restart(&mut self, seed: u64) {
        // Half of the restarts close sled cleanly, so that its database can be reused.
        if seed.is_multiple_of(2) {
            self.state().close();
        }
        self.state = None;
        self.machine.crash(seed);

        let (state, report) = self.machine.open().unwrap();
        let applied_index = report.applied.as_ref().map_or(0, |marker| marker.index);
        assert!(
            applied_index >= self.purged_index,
            "at {applied_index}, purged {}: {report:?}",
            self.purged_index
        );
        assert_eq!(report.rows, Some(self.log.rows(applied_index).len() as u64));
        self.log.assert_matches(&state);

        self.log.replay(&state).unwrap();
        self.state = Some(state);
    }
}

/// Returns the base file that another node builds after applying the whole log.
pub fn build_remote_base(log: &Log) -> Vec<u8> {
    let other_machine = SimulatedMachine::default();
    let (state, _) = other_machine.open().unwrap();
    log.replay(&state).unwrap();
    state.checkpoint(&skip_log_sync).unwrap();
    let base = state.build_base().unwrap().unwrap();
    other_machine.state_disk().open(&base.path).unwrap().read_all().unwrap()
}

/// Writes a snapshot to `file` without an fsync, as a download from another node may.
pub fn receive(world: &SimulatedMachine, bytes: &[u8], file: &Path) -> std::io::Result<()> {
    let received_file = world.state_disk().open_or_create(file)?;
    received_file.set_len(0)?;
    received_file.write_at(bytes, 0)
}

#[test]
fn latest_write_wins_across_many_redo_files() {
    let mut node = Node::new(SimulatedMachine::default());
    for number in 0..150_u8 {
        let written_row = (vec![0x50, number % 100], Some(vec![number; 3_000]));
        node.run(&Step::Entry(vec![written_row, (vec![0x50, number / 5], None)])).unwrap();
        node.run(&Step::Checkpoint).unwrap();
    }

    // With the whole log purged, the restart must recover everything from the redo files.
    node.purged_index = 150;
    node.restart(0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// After any history, the state opens at or after the purged index, and replaying the log
    /// brings it to the last entry.
    #[test]
    fn state_matches_the_model_after_random_writes_checkpoints_and_crashes(
        steps in proptest::collection::vec(step(), 1..40)
    ) {
        check_history(SimulatedMachine::default(), &steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn sled_engine_matches_the_model_after_random_writes_checkpoints_and_crashes(
        steps in proptest::collection::vec(step(), 1..40),
    ) {
        let sled_dir = Some(tempfile::tempdir().unwrap().into());
        check_history(SimulatedMachine { sled_dir, ..SimulatedMachine::default() }, &steps);
    }
}

fn check_history(world: SimulatedMachine, steps: &[Step]) {
    let mut node = Node::new(world);
    let mut pending_crash = None;
    for step in steps {
        let result = node.run(step);
        if let Some(seed) = pending_crash.take() {
            // The previous step has armed a disk failure, so this step may have failed. Crash now
            // in either case.
            node.restart(seed);
        } else {
            result.unwrap();
        }

        match step {
            Step::Crash(seed) => node.restart(*seed),
            Step::DiskStops(calls, seed) => {
                node.machine.disk.stop_after(*calls);
                pending_crash = Some(*seed);
            }
            _ => {}
        }

        if pending_crash.is_none() {
            node.state().maintain_base().unwrap();
            let is_sled = node.state().serving_engine() == StateEngine::Sled;
            assert_eq!(is_sled, node.machine.sled_dir.is_some());
            node.log.assert_matches(node.state());
        }
    }

    node.restart(0);
    node.log.assert_matches(node.state());
    assert_eq!(node.state().marker().map_or(0, |m| m.index), node.log.last());
    assert!(node.machine.files().iter().all(|name| !name.ends_with(".tmp")), "{DIR}");
}
