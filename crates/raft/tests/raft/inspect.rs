//! Tests of offline inspection of intact and corrupt data directories.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jeton_core::ids::Generation;
use jeton_core::inspect;
use jeton_raft::Node;
use jeton_raft::offline::inspect::{EntryContent, InspectError, Inspection};
use jeton_storage::data_dir::DataDirError;
use jeton_storage::encryption::OperatorKeys;

use crate::harness::{
    Family, NodeSlot, create_tenant_and_family, poll_delay, propose_ok, start_single_node,
    test_deadline,
};

/// Starts a node on real files, creates a family, and rotates it.
async fn node_with_rotations(rotations: u64) -> (NodeSlot, Node, Family) {
    let (slot, node) = start_single_node().await;
    let mut family = create_tenant_and_family(&node).await;
    for _ in 0..rotations {
        let (rotate, next) = family.rotate();
        propose_ok(&node, rotate).await;
        family.head = next;
    }
    (slot, node, family)
}

fn data_dir(slot: &NodeSlot) -> PathBuf {
    slot.config().data_dir
}

/// Opens a copy of the data directory for inspection, once its lock is released.
async fn inspect(slot: &NodeSlot, scratch: &Path) -> Result<Inspection, InspectError> {
    let deadline = test_deadline();
    loop {
        match Inspection::open(&data_dir(slot), scratch, &OperatorKeys::default()) {
            Err(InspectError::DataDir(DataDirError::InUse { .. })) => poll_delay(deadline).await,
            other => return other,
        }
    }
}

/// Reads all files below `dir` recursively.
fn collect_files(dir: &Path, into: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_files(&path, into);
        } else {
            let disk = jeton_storage::disk::RealDisk;
            let file = jeton_storage::disk::Disk::open(&disk, &path).unwrap();
            into.insert(path, file.read_all().unwrap());
        }
    }
}

fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    collect_files(dir, &mut files);
    files
}

/// Returns the generation of the only family in the inspected state, or `None` if it has no family.
fn family_generation(inspection: &Inspection) -> Option<Generation> {
    let mut result = None;
    let visit_row = |key: &[u8], value: &bytes::Bytes| {
        let row: serde_json::Value = serde_json::from_str(&inspect::json(key, value)).unwrap();
        let generation = row["row"]["head"]["generation"].as_str().unwrap();
        result = Some(Generation(generation.parse().unwrap()));
        // Continue the scan.
        true
    };
    inspection.rows("family", visit_row).unwrap();
    result
}

#[tokio::test(flavor = "multi_thread")]
async fn inspection_reports_state_without_modifying_directory() {
    let (slot, node, _) = node_with_rotations(5).await;
    // A running node locks its directory.
    let in_use = Inspection::open(&data_dir(&slot), slot.dir.path(), &OperatorKeys::default())
        .err()
        .unwrap();
    assert!(in_use.to_string().contains("in use"), "{in_use}");
    assert!(!in_use.is_permanent(), "a locked directory is only a temporary error");

    let cluster = node.cluster();
    node.shutdown().await;
    drop(node);

    let scratch = tempfile::tempdir().unwrap();
    let files_before = read_tree(&data_dir(&slot));
    let inspection = inspect(&slot, scratch.path()).await.unwrap();
    assert_eq!(inspection.problems(), [] as [String; 0]);
    let stamp = inspection.stamp().unwrap();
    assert_eq!(stamp.cluster, cluster);

    let log = inspection.log().unwrap().unwrap();
    let state = inspection.state().unwrap().unwrap();
    assert_eq!(state.applied, log.last, "a node that stops makes a checkpoint");
    assert_eq!(state.voters, [stamp.node].into());
    assert!(log.vote.is_some_and(|vote| vote.committed && vote.node == stamp.node));

    let counts = inspection.count_rows().unwrap();
    assert_eq!(counts.digest, state.meta.rows);
    assert_eq!(counts.kinds["family"].rows, 1);
    assert_eq!(counts.all.rows, counts.kinds.values().map(|tally| tally.rows).sum::<u64>());
    assert!(counts.damaged.is_none());
    assert_eq!(family_generation(&inspection), Some(Generation(5)));

    let mut rotations = 0;
    let count = |entry: jeton_raft::offline::inspect::EntryInfo| {
        if let EntryContent::Commands { operations, .. } = entry.content {
            rotations += operations.get("rotate").unwrap_or(&0);
        }
        // Continue the scan.
        true
    };
    inspection.entries(0, u64::MAX, count).unwrap();
    assert_eq!(rotations, 5);

    assert_eq!(read_tree(&data_dir(&slot)), files_before, "the inspection modified the directory");
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_committed_after_checkpoint_are_replayed_on_demand() {
    let (slot, node, _) = node_with_rotations(5).await;
    drop(node);

    let scratch = tempfile::tempdir().unwrap();
    let mut inspection = inspect(&slot, scratch.path()).await.unwrap();
    assert_eq!(inspection.problems(), [] as [String; 0]);
    assert_eq!(family_generation(&inspection), None, "there was no checkpoint");

    let replayed_count = inspection.replay().unwrap();
    let log = inspection.log().unwrap().unwrap();
    let state = inspection.state().unwrap().unwrap();
    assert_eq!(state.applied, log.committed);
    assert!(replayed_count > 0);
    assert_eq!(inspection.count_rows().unwrap().digest, state.meta.rows);
    // The last rotation may not be marked as committed yet.
    assert!(family_generation(&inspection) >= Some(Generation(4)));
    assert_eq!(inspection.replay().unwrap(), 0, "a second replay must apply nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn inspection_reports_missing_and_corrupt_files() {
    let (slot, node, _) = node_with_rotations(5).await;
    node.compact_log().await.unwrap();
    node.shutdown().await;
    drop(node);
    // Wait until the directory's lock is released.
    drop(inspect(&slot, tempfile::tempdir().unwrap().path()).await.unwrap());

    // Damages a copy of the directory, and returns the reported problems and the family's
    // generation.
    let inspect_damaged = |damage: &dyn Fn(&Path)| {
        let damaged_dir = tempfile::tempdir().unwrap();
        let scratch = tempfile::tempdir().unwrap();
        for (path, bytes) in read_tree(&data_dir(&slot)) {
            let destination = damaged_dir.path().join(path.strip_prefix(data_dir(&slot)).unwrap());
            std::fs::create_dir_all(destination.parent().unwrap()).unwrap();
            write(&destination, &bytes);
        }
        damage(damaged_dir.path());

        let inspection =
            Inspection::open(damaged_dir.path(), scratch.path(), &OperatorKeys::default()).unwrap();
        let report = inspection.problems().join("\n");
        let scratch_path = scratch.path().to_string_lossy().into_owned();
        assert!(!report.contains(&scratch_path), "the scratch path is reported: {report}");
        (report, family_generation(&inspection))
    };

    assert_eq!(inspect_damaged(&|_| ()), (String::new(), Some(Generation(5))));

    let (report, stored_generation) =
        inspect_damaged(&|dir| std::fs::remove_dir_all(dir.join("log")).unwrap());
    assert!(report.contains("the log in") && report.contains("is lost"), "{report}");
    assert!(stored_generation.is_some(), "the state must be readable without the log");

    let (report, _) = inspect_damaged(&|dir| flip_bit(&find_file(dir, "log", "log-"), 600));
    assert!(report.contains("damaged at offset"), "{report}");

    let (report, stored_generation) =
        inspect_damaged(&|dir| flip_bit(&find_file(dir, "state", "base-"), 200));
    assert!(report.contains("base-") && report.contains("damaged"), "{report}");
    assert_eq!(stored_generation, Some(Generation(5)), "the rows must still be readable");

    let (report, _) = inspect_damaged(&|dir| flip_bit(&dir.join("state/OWNER"), 9));
    assert!(report.contains("comes from another directory"), "{report}");

    let empty_dir = tempfile::tempdir().unwrap();
    let open_error = Inspection::open(empty_dir.path(), empty_dir.path(), &OperatorKeys::default())
        .err()
        .unwrap();
    assert!(matches!(open_error, InspectError::NoNode(_)), "{open_error}");
}

fn write(path: &Path, bytes: &[u8]) {
    let disk = jeton_storage::disk::RealDisk;
    let file = jeton_storage::disk::Disk::open_or_create(&disk, path).unwrap();
    file.write_at(bytes, 0).unwrap();
}

/// Returns the first file in the subdirectory `part` whose name starts with `prefix`.
fn find_file(dir: &Path, part: &str, prefix: &str) -> PathBuf {
    let paths = read_tree(&dir.join(part)).into_keys();
    let has_prefix =
        |path: &PathBuf| path.file_name().is_some_and(|n| n.to_string_lossy().starts_with(prefix));
    let matching_paths: Vec<_> = paths.filter(has_prefix).collect();
    matching_paths
        .first()
        .unwrap_or_else(|| panic!("there is no {prefix} in {}", dir.display()))
        .clone()
}

fn flip_bit(path: &Path, offset: usize) {
    let mut bytes = read_tree(path.parent().unwrap())[path].clone();
    bytes[offset] ^= 1;
    write(path, &bytes);
}
