//! Tests a data directory's lock, and its `STAMP` file, which records the format and the owning
//! cluster and node.

use std::path::Path;
use std::sync::Arc;

use jeton_core::ids::ClusterId;
use jeton_storage::data_dir::{DataDir, DataDirError, ExpectedOwner, Incarnation, Stamp};
use jeton_storage::disk::{CrashLoss, Disk, MemDisk, RealDisk};

const OUR_CLUSTER: ClusterId = ClusterId([7; 16]);
const OTHER_CLUSTER: ClusterId = ClusterId([8; 16]);
const EXPECT_ANY: ExpectedOwner = ExpectedOwner { cluster: None, node: None };

fn open(disk: &MemDisk, expect: ExpectedOwner) -> Result<DataDir, DataDirError> {
    DataDir::open(Arc::new(disk.clone()), dir(), expect)
}

fn our_stamp(node: u64) -> Stamp {
    Stamp { cluster: OUR_CLUSTER, node, incarnation: None }
}

fn dir() -> &'static Path {
    Path::new("/srv/jeton")
}

fn stamped_disk() -> MemDisk {
    let disk = MemDisk::new();
    open(&disk, EXPECT_ANY).unwrap().stamp(OUR_CLUSTER, 3).unwrap();
    disk
}

#[test]
fn cluster_and_node_id_are_durable_and_immutable() {
    let disk = stamped_disk();
    disk.crash(CrashLoss::Unsynced);

    let data_dir =
        open(&disk, ExpectedOwner { cluster: Some(OUR_CLUSTER), node: Some(3) }).unwrap();
    assert_eq!(data_dir.current_stamp(), Some(our_stamp(3)));

    // Writing the `STAMP` file again only succeeds with the same cluster id and node id.
    data_dir.stamp(OUR_CLUSTER, 3).unwrap();
    assert!(matches!(
        data_dir.stamp(OUR_CLUSTER, 4),
        Err(DataDirError::OtherNode { found: 3, .. })
    ));
    assert!(matches!(data_dir.stamp(OTHER_CLUSTER, 3), Err(DataDirError::OtherCluster { .. })));
    assert_eq!(data_dir.current_stamp(), Some(our_stamp(3)));
}

#[test]
fn directory_of_another_cluster_or_node_is_refused_with_an_explanation() {
    let disk = stamped_disk();

    let error =
        open(&disk, ExpectedOwner { cluster: Some(OTHER_CLUSTER), node: None }).unwrap_err();
    assert!(matches!(
        error,
        DataDirError::OtherCluster { found: OUR_CLUSTER, expected: OTHER_CLUSTER, .. }
    ));
    assert!(error.to_string().contains(&OUR_CLUSTER.to_string()), "{error}");

    let error =
        open(&disk, ExpectedOwner { cluster: Some(OUR_CLUSTER), node: Some(9) }).unwrap_err();
    assert!(matches!(error, DataDirError::OtherNode { found: 3, expected: 9, .. }));
    assert!(error.to_string().contains("belongs to node 3, not to node 9"), "{error}");
}

#[test]
fn directory_is_locked_until_it_is_closed() {
    let disk = stamped_disk();
    let first = open(&disk, EXPECT_ANY).unwrap();
    assert!(matches!(open(&disk, EXPECT_ANY), Err(DataDirError::InUse { .. })));
    drop(first);
    open(&disk, EXPECT_ANY).unwrap();
}

#[test]
fn directory_is_locked_on_the_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a/b");
    let new_real_disk = || Arc::new(RealDisk);
    let first = DataDir::open(new_real_disk(), &path, EXPECT_ANY).unwrap();
    first.stamp(OUR_CLUSTER, 1).unwrap();

    let error = DataDir::open(new_real_disk(), &path, EXPECT_ANY).unwrap_err();
    assert!(matches!(error, DataDirError::InUse { .. }), "{error}");

    drop(first);
    let reopened = DataDir::open(new_real_disk(), &path, EXPECT_ANY).unwrap();
    assert_eq!(reopened.current_stamp(), Some(our_stamp(1)));
}

#[test]
fn open_restricts_permissions_unless_the_directory_contains_unrelated_files() {
    use std::fs::{Permissions, metadata, set_permissions};
    use std::os::unix::fs::PermissionsExt as _;
    let home = tempfile::tempdir().unwrap();
    for (name, expected_mode) in [("ours", 0o700), ("foreign", 0o755)] {
        let dir = home.path().join(name);
        RealDisk.create_dir_all(&dir).unwrap();
        set_permissions(&dir, Permissions::from_mode(0o755)).unwrap();
        if name == "foreign" {
            RealDisk.create_new(&dir.join("thesis.tex")).unwrap();
        }

        assert_eq!(DataDir::open(Arc::new(RealDisk), &dir, EXPECT_ANY).is_ok(), name == "ours");
        assert_eq!(metadata(&dir).unwrap().permissions().mode() & 0o777, expected_mode, "{name}");
    }
}

#[test]
fn directory_with_unrelated_files_is_refused_and_left_unchanged() {
    let disk = MemDisk::new();
    disk.create_dir_all(dir()).unwrap();
    disk.create_new(&dir().join("thesis.tex")).unwrap();

    let error = open(&disk, EXPECT_ANY).unwrap_err();
    assert!(matches!(&error, DataDirError::NotJeton { example, .. } if example == "thesis.tex"));
    assert_eq!(disk.list(dir()).unwrap(), ["thesis.tex"]);
}

#[test]
fn every_bit_flip_and_truncation_of_the_stamp_file_is_detected() {
    let disk = stamped_disk();
    let file = dir().join("STAMP");
    let bytes = disk.content(&file).unwrap();

    for bit in 0..bytes.len() as u64 * 8 {
        disk.flip_bit(&file, bit);
        let error = open(&disk, EXPECT_ANY).unwrap_err();
        assert!(matches!(error, DataDirError::DamagedStamp { .. }), "bit {bit}: {error}");
        disk.flip_bit(&file, bit);
    }

    for len in 0..bytes.len() {
        disk.damage(&file, |content| content.truncate(len));
        assert!(
            matches!(open(&disk, EXPECT_ANY), Err(DataDirError::DamagedStamp { .. })),
            "{len} bytes"
        );
        disk.damage(&file, |content| content.clone_from(&bytes));
    }

    open(&disk, EXPECT_ANY).unwrap();
}

#[test]
fn stamp_file_in_a_newer_format_is_reported_as_newer_and_not_as_corrupt() {
    let disk = stamped_disk();
    disk.damage(&dir().join("STAMP"), |bytes| {
        // Byte 8 holds the format. A newer format may also have a different length.
        bytes[8] = 4;
        bytes.insert(20, 0);
        update_checksum(bytes);
    });

    assert!(matches!(open(&disk, EXPECT_ANY), Err(DataDirError::NewerFormat { found: 4, .. })));
}

/// Recomputes the checksum in the last four bytes.
fn update_checksum(bytes: &mut [u8]) {
    let body = bytes.len() - 4;
    let crc = crc32fast::hash(&bytes[..body]).to_le_bytes();
    bytes[body..].copy_from_slice(&crc);
}

#[test]
fn older_format_is_refused_with_explanation_and_left_unchanged() {
    let disk = stamped_disk();
    let file = dir().join("STAMP");
    disk.damage(&file, |bytes| {
        // Byte 8 holds the format. Format 1 lacked the 16 bytes of the incarnation.
        bytes[8] = 1;
        bytes.drain(36..52);
        update_checksum(bytes);
    });
    let content_before = disk.content(&file);

    let error = open(&disk, EXPECT_ANY).unwrap_err();
    assert!(matches!(error, DataDirError::OlderFormat { found: 1, .. }), "{error}");
    let message = error.to_string();
    assert!(message.contains("format 1") && message.contains("replace the node"), "{message}");
    assert_eq!(disk.content(&file), content_before);
}

#[test]
fn incarnation_id_is_durable_and_immutable() {
    let disk = MemDisk::new();
    let data_dir = open(&disk, EXPECT_ANY).unwrap();
    let incarnation = Incarnation([5; 16]);
    assert!(matches!(data_dir.set_incarnation(incarnation), Err(DataDirError::Unstamped { .. })));

    data_dir.stamp(OUR_CLUSTER, 3).unwrap();
    data_dir.set_incarnation(incarnation).unwrap();
    drop(data_dir);
    disk.crash(CrashLoss::Unsynced);

    let data_dir = open(&disk, EXPECT_ANY).unwrap();
    let expected_stamp = Stamp { incarnation: Some(incarnation), ..our_stamp(3) };
    assert_eq!(data_dir.current_stamp(), Some(expected_stamp));

    data_dir.set_incarnation(incarnation).unwrap();
    data_dir.stamp(OUR_CLUSTER, 3).unwrap();
    let conflicting_result = data_dir.set_incarnation(Incarnation([6; 16]));
    assert!(matches!(conflicting_result, Err(DataDirError::OtherIncarnation { .. })));
    assert_eq!(data_dir.current_stamp(), Some(expected_stamp));
}

#[test]
fn crash_while_writing_the_stamp_file_leaves_it_either_complete_or_absent() {
    // Make the disk fail after 0, 1, 2, … calls, until the `STAMP` file is completely written
    // before the failure.
    let mut calls = 0;
    loop {
        let mut outcomes = Vec::new();
        let mut finished = false;
        for seed in 0..8 {
            let disk = MemDisk::new();
            disk.stop_after(calls);
            let mut must_have_stamp =
                open(&disk, EXPECT_ANY).and_then(|data| data.stamp(OUR_CLUSTER, 3)).is_ok();
            finished = !disk.stopped();

            if seed % 2 == 1 {
                // Before the power cut, kill and restart the process. If the restarted process sees
                // the `STAMP` file, that file must also survive the power cut.
                disk.crash(CrashLoss::Nothing);
                must_have_stamp |= open(&disk, EXPECT_ANY).unwrap().current_stamp().is_some();
            }
            disk.crash(CrashLoss::RandomSubset(seed));

            let data_dir = open(&disk, EXPECT_ANY).unwrap();
            assert!(
                !must_have_stamp || data_dir.current_stamp().is_some(),
                "a stamp that was acknowledged is gone"
            );
            outcomes.push(data_dir.current_stamp());

            data_dir.stamp(OUR_CLUSTER, 3).unwrap();
            assert_eq!(data_dir.current_stamp(), Some(our_stamp(3)));
        }

        let expected_stamp = Some(our_stamp(3));
        assert!(outcomes.iter().all(|stamp| stamp.is_none() || *stamp == expected_stamp));
        if finished {
            assert!(calls > 5, "too few crash points were tested");
            return;
        }
        calls += 1;
    }
}
