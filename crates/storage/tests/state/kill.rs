//! Kills real processes that use the real disk at random moments: during checkpoints, base builds
//! and snapshot installs. Set `JETON_KILL_ROUNDS=200` to run more rounds.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{ReadTables, Tables};
use jeton_storage::disk::{Disk, RealDisk};
use jeton_storage::state::{
    Checkpointer, OpenReport, State, StateEngine, StateMarker, StateOptions,
};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::world::{Entry, skip_log_sync};

/// Environment variable with the child process's state directory.
const DIR_ENV_VAR: &str = "JETON_STATE_CHILD";
/// Optional environment variable with a base file that the child installs at startup.
const INSTALL_ENV_VAR: &str = "JETON_STATE_INSTALL";
const KEY_COUNT: u64 = 2_000;

/// A deterministic sequence of entries, identical in every process.
pub struct EntryGenerator {
    pub rows: BTreeMap<Vec<u8>, Vec<u8>>,
    pub index: u64,
    digest: u128,
}

impl EntryGenerator {
    pub fn new() -> Self {
        Self { rows: BTreeMap::new(), index: 0, digest: 0 }
    }

    pub fn at_index(index: u64) -> Self {
        let mut generator = Self::new();
        while generator.index < index {
            generator.step();
        }
        generator
    }

    /// Generates the next entry, applies it to the expected rows, and returns it.
    pub fn step(&mut self) -> Entry {
        self.index += 1;
        let mut random = SmallRng::seed_from_u64(self.index);
        let mut entry = Entry::new();

        for _ in 0..8 {
            let number = random.random_range(0..KEY_COUNT);
            // One key in twenty belongs to a pinned row (kind 0x10).
            let kind = if number.is_multiple_of(20) { 0x10_u8 } else { 0x50 };
            let key = [[kind].as_slice(), &number.to_be_bytes()].concat();
            let len = if random.random_ratio(1, 50) { 20_000 } else { 300 };
            let value = random.random_ratio(3, 4).then(|| {
                let mut value = vec![0; random.random_range(0..len)];
                random.fill(value.as_mut_slice());
                value
            });
            entry.push((key, value));
        }

        for (key, value) in &entry {
            if let Some(old) = self.rows.remove(key) {
                self.digest = self.digest.wrapping_sub(row_digest(key, &old));
            }
            if let Some(value) = value {
                self.digest = self.digest.wrapping_add(row_digest(key, value));
                self.rows.insert(key.clone(), value.clone());
            }
        }

        entry
    }

    pub fn marker(&self) -> StateMarker {
        let opaque = Bytes::from(self.index.to_string());
        StateMarker { index: self.index, rows: self.digest, opaque }
    }

    pub fn apply_next(&mut self, state: &State) {
        let mut changes = state.begin().unwrap();
        for (key, value) in self.step() {
            match value {
                Some(value) => changes.put(key, value),
                None => changes.delete(&key),
            }
        }
        changes.commit(self.marker());
    }

    pub fn assert_matches(&self, state: &State) {
        let view = state.view();
        if self.index > 0 {
            assert_eq!(view.marker(), Some(&self.marker()));
        }

        let scanned_rows = view.scan(&[0], &[0xff], usize::MAX).unwrap();
        assert_eq!(scanned_rows.len(), self.rows.len());
        for ((key, value), (expected_key, expected)) in scanned_rows.iter().zip(&self.rows) {
            assert_eq!(key, expected_key);
            assert!(value == expected, "unexpected value for key {key:?}");
            assert!(view.get(key).unwrap().unwrap() == *expected);
        }
    }
}

pub fn options() -> StateOptions {
    StateOptions { checkpoint_bytes: 100_000, memory_bytes: 4 << 20, ..StateOptions::default() }
}

pub fn open(dir: &Path) -> (State, OpenReport) {
    State::open(Arc::new(RealDisk), dir, options()).unwrap()
}

/// Applies entries, checkpoints and builds bases until the parent test kills the process.
#[test]
#[ignore = "not a test: the process that another test starts and kills"]
fn child_process() {
    let dir = std::env::var_os(DIR_ENV_VAR).unwrap();
    let (state, report) = open(Path::new(&dir));
    let applied_index = report.applied.map_or(0, |marker| marker.index);
    println!("\nopened {applied_index}");

    let mut generator = EntryGenerator::at_index(applied_index);
    if let Some(base) = std::env::var_os(INSTALL_ENV_VAR) {
        let installed = state.install(Path::new(&base)).unwrap();
        println!("installed {}", installed.index);
        generator = EntryGenerator::at_index(installed.index);
    }

    let _checkpointer = Checkpointer::start(
        &state,
        Arc::new(|index| {
            println!("checkpoint {index}");
            Ok(())
        }),
    )
    .unwrap();

    std::thread::scope(|scope| {
        scope.spawn(|| {
            loop {
                println!("building");
                if let Some(base) = state.build_base().unwrap() {
                    println!("base {}", base.marker.index);
                }
            }
        });
        loop {
            generator.apply_next(&state);
        }
    });
}

struct ChildProgress {
    /// The log index of the last base file that the child reported as built or installed.
    base: u64,
    /// The log index of the last checkpoint that is known to be complete. The child reports only
    /// the start of each checkpoint, so this is the second to last that it reported.
    checkpoint: u64,
}

fn start(dir: &Path, install: Option<&Path>) -> Child {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", "state::kill::child_process", "--ignored", "--nocapture"])
        .env(DIR_ENV_VAR, dir);
    if let Some(base) = install {
        command.env(INSTALL_ENV_VAR, base);
    }
    command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap()
}

/// Waits until the child has printed `lines` lines that begin with `trigger`, and then kills it
/// after `delay`. Returns the progress that the child has reported.
fn run_and_kill(mut child: Child, trigger: &str, lines: u32, delay: Duration) -> ChildProgress {
    let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut progress = ChildProgress { base: 0, checkpoint: 0 };
    let mut trigger_count = 0;
    let mut last_started = 0;

    let mut record_line = |line: String| {
        let (event, number) = line.split_once(' ').unwrap_or((line.as_str(), ""));
        let number: u64 = number.parse().unwrap_or(0);
        match event {
            "base" | "installed" => progress.base = number,
            "checkpoint" => progress.checkpoint = std::mem::replace(&mut last_started, number),
            _ => {}
        }
        event == trigger
    };

    while trigger_count < lines {
        let line = output.next().expect("the child lives until it is killed").unwrap();
        trigger_count += u32::from(record_line(line));
    }

    // The sleep only varies the moment of the kill. It is not for synchronization.
    std::thread::sleep(delay);
    child.kill().unwrap();
    child.wait().unwrap();

    // Drain the output that the child printed before the kill.
    for line in output.map_while(Result::ok) {
        record_line(line);
    }
    progress
}

fn rounds() -> u64 {
    std::env::var("JETON_KILL_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(12)
}

#[test]
fn a_killed_process_loses_nothing_that_was_durable() {
    let mut dir = tempfile::tempdir().unwrap();
    let mut interruption_count = 0;
    let mut previous_applied = 0;
    let mut highest_applied = 0;

    for round in 0..rounds() {
        if round % 6 == 5 {
            // Start over periodically, because each round recomputes the model from the first
            // entry.
            dir = tempfile::tempdir().unwrap();
            previous_applied = 0;
        }

        let mut random = SmallRng::seed_from_u64(round);
        let trigger = ["opened", "checkpoint", "building", "base"][random.random_range(0..4_usize)];
        let lines = if trigger == "opened" { 1 } else { random.random_range(1..4) };
        let delay = Duration::from_micros(random.random_range(0..20_000));
        let progress = run_and_kill(start(dir.path(), None), trigger, lines, delay);

        // A leftover `.tmp` file shows that the kill interrupted the writing of a file.
        let files = RealDisk.list(dir.path()).unwrap();
        interruption_count += usize::from(files.iter().any(|name| name.ends_with(".tmp")));

        let (state, report) = open(dir.path());
        let applied_index = report.applied.as_ref().map_or(0, |marker| marker.index);
        assert_eq!(report.findings, [], "round {round}: {report:?}");
        assert!(
            applied_index >= progress.base.max(progress.checkpoint).max(previous_applied),
            "{report:?}"
        );
        assert!(state.base().is_none_or(|base| base.marker.index >= progress.base));

        previous_applied = applied_index;
        highest_applied = applied_index.max(highest_applied);
        EntryGenerator::at_index(applied_index).assert_matches(&state);
    }

    assert!(highest_applied > 0 && interruption_count > 0, "no kill interrupted a file write");
}

#[test]
fn kill_during_install_leaves_the_old_or_the_new_state() {
    // Build the snapshot on another node.
    let other_dir = tempfile::tempdir().unwrap();
    let (state, _) = open(other_dir.path());
    let mut generator = EntryGenerator::new();
    while generator.index < 3_000 {
        generator.apply_next(&state);
    }
    state.checkpoint(&skip_log_sync).unwrap();
    let base = state.build_base().unwrap().unwrap();

    let mut old_state_count = 0;
    let mut new_state_count = 0;
    for round in 0..rounds() {
        // Prepare a node at index 10 that has received the snapshot.
        let dir = tempfile::tempdir().unwrap();
        let (state, _) = open(dir.path());
        let mut generator = EntryGenerator::new();
        while generator.index < 10 {
            generator.apply_next(&state);
        }
        state.checkpoint(&skip_log_sync).unwrap();
        let incoming_path: PathBuf = state.incoming_path(base.marker.index);
        drop(state);
        copy(&base.path, &incoming_path);

        let mut random = SmallRng::seed_from_u64(round);
        // An install takes a few milliseconds, so short delays tend to kill the child before it has
        // finished, and long delays afterwards.
        let delay_us_max = if round % 2 == 0 { 1_000 } else { 60_000 };
        let delay = Duration::from_micros(random.random_range(0..delay_us_max));
        let progress = run_and_kill(start(dir.path(), Some(&incoming_path)), "opened", 1, delay);

        let (state, report) = open(dir.path());
        let applied_index = report.applied.as_ref().map_or(0, |marker| marker.index);
        assert!(applied_index >= progress.base, "round {round}: {report:?}");
        assert!(
            applied_index == 10 || applied_index >= base.marker.index,
            "round {round}: {report:?}"
        );

        if applied_index == 10 {
            old_state_count += 1
        } else {
            new_state_count += 1
        }
        EntryGenerator::at_index(applied_index).assert_matches(&state);
    }

    assert!(
        old_state_count > 0 && new_state_count > 0,
        "killed before the switch {old_state_count} times, after it {new_state_count} times"
    );
}

/// Switches a directory between the sled and native engines until the process is killed. Prints a
/// line before each open and each close.
#[test]
#[ignore = "not a test: the process that another test starts and kills"]
fn child_process_converts() {
    let dir = PathBuf::from(std::env::var_os(DIR_ENV_VAR).unwrap());
    for engine in [StateEngine::Sled, StateEngine::Sled, StateEngine::Native].into_iter().cycle() {
        println!("\nstep");
        let state = open_intact(&dir, engine);
        println!("step");
        state.close();
    }
}

fn open_intact(dir: &Path, engine: StateEngine) -> State {
    let options = StateOptions { engine, ..options() };
    let (state, report) = State::open(Arc::new(RealDisk), dir, options).unwrap();
    assert_eq!((report.findings, state.serving_engine()), (vec![], engine));
    state
}

#[test]
fn conversion_to_and_from_sled_survives_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let (state, _) = open(dir.path());
    let mut generator = EntryGenerator::new();
    while generator.index < 50 {
        generator.apply_next(&state);
    }
    state.checkpoint(&skip_log_sync).unwrap();
    drop(state);

    let mut random = SmallRng::seed_from_u64(0);
    for step in 1..=5 {
        for engine in [StateEngine::Sled, StateEngine::Native] {
            let child = Command::new(std::env::current_exe().unwrap())
                .args([
                    "--exact",
                    "state::kill::child_process_converts",
                    "--ignored",
                    "--nocapture",
                ])
                .env(DIR_ENV_VAR, dir.path())
                .stdout(Stdio::piped())
                .spawn();

            let delay = Duration::from_micros(random.random_range(0..8_000));
            run_and_kill(child.unwrap(), "step", step, delay);
            generator.assert_matches(&open_intact(dir.path(), engine));
        }
    }
}

fn copy(from: &Path, to: &Path) {
    let bytes = RealDisk.open(from).unwrap().read_all().unwrap();
    RealDisk.create_new(to).unwrap().write_at(&bytes, 0).unwrap();
}
