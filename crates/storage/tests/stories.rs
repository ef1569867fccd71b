//! Runs core's transcript tests against on-disk storage. Every few lines, the test drops all
//! in-memory state and reopens it from the checkpoints.
//!
//! The expected replies are in `crates/core/tests/transcripts`. This test never rewrites them.

#![allow(clippy::disallowed_methods, reason = "a test reads its script")]

#[allow(dead_code, reason = "other tests use the rest of it")]
#[path = "../../core/tests"]
mod core_tests {
    pub mod story;
}

use core_tests::story;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::codec;
use jeton_core::command::Entry;
use jeton_core::ids::LogIndex;
use jeton_core::machine::{Machine, StateMeta};
use jeton_core::reply::ApplyObserver;
use jeton_core::tables::{ReadTables, TablesError};
use jeton_storage::disk::{Disk as _, RealDisk};
use jeton_storage::state::{State, StateEngine, StateMarker, StateOptions};
use story::store::Store;
use story::{Story, run};

/// The number of transcript lines between two restarts of the store. It is small but greater than
/// 1, so that some replies are computed from rows in memory and others from files.
const LINES_PER_RESTART: u32 = 4;
/// The number of transcript lines between two restarts with sled, which is slow to open.
/// Checkpoints still run every [`LINES_PER_RESTART`] lines.
const LINES_PER_SLED_RESTART: u32 = 64;
/// Decoding limit for the state machine's counters, far above their actual size.
const META_BYTES_MAX: usize = 4_096;

/// A node's rows on disk, and its state machine in memory.
struct DiskStore {
    dir: tempfile::TempDir,
    /// `None` only during a restart.
    state: Option<State>,
    engine: StateEngine,
    machine: Machine,
    line_count: u32,
    open_count: u32,
}

impl DiskStore {
    fn new(engine: StateEngine) -> Self {
        // Thousands of fsyncs would dominate these tests, so they prefer a RAM disk.
        let ram_disk = Path::new("/dev/shm");
        let has_space = RealDisk.free_bytes(ram_disk).is_ok_and(|bytes| bytes > 1 << 30);
        let dir = if has_space { tempfile::tempdir_in(ram_disk) } else { tempfile::tempdir() };
        let dir = dir.unwrap();

        let mut store = Self {
            dir,
            state: None,
            engine,
            machine: Machine::new(),
            line_count: 0,
            open_count: 0,
        };
        store.open();
        store
    }

    fn state(&self) -> &State {
        self.state.as_ref().unwrap()
    }

    /// Rebuilds all in-memory state from the disk.
    fn open(&mut self) {
        let options =
            StateOptions { engine: self.engine, memory_bytes: 1 << 20, ..StateOptions::default() };
        let (state, report) = State::open(Arc::new(RealDisk), self.dir.path(), options).unwrap();
        assert_eq!(report.findings, []);

        self.machine = report.applied.map_or_else(Machine::new, |marker| {
            let meta = codec::decode::<StateMeta>(&marker.opaque, META_BYTES_MAX).unwrap();
            assert_eq!(
                marker.rows, meta.rows,
                "the marker and the machine must have the same digest"
            );
            Machine::restore(&meta)
        });
        self.state = Some(state);
        self.open_count += 1;
    }
}

impl ReadTables for DiskStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, TablesError> {
        self.state().view().get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, TablesError> {
        self.state().view().scan(from, to, rows_max)
    }
}

impl Store for DiskStore {
    fn meta(&self) -> &StateMeta {
        self.machine.meta()
    }

    fn apply<R: ApplyObserver>(&mut self, index: LogIndex, entry: &Entry, replies: &mut R) {
        let mut changes = self.state().begin().unwrap();
        self.machine.apply(&mut changes, index, entry, replies).unwrap();
        let meta = self.machine.meta();
        let opaque = Bytes::from(codec::encode(meta));
        changes.commit(StateMarker { index: index.0, rows: meta.rows, opaque });
    }

    fn after_command(&mut self) {
        self.line_count += 1;
        if self.line_count.is_multiple_of(LINES_PER_RESTART) {
            self.state().checkpoint(&|_| Ok(())).unwrap();
            assert_eq!(self.state().serving_engine(), self.engine);

            if self.engine == StateEngine::Sled
                && !self.line_count.is_multiple_of(LINES_PER_SLED_RESTART)
            {
                return;
            }

            self.state().close();
            self.state = None;
            self.open();
        }
    }
}

fn check_transcript(path: &Path, engine: StateEngine) {
    let name = path.display();
    let text = std::fs::read_to_string(path).unwrap();
    let mut story = Story::over(DiskStore::new(engine));
    let output = run(&text, &mut story);

    for (line, (want, got)) in text.lines().zip(output.lines()).enumerate() {
        assert_eq!(want, got, "{name}, line {}", line + 1);
    }
    assert_eq!(text.lines().count(), output.lines().count(), "{name} has a different line count");

    let has_restarted = story.store().open_count > 2;
    assert!(has_restarted || engine == StateEngine::Sled, "{name} ran without a restart");
}

/// Runs one quarter of the transcripts, so that four tests can run in parallel.
fn check_part(part: usize) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/tests/transcripts");
    let dir_entries = std::fs::read_dir(folder).unwrap();
    let mut paths: Vec<_> = dir_entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(paths.len() > 40, "the transcripts have moved");

    for path in paths.iter().skip(part).step_by(4) {
        check_transcript(path, StateEngine::Native);
        check_transcript(path, StateEngine::Sled);
    }
}

#[test]
fn transcript_tests_pass_with_disk_storage_shard_1() {
    check_part(0);
}

#[test]
fn transcript_tests_pass_with_disk_storage_shard_2() {
    check_part(1);
}

#[test]
fn transcript_tests_pass_with_disk_storage_shard_3() {
    check_part(2);
}

#[test]
fn transcript_tests_pass_with_disk_storage_shard_4() {
    check_part(3);
}
