//! Tests that this release opens data directories written by earlier releases.
//!
//! `kept/data-<commit>.tar.gz` comes from a node of that commit that was killed, so its
//! acknowledged writes exist only in the write-ahead log.

use std::path::Path;

use jeton_nodes::node::NodePlace;
use tokio::process::Command;
use tokio::time::Instant;

use super::{TEST_TIMEOUT, exit_code, jeton, json, stderr_text};

/// The write-ahead log in the test archive uses two features of level 9. Its entries have the
/// extensible format, and some writes apply only if their record was created at a given position.
#[tokio::test]
async fn write_ahead_log_of_an_earlier_build_replays_to_the_same_state() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kept/data-9aea81b.tar.gz");
    let unpack = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status();
    assert!(unpack.await.unwrap().success());

    let place = NodePlace::new(dir.path().join("data")).unwrap();
    let client = &place.endpoint();
    let mut server = Command::new(env!("CARGO_BIN_EXE_jeton"))
        .args(place.args(&["--log-filter", "warn"]))
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let deadline = Instant::now() + TEST_TIMEOUT;
    while exit_code(&jeton("health", client).await) != 0 {
        assert!(Instant::now() < deadline, "the node did not become ready");
    }

    // In the archived log, a record serves as a lock. Ann's record expired, Ben created a record
    // under the same key, and only then did Ann try to delete hers. Ben's record must still exist.
    let get = "record --tenant acme --timeout 60s get lock report";
    let (lock, exit) = json(get, client).await;
    let actual = (lock["value"].as_str(), lock["version"].as_u64(), exit);
    assert_eq!(actual, (Some("ben, still"), Some(2), 0), "{lock}");

    let created_position = lock["created_position"].as_str().unwrap();
    let stale_delete = "record --tenant acme delete lock report --if-created 1";
    assert_eq!(exit_code(&jeton(stale_delete, client).await), 1, "the creation position differs");
    let delete = format!("record --tenant acme delete lock report --if-created {created_position}");
    let delete_output = jeton(&delete, client).await;
    assert_eq!(exit_code(&delete_output), 0, "{}", stderr_text(&delete_output));
    server.kill().await.unwrap();
}

/// The archive uses the first format of encrypted directories. One record is in a base file, and
/// another exists only in the write-ahead log.
#[tokio::test]
async fn an_encrypted_directory_of_the_first_format_opens_with_its_key() {
    let dir = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kept/data-encrypted.tar.gz");
    let unpack = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status();
    assert!(unpack.await.unwrap().success());

    let place = NodePlace::new("data").unwrap();
    let client = &place.endpoint();
    let mut server = Command::new(env!("CARGO_BIN_EXE_jeton"))
        .args(place.args(&["--log-filter", "warn", "--encryption-keys", "file:disk.key"]))
        .current_dir(dir.path())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let deadline = Instant::now() + TEST_TIMEOUT;
    while exit_code(&jeton("health", client).await) != 0 {
        assert!(Instant::now() < deadline, "the node did not become ready");
    }

    for (key, value) in [("n", "written before the checkpoint"), ("m", "only in the log")] {
        let (record, _) = json(&format!("record --tenant acme get note {key}"), client).await;
        assert_eq!(record["value"], value, "{record}");
    }
    server.kill().await.unwrap();
}
