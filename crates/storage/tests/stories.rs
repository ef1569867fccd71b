//! The transcripts of the core, run over rows on disk: every few lines the process forgets all that
//! it has in memory, and opens again what checkpoints have left.
//!
//! What must be answered stands in `crates/core/tests/transcripts`, and is read only here.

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
use jeton_core::machine::{Machine, Meta};
use jeton_core::reply::Replies;
use jeton_core::tables::{ReadTables, TablesError};
use jeton_storage::disk::RealDisk;
use jeton_storage::state::{Marker, State, StateEngine, StateOptions};
use story::store::Store;
use story::{Story, run};

/// Lines between two openings, so that some answers come out of the overlay, and some out of files.
const LINES_A_PROCESS: u32 = 4;
/// Opening sled takes longer, so it is reopened less often. Checkpoints are as frequent.
const LINES_A_SLED_PROCESS: u32 = 64;
/// Far above what a machine's counters take.
const META_BYTES_MAX: usize = 4_096;

/// A node's rows on disk, and its machine in memory.
struct OnDisk {
    dir: tempfile::TempDir,
    /// `None` only between two openings.
    state: Option<State>,
    engine: StateEngine,
    machine: Machine,
    lines: u32,
    openings: u32,
}

impl OnDisk {
    fn new(engine: StateEngine) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut disk =
            Self { dir, state: None, engine, machine: Machine::new(), lines: 0, openings: 0 };
        disk.open();
        disk
    }

    fn state(&self) -> &State {
        self.state.as_ref().unwrap()
    }

    /// Everything in memory is made anew from what is on disk.
    fn open(&mut self) {
        let options =
            StateOptions { engine: self.engine, memory_bytes: 1 << 20, ..StateOptions::default() };
        let (state, report) = State::open(Arc::new(RealDisk), self.dir.path(), options).unwrap();
        assert_eq!(report.findings, []);
        self.machine = report.applied.map_or_else(Machine::new, |marker| {
            let meta = codec::decode::<Meta>(&marker.opaque, META_BYTES_MAX).unwrap();
            assert_eq!(marker.rows, meta.rows, "the rows are those of the marker");
            Machine::restore(&meta)
        });
        self.state = Some(state);
        self.openings += 1;
    }
}

impl ReadTables for OnDisk {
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

impl Store for OnDisk {
    fn meta(&self) -> &Meta {
        self.machine.meta()
    }

    fn apply<R: Replies>(&mut self, index: LogIndex, entry: &Entry, replies: &mut R) {
        let mut changes = self.state().begin().unwrap();
        self.machine.apply(&mut changes, index, entry, replies).unwrap();
        let meta = self.machine.meta();
        let opaque = Bytes::from(codec::encode(meta));
        changes.commit(Marker { index: index.0, rows: meta.rows, opaque });
    }

    fn turn_the_page(&mut self) {
        self.lines += 1;
        if self.lines.is_multiple_of(LINES_A_PROCESS) {
            self.state().checkpoint(&|_| Ok(())).unwrap();
            assert_eq!(self.state().serving_engine(), self.engine);
            if self.engine == StateEngine::Sled
                && self.openings > 2
                && !self.lines.is_multiple_of(LINES_A_SLED_PROCESS)
            {
                return;
            }
            self.state().close();
            self.state = None;
            self.open();
        }
    }
}

fn check(path: &Path, engine: StateEngine) {
    let name = path.display();
    let text = std::fs::read_to_string(path).unwrap();
    let mut story = Story::over(OnDisk::new(engine));
    let output = run(&text, &mut story);
    for (line, (want, got)) in text.lines().zip(output.lines()).enumerate() {
        assert_eq!(want, got, "{name}, line {}", line + 1);
    }
    assert_eq!(text.lines().count(), output.lines().count(), "{name} ends elsewhere");
    assert!(story.store().openings > 2, "{name} ran without a restart");
}

/// The stories, in parts, so that they run side by side.
fn check_part(part: usize) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/tests/transcripts");
    let found = std::fs::read_dir(folder).unwrap();
    let mut paths: Vec<_> = found.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(paths.len() > 40, "the transcripts have moved");
    for path in paths.iter().skip(part).step_by(4) {
        check(path, StateEngine::Native);
        check(path, StateEngine::Sled);
    }
}

#[test]
fn stories_are_the_same_over_files_first_part() {
    check_part(0);
}

#[test]
fn stories_are_the_same_over_files_second_part() {
    check_part(1);
}

#[test]
fn stories_are_the_same_over_files_third_part() {
    check_part(2);
}

#[test]
fn stories_are_the_same_over_files_fourth_part() {
    check_part(3);
}
