//! Tests the sled engine: interrupted switches between engines, corrupt files and rows, full disks,
//! and erasure.

use std::collections::BTreeMap;

use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{ReadTables as _, Tables as _};

use super::*;
use crate::disk::MemDisk;
use crate::encryption::{EncryptedDisk, Keyring};
use crate::state::StateEngine::{Native, Sled};
use crate::state::{StateMarker, StateOptions};

fn key(number: u16) -> Vec<u8> {
    [&[0x50], &number.to_be_bytes()[..]].concat()
}

fn options(engine: StateEngine) -> StateOptions {
    StateOptions { engine, memory_bytes: 1 << 20, ..StateOptions::default() }
}

/// A state on the real disk, together with a model of its expected rows.
struct Node {
    state: State,
    model: BTreeMap<Bytes, Bytes>,
    dir: tempfile::TempDir,
}

impl Node {
    fn new(engine: StateEngine, rows: u16) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (state, _) = State::open(Arc::new(RealDisk), dir.path(), options(engine)).unwrap();
        let mut node = Self { state, model: BTreeMap::new(), dir };

        node.write(0..rows, Some(b"the first value"));
        node.checkpoint();
        node.state.build_base().unwrap();
        node
    }

    /// Applies a log entry that sets the numbered rows to `value`, or removes them if it is `None`.
    /// Like the state machine, it updates the digest from the old values that it reads.
    fn write(&mut self, numbers: impl Iterator<Item = u16>, value: Option<&'static [u8]>) {
        let (index, mut digest) =
            self.state.marker().map_or((0, 0), |last| (last.index, last.rows));
        let mut changes = self.state.begin().unwrap();

        for key in numbers.map(key) {
            let old = changes.get(&key).unwrap();
            digest = digest.wrapping_sub(old.map_or(0, |old| row_digest(&key, &old)));
            if let Some(value) = value {
                digest = digest.wrapping_add(row_digest(&key, value));
                changes.put(key.clone(), value.to_vec());
                self.model.insert(key.into(), value.into());
            } else {
                changes.delete(&key);
                self.model.remove(&key[..]);
            }
        }

        changes.commit(StateMarker { index: index + 1, rows: digest, opaque: Bytes::new() });
    }

    fn checkpoint(&self) {
        self.state.checkpoint(&|_| Ok(())).unwrap();
    }

    /// Reopens the state with `engine`. Unless the test has called `close` first, this simulates a
    /// crash.
    fn restart(&mut self, engine: StateEngine) -> OpenReport {
        let open_result = State::open(Arc::new(RealDisk), self.dir.path(), options(engine));
        let (state, report) = open_result.unwrap();
        self.state = state;
        report
    }

    fn run_maintenance(&self, steps: usize) {
        (0..steps).for_each(|_| self.state.maintain_base().unwrap());
    }

    fn database(&self) -> Arc<Database> {
        Arc::clone(&self.state.inner.sled.lock().database.as_ref().unwrap().0)
    }

    /// Overwrites row 7 directly in sled, without updating any digest.
    fn corrupt_row_in_sled(&self) {
        self.database().read(|db| db.insert(key(7), "wrong")).unwrap();
    }

    #[track_caller]
    fn assert_served_by(&self, engine: StateEngine) {
        // A locked view would not use sled for the rows that are in memory.
        let view = self.state.view();
        view.unlock();
        let rows = view.scan(b"", KEYS_END, usize::MAX).unwrap();
        assert!(rows.into_iter().eq(self.model.clone()));
        assert_eq!(self.state.serving_engine(), engine);
    }
}

/// Enough rows that copying them into sled takes three maintenance steps.
const MANY_ROWS: u16 = 2_600;

#[test]
fn switching_to_sled_keeps_concurrent_writes_across_a_restart() {
    let mut node = Node::new(Native, MANY_ROWS);
    node.restart(Sled);

    // Copying the rows into sled takes three maintenance steps, and the restart ran the first.
    // Write more rows before each of the other two steps.
    for step in 0..2 {
        node.assert_served_by(Native);
        node.write((step..MANY_ROWS).step_by(7), Some(b"the second value"));
        node.checkpoint();
        node.state.build_base().unwrap();
        node.write((step..MANY_ROWS).step_by(31), None);
        node.run_maintenance(1);
    }
    node.assert_served_by(Sled);

    // While sled serves the reads, a new base file empties the in-memory table.
    node.checkpoint();
    node.state.build_base().unwrap();
    assert_eq!(node.state.layers().rows().read_table().range((&[], None)).count(), 0);

    node.state.close();
    assert_eq!(node.restart(Sled).findings, []);
    node.assert_served_by(Sled);
}

#[test]
fn switching_between_sled_and_the_native_engine_survives_a_crash_after_each_step() {
    let mut node = Node::new(Native, MANY_ROWS);
    for steps in 0..3 {
        for engine in [Sled, Native] {
            node.restart(Sled);
            node.run_maintenance(steps);
            assert_eq!(node.restart(engine).findings, []);
            node.run_maintenance(2);
            node.assert_served_by(engine);
            assert_eq!(node.state.sled_dir().exists(), engine == Sled);
        }
    }
}

#[test]
fn partly_deleted_sled_database_is_discarded() {
    for engine in [Sled, Native] {
        for name in ["db", "conf"] {
            let mut node = Node::new(Sled, 50);
            RealDisk.remove(&node.state.sled_dir().join(name)).unwrap();
            assert_eq!(node.restart(engine).findings, []);
            node.assert_served_by(engine);
        }
    }
}

#[test]
fn sled_database_is_reported_as_rebuilt_if_any_of_its_files_is_corrupt() {
    let mut node = Node::new(Sled, 50);
    for (name, engine) in [("db", Sled), ("conf", Sled), (seal::SEAL_FILE, Sled), ("db", Native)] {
        node.state.close();
        let file = RealDisk.open(&node.state.sled_dir().join(name)).unwrap();
        // Flip one bit of the file.
        file.write_at(&[file.read_all().unwrap()[9] ^ 1], 9).unwrap();

        assert!(node.restart(engine).rebuilt, "{name}");
        node.assert_served_by(engine);
    }
}

#[test]
fn cleanly_closed_sled_database_is_not_reused_if_the_state_has_changed_since() {
    let mut node = Node::new(Sled, 50);
    node.state.close();
    node.write(0..9, None);
    node.checkpoint();

    assert_eq!(node.restart(Sled).findings, []);
    node.assert_served_by(Sled);
}

#[test]
fn corrupt_row_in_sled_makes_the_next_start_rebuild_the_database() {
    let mut node = Node::new(Sled, 50);
    node.corrupt_row_in_sled();
    node.state.close();
    assert!(node.restart(Sled).rebuilt);
    node.assert_served_by(Sled);
}

#[test]
fn base_build_detects_that_an_overwritten_sled_row_was_corrupt() {
    let mut nodes = [Sled, Native].map(|engine| Node::new(engine, 50));
    assert_eq!(nodes[0].state.marker(), nodes[1].state.marker());

    nodes[0].corrupt_row_in_sled();
    for node in &mut nodes {
        node.write(7..8, Some(b"the second value"));
        node.checkpoint();
    }

    assert_ne!(nodes[0].state.marker(), nodes[1].state.marker());
    assert!(matches!(nodes[0].state.build_base(), Err(StateError::Digest { .. })));
}

#[test]
fn checkpoint_discards_the_sled_database_if_its_digest_differs_from_the_state() {
    let mut node = Node::new(Sled, 50);
    node.write(7..8, None);
    node.corrupt_row_in_sled();

    node.checkpoint();
    node.assert_served_by(Native);

    // The first maintenance step only counts down the backoff after the failure. The second
    // rebuilds the sled database.
    node.run_maintenance(2);
    node.assert_served_by(Sled);
}

#[test]
fn reads_and_writes_continue_after_sled_panics_or_reports_a_full_disk() {
    let faults: [fn(&sled::Db) -> sled::Result<()>; 2] =
        [|_| panic!("planted"), |_| Err(sled::Error::Io(io::ErrorKind::StorageFull.into()))];
    for fault in faults {
        let mut node = Node::new(Sled, 50);
        node.write(0..9, None);
        node.checkpoint();

        assert_eq!(node.database().read(fault), None);
        node.assert_served_by(Native);

        node.write(5..20, Some(b"the second value"));
        node.checkpoint();
        assert!(node.state.sled_error().is_some());
        node.run_maintenance(2);
        node.assert_served_by(Sled);
        assert_eq!(node.state.sled_error(), None);
    }
}

#[test]
fn erased_data_is_purged_from_the_sled_files() {
    const NAME: &[u8] = b"alice@example.com";
    let mut node = Node::new(Sled, 50);
    let path = node.state.sled_dir().join("db");
    let file_has_name = || {
        let bytes = RealDisk.open(&path).unwrap().read_all().unwrap();
        memchr::memmem::find(&bytes, NAME).is_some()
    };

    for is_requested in [true, false] {
        // Write the name and remove it again. Its bytes remain in sled's file.
        for value in [Some(NAME), None] {
            node.write(7..8, value);
            node.checkpoint();
        }
        node.state.build_base().unwrap();
        assert!(file_has_name());

        if is_requested {
            node.state.remove_older_files().unwrap();
            assert!(!node.state.sled_dir().exists());
        } else {
            node.state.inner.sled.lock().age_steps = AGE_STEPS_MAX;
        }
        node.run_maintenance(1);
        assert!(!file_has_name());
    }
    node.assert_served_by(Sled);
}

#[test]
fn sled_engine_refuses_an_encrypted_disk() {
    let keyring = Arc::new(Keyring::fixed(&[[7; 32]], true, [1; 32]));
    let disk = Arc::new(EncryptedDisk::new(Arc::new(MemDisk::new()), keyring));
    let dir = tempfile::tempdir().unwrap();
    let open_result = State::open(disk, dir.path(), options(Sled));
    assert!(matches!(open_result, Err(StateError::SledWithEncryption)));
}

#[test]
#[ignore = "not a test: the process that another test starts with a limit on file sizes"]
fn child_process() {
    let mut node = Node::new(Sled, 50);
    // Write until sled exceeds the file size limit, and the node discards the database.
    let has_failed = (0..100).any(|round| {
        node.write(0..20, Some(&[7; 600][round..]));
        node.checkpoint();
        !node.state.sled_dir().exists()
    });
    assert!(has_failed);

    node.assert_served_by(Native);
    node.run_maintenance(2);
    node.assert_served_by(Sled);
}

#[test]
fn sled_database_is_rebuilt_after_a_write_exceeds_the_file_size_limit() {
    // Limit the child's file size. With SIGXFSZ ignored, a write beyond the limit returns an error
    // instead of killing the process.
    let output = std::process::Command::new("sh")
        .args(["-c", "trap '' XFSZ; ulimit -f 400; exec \"$@\"", "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "state::sled_engine::tests::child_process", "--ignored"])
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
}

/// Overwrites some bytes in the last frame of a file's rows.
fn corrupt_file(path: &std::path::Path) {
    let file = RealDisk.open(path).unwrap();
    file.write_at(b"damage", file.len().unwrap() - 50).unwrap();
}

#[test]
fn copying_rows_into_sled_repairs_a_corrupt_base_file_and_skips_no_row() {
    let mut node = Node::new(Native, MANY_ROWS);
    node.restart(Sled);
    corrupt_file(&node.state.base().unwrap().path);

    node.run_maintenance(4);
    node.assert_served_by(Sled);
    assert_eq!(node.restart(Native).findings, []);
}

#[test]
fn base_and_redo_files_are_repaired_while_the_sled_engine_is_in_use() {
    let mut node = Node::new(Sled, 100);
    corrupt_file(&node.state.base().unwrap().path);
    node.state.verify_and_repair().unwrap();
    node.assert_served_by(Sled);

    node.write(0..50, None);
    node.checkpoint();
    corrupt_file(&crate::state::files::redo_path(node.dir.path(), 2));
    assert!(node.state.verify_and_repair().is_err());
    node.state.rebuild_base(None, &|_| Ok(())).unwrap();
    node.assert_served_by(Sled);

    assert_eq!(node.restart(Native).findings, []);
    node.assert_served_by(Native);
}

#[test]
fn view_that_has_read_from_sled_holds_no_lock_and_keeps_its_rows() {
    let mut node = Node::new(Sled, 100);
    node.write(0..10, Some(b"not in sled yet"));
    let expected_rows = Vec::from_iter(node.model.clone());
    let state = node.state.clone();
    let view = state.view();
    let assert_unchanged = || assert_eq!(view.scan(b"", KEYS_END, 999).unwrap(), expected_rows);
    assert_unchanged();
    assert!(!state.inner.layers.is_locked());

    node.write((0..200).step_by(2), Some(b"the second value"));
    node.write((0..200).step_by(3), None);
    node.checkpoint();
    assert_unchanged();
    state.discard_sled().unwrap();
    assert_unchanged();
    state.build_base().unwrap();
    assert_unchanged();
}
