//! Tests the export and erasure of personal data, and backups taken after an erasure.

use std::path::{Path, PathBuf};

use tokio::time::Instant;

use super::{TEST_TIMEOUT, cluster, exit_code, jeton, json, stderr_text};

/// Returns whether any row of `kind` in the data directory contains `name`.
async fn rows_contain(kind: &str, name: &str, dir: &str) -> bool {
    let rows = jeton(&format!("inspect {dir} --rows {kind}"), "").await;
    assert_eq!(exit_code(&rows), 0, "{}", stderr_text(&rows));
    String::from_utf8_lossy(&rows.stdout).contains(name)
}

#[tokio::test]
async fn backup_contains_an_erased_users_name_only_in_the_revocation_row() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme", &endpoints).await;
    for (sid, name) in [("s1", "alice"), ("s2", "bob")] {
        let args = format!("token create --tenant acme --subject {name} --client web");
        assert_eq!(json(&args, &endpoints).await.1, 0);
        let args = format!("session create {sid} --tenant acme --subject {name}");
        assert_eq!(json(&args, &endpoints).await.1, 0, "{args}");
    }

    let export_output = jeton("subject export alice --tenant acme", &endpoints).await;
    let text = String::from_utf8(export_output.stdout.clone()).expect("text");
    assert!(text.lines().count() >= 2 && text.contains("\"kind\":\"session\""), "{text}");
    assert!(text.contains("\"kind\":\"login_event\""), "{text}");
    assert!(
        !text.contains("bob") && stderr_text(&export_output).contains("are about alice"),
        "{text}"
    );

    let (erased, exit) = json("subject erase alice --tenant acme", &endpoints).await;
    assert_eq!((erased["result"].as_str(), exit), (Some("ERASED"), 0), "{erased}");
    let why_report = json("why --tenant acme --subject alice", &endpoints).await.0;
    assert_eq!(why_report["logins"].as_array().map(Vec::len), Some(0), "{why_report}");

    // Restore a new backup into a directory, so that its rows can be inspected.
    let backup = cluster.dir().join("behind.backup").display().to_string();
    let backup_output = jeton(&format!("backup create --to {backup}"), &endpoints).await;
    assert_eq!(exit_code(&backup_output), 0, "{}", stderr_text(&backup_output));
    let dir = cluster.dir().join("restored").display().to_string();
    let restore_output = jeton(&format!("backup restore {backup} --data-dir {dir}"), "").await;
    assert_eq!(exit_code(&restore_output), 0, "{}", stderr_text(&restore_output));

    for kind in jeton_core::inspect::kinds() {
        let may_contain_subject = ["cutoff", "erased", "expiry", "feed", "reply"].contains(&kind);
        assert!(may_contain_subject || !rows_contain(kind, "alice", &dir).await, "{kind}");
    }
    assert!(rows_contain("family", "bob", &dir).await);

    let unknown_tenant = jeton("subject erase alice --tenant nobody", &endpoints).await;
    assert_ne!(exit_code(&unknown_tenant), 0);
}

/// Reads all files under `dir` recursively. The node may remove files concurrently.
#[allow(clippy::disallowed_methods, reason = "the test searches the node's files")]
fn read_files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let read = |path: PathBuf| match std::fs::read(&path) {
        Ok(content) => vec![(path, content)],
        Err(_) => read_files(&path),
    };
    paths.flat_map(read).collect()
}

/// Counts the nonzero bytes in the files of the login history. Events are encrypted, so a test
/// can't search them for a name, and detects their erasure by this count instead.
fn history_bytes(data: &Path) -> usize {
    let files = read_files(&data.join("logins"));
    files.iter().flat_map(|(_, content)| content).filter(|byte| **byte != 0).count()
}

#[tokio::test]
async fn new_base_file_removes_an_erased_user_from_disk() {
    let mut cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    let data_dir = cluster.data_dir(0);
    json("tenant create acme", &endpoints).await;

    // Many logins with a long device name make the history large enough to measure.
    let device = "phone-of-alice".repeat(8);
    let log_in = async || {
        for _ in 0..16 {
            let args = format!("token create --tenant acme --subject alice --device {device}");
            assert_eq!(json(&format!("{args} --client web"), &endpoints).await.1, 0);
        }
        let deadline = Instant::now() + TEST_TIMEOUT;
        while history_bytes(&data_dir) < 2_500 {
            assert!(Instant::now() < deadline, "the history is not written");
        }
    };

    log_in().await;
    assert_eq!(json("subject erase alice --tenant acme", &endpoints).await.1, 0);
    // Kill the node, possibly before it has erased the subject from its login history. The node
    // must complete the erasure after the restart.
    cluster.kill(0).await.expect("the node is killed");
    cluster.restart(0).expect("the node starts");
    cluster.wait_ready(TEST_TIMEOUT).await.expect("the node gets ready");
    let deadline = Instant::now() + TEST_TIMEOUT;
    while history_bytes(&data_dir) > 1_500 {
        assert!(Instant::now() < deadline, "the history keeps {} bytes", history_bytes(&data_dir));
    }

    // Make the subject's data appear in every type of file: a base file, a checkpoint (`redo`
    // file), the write-ahead log, and a partially received base file.
    log_in().await;
    for args in ["cluster checkpoint --base", "tenant create other", "cluster checkpoint"] {
        assert_eq!(json(args, &endpoints).await.1, 0, "{args}");
    }
    let partial_base_file =
        std::fs::File::create_new(data_dir.join("state/base-1-1-2-9-from-2.part"));
    std::io::Write::write_all(&mut partial_base_file.expect("a file"), b"alice")
        .expect("the write succeeds");

    assert_eq!(json("subject erase alice --tenant acme", &endpoints).await.1, 0);
    let (written, exit) = json("cluster checkpoint --base", &endpoints).await;
    assert_eq!(exit, 0, "{written}");
    assert!(
        history_bytes(&data_dir) < 1_500,
        "the history keeps {} bytes",
        history_bytes(&data_dir)
    );

    // Look for files that may still contain the erased subject. Base files and checkpoints (`redo`
    // files) are compressed and can't be searched, so check that the older ones have been deleted.
    // Skip the newest base file: it has the rows that, as the manual documents, an erasure keeps.
    // Search all other files for the subject's name.
    let base_index = written["base_index"].as_u64().expect("an index");
    let is_leftover = |(path, content): &(PathBuf, Vec<u8>)| {
        let name = path.file_name().expect("a name").to_string_lossy();
        match name.split_once('-').map(|(kind, index)| (kind, index.parse::<u64>())) {
            Some(("base", Ok(index))) => index < base_index,
            Some(("redo", Ok(index))) => index <= base_index,
            _ => !name.ends_with(".tmp") && memchr::memmem::find(content, b"alice").is_some(),
        }
    };
    let deadline = Instant::now() + TEST_TIMEOUT;
    while let Some((path, _)) = read_files(&data_dir).into_iter().find(is_leftover) {
        assert!(Instant::now() < deadline, "{} is left", path.display());
    }

    cluster.stop(0, TEST_TIMEOUT).await.expect("the node stops");
    for kind in jeton_core::inspect::kinds().filter(|kind| *kind != "reply") {
        assert!(
            !rows_contain(kind, "phone-of-alice", &data_dir.display().to_string()).await,
            "{kind}"
        );
    }
}

#[tokio::test]
async fn erasing_a_suspended_user_prints_the_command_that_lifts_the_suspension() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme", &endpoints).await;
    json("suspend --subject alice --tenant acme --reason fraud", &endpoints).await;

    let erase_output = jeton("subject erase alice --tenant acme", &endpoints).await;
    let text = String::from_utf8_lossy(&erase_output.stdout);
    let (_, advice) = text.split_once("lift the suspension: jeton ").expect("advice");

    // The erased user is still suspended, and can log in only after the `jeton resume` command that
    // `subject erase` printed has been run.
    let login = "token create --tenant acme --subject alice --client web";
    assert_ne!(exit_code(&jeton(login, &endpoints).await), 0);
    assert_eq!(json(advice.trim(), &endpoints).await.1, 0, "{advice}");
    assert_eq!(json(login, &endpoints).await.1, 0);
}
