//! Tests automatic backups.

#![allow(clippy::disallowed_methods, reason = "these tests prepare real files")]

use std::path::Path;

use jeton_server::offline;
use jeton_server::passphrase::TypedPassphrase;
use tokio::time::{Instant, sleep};

use crate::test_server::{TEST_TIMEOUT, TestServer, config};
use crate::web::get;

const PASSPHRASE: &str = "correct horse";

fn file_names(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).into_iter().flatten();
    let names = entries.map(|entry| entry.expect("an entry").file_name().into_string());
    let mut names: Vec<_> = names.map(|name| name.expect("text")).collect();
    names.sort();
    names
}

/// Waits until the node exports this metric.
async fn wait_for_metric(server: &TestServer, metric: &str) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !get(server.addr, "/metrics").await.body.lines().any(|line| line.starts_with(metric)) {
        assert!(Instant::now() < deadline, "{metric} is not shown in time");
        sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_replaces_old_backups_with_a_verified_new_one() {
    // Start the node once to learn the cluster id, which backup names contain.
    let server = TestServer::start().await;
    let cluster = jeton_core::text::hex::encode(&server.status().await.cluster_id);
    let dir = server.stop().await;

    let folder = dir.path().join("backups");
    std::fs::create_dir_all(&folder).unwrap();
    let backup_name = |year| format!("jeton-{cluster}-{year}0102T030405Z.backup");
    // Backups dated in the future, as made by a clock that was ahead.
    let future_dated = [backup_name(2998), backup_name(2999)];
    let unrelated =
        ["monday.backup", "jeton-00000000000000000000000000000001-20200102T030405Z.backup"];
    for name in [
        &*backup_name(2020),
        &backup_name(2021),
        &backup_name(2022),
        &format!("{}.partial", backup_name(2021)),
    ] {
        std::fs::write(folder.join(name), "an old one").unwrap();
    }
    for name in future_dated.iter().map(String::as_str).chain(unrelated) {
        std::fs::write(folder.join(name), "another program's").unwrap();
    }
    std::fs::write(dir.path().join("passphrase"), format!("{PASSPHRASE}\r\n")).unwrap();

    let mut config = config(dir.path());
    config.backup_to = folder.display().to_string();
    config.backup_keep = 2;
    config.backup_passphrase_file = dir.path().join("passphrase");
    let server = TestServer::start_with(dir, config).await;
    wait_for_metric(&server, "jeton_backup_trial_time_seconds ").await;
    wait_for_metric(&server, "jeton_backup_time_seconds ").await;

    let mut remaining_files = file_names(&folder);
    remaining_files.retain(|name| !unrelated.contains(&&**name) && !future_dated.contains(name));
    assert_eq!(remaining_files.len(), 2, "{remaining_files:?}");
    assert_eq!(remaining_files[0], backup_name(2022), "the newest old backup is retained");
    assert_eq!(file_names(&folder).len(), 6, "unrelated and future-dated files remain");

    // The new backup can be decrypted with the passphrase, and contains the tenant.
    let passphrase = TypedPassphrase::parse(PASSPHRASE.as_bytes()).unwrap();
    let verified = passphrase
        .open(&offline::OperatorKeys::default(), |key| {
            offline::verify(&folder.join(&remaining_files[1]), key)
        })
        .unwrap();
    assert!(
        verified.encrypted
            && verified.survey.tenants.iter().any(|tenant| tenant.as_str() == "acme")
    );
    assert!(!server.dir.path().join("backup-scratch.tmp").exists(), "the trial is removed");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_failure_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("file"), "").unwrap();
    let mut config = config(&dir.path().join("data"));
    // The folder can't be created, because its parent is a file.
    config.backup_to = dir.path().join("file/backups").display().to_string();
    let server = TestServer::start_with(dir, config).await;

    let deadline = Instant::now() + TEST_TIMEOUT;
    let problem = loop {
        let problems = server.status().await.problems;
        match problems.into_iter().find(|problem| problem.kind == "backup_failed") {
            Some(problem) => break problem,
            None => assert!(Instant::now() < deadline, "the failure was not reported"),
        }
        sleep(std::time::Duration::from_millis(20)).await;
    };
    assert!(problem.what.contains("file/backups"), "{problem:?}");
    server.stop().await;
}

#[tokio::test]
async fn hanging_read_of_backup_passphrase_is_reported_and_the_backup_is_retried() {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("passphrase");
    let folder = dir.path().join("backups");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let mut config = config(&dir.path().join("data"));
    config.backup_to = folder.display().to_string();
    config.backup_passphrase_file = pipe.clone();
    let server = TestServer::start_with(dir, config).await;

    // Open the named pipe for writing, which blocks until the node opens it for reading. The test
    // never writes, so the node's read hangs.
    let open = move || std::fs::OpenOptions::new().write(true).open(&pipe).map(|file| (file, pipe));
    let (_writer, pipe) = tokio::task::spawn_blocking(open).await.unwrap().unwrap();
    let advance_clock = async |seconds| {
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_secs(seconds)).await;
        tokio::time::resume();
    };

    // After 30 s, the blocked read is reported as a problem.
    advance_clock(30).await;
    wait_for_metric(&server, "jeton_problems{problem=\"backup_failed\",severity=\"warning\"} 1")
        .await;

    // Replace the pipe with a regular file, so that the next attempt can read it.
    std::fs::remove_file(&pipe).unwrap();
    std::fs::write(&pipe, PASSPHRASE).unwrap();

    // Advance the clock twice: until the blocked read of the passphrase times out, and then until
    // the backup is retried.
    for seconds in [90, 60] {
        advance_clock(seconds).await;
        assert_eq!(get(server.addr, "/livez").await.status, 200);
    }

    let deadline = Instant::now() + TEST_TIMEOUT;
    while file_names(&folder).is_empty() {
        assert!(Instant::now() < deadline, "no backup was started after the timeout");
        sleep(std::time::Duration::from_millis(20)).await;
    }
    server.stop().await;
}
