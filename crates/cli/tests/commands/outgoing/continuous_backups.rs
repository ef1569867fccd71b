//! Tests that a node's continuous backups contain what it reports. `tests/interop/s3/continuous`
//! does that with three nodes, under load.

use std::path::Path;
use std::process::Output;

use jeton_cli_base::output::time;
use jeton_server::offline;
use tokio::process::Command;

use super::buckets::AWS_CREDENTIALS;
use super::storage::{MockS3, S3Fault};
use super::{Node, read_log, wait_until};
use crate::{exit_code, jeton, parse_json_output, retry_until_connected, stderr_text};

const CHANGES_METRIC: &str = "jeton_backup_changes_time_seconds ";

fn bucket_flags(url: &str) -> String {
    format!("--backup-to s3://bucket --backup-s3-endpoint {url} --backup-changes-every-s 1")
}

async fn call(node: &Node, args: &str) -> Output {
    let args = format!("{args} --timeout 60s");
    retry_until_connected(async || jeton(&args, &node.address).await).await
}

async fn run(node: &Node, args: &str) {
    let output = call(node, args).await;
    assert_eq!(exit_code(&output), 0, "{args}: {}", stderr_text(&output));
}

/// Waits until `jeton status` reports that a restore would lose no earlier write.
async fn wait_until_backed_up(node: &Node) {
    let written_at = time::now();
    wait_until("the writes are backed up", async || {
        let elapsed_ms = time::now().since(written_at).0;
        let status = parse_json_output(&call(node, "status -o json").await);
        status["backup_age_ms"].as_u64().is_some_and(|age_ms| age_ms < elapsed_ms)
    })
    .await;
}

/// Merges the backups in `folder`, and returns the tenants of the result.
async fn merged_tenants(folder: &Path) -> Vec<String> {
    let file = folder.with_extension("backup");
    let merge = format!("backup merge {} --to {}", folder.display(), file.display());
    let output = jeton(&merge, "").await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));
    let tenants = offline::verify(&file, None).unwrap().survey.tenants;
    tenants.iter().map(|tenant| tenant.as_str().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_backed_up_after_an_outage_that_outlasts_the_redo_files() {
    let (storage, url) = MockS3::start().await;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &bucket_flags(&url), AWS_CREDENTIALS).await;
    node.wait_for_metric(CHANGES_METRIC).await;

    let uploads = {
        let mut storage = storage.lock();
        storage.fault = Some(S3Fault::Refuses("PUT"));
        storage.count_requests("PUT /bucket/changes-")
    };
    run(&node, "tenant create delayed").await;
    wait_until("an upload is refused", async || {
        storage.lock().count_requests("PUT /bucket/changes-") > uploads
    })
    .await;
    run(&node, "tenant create in-the-gap").await;
    run(&node, "cluster checkpoint --base").await;
    storage.lock().fault = None;
    wait_until_backed_up(&node).await;

    run(&node, "tenant create later").await;
    wait_until_backed_up(&node).await;
    node.kill().await;

    let folder = dir.path().join("downloaded");
    let objects = storage.lock().objects.clone();
    for (name, content) in objects {
        let file = folder.join(name);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, content).unwrap();
    }
    assert_eq!(merged_tenants(&folder).await, ["delayed", "in-the-gap", "later"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_node_stores_its_last_changes_with_either_engine() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("backups");
    for engine in ["native", "sled"] {
        let flags = format!(
            "--backup-to {} --backup-changes-every-s 60 --drain-ms 60000 --state-engine {engine}",
            folder.display()
        );
        let mut node = Node::start(dir.path(), &flags, "").await;
        node.wait_for_metric(CHANGES_METRIC).await;
        run(&node, &format!("tenant create {engine}")).await;

        let terminate = format!("kill {}", node.process.id().unwrap());
        assert!(Command::new("sh").args(["-c", &terminate]).status().await.unwrap().success());
        assert!(node.process.wait().await.unwrap().success(), "{}", read_log(dir.path()));
    }
    assert_eq!(merged_tenants(&folder).await, ["native", "sled"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_deletes_old_change_files_and_merges_new_ones_as_a_trial() {
    let (storage, url) = MockS3::start().await;
    let dir = tempfile::tempdir().unwrap();
    let flags = format!("{} --backup-every-s 1", bucket_flags(&url));
    let node = Node::start(dir.path(), &flags, AWS_CREDENTIALS).await;
    node.wait_for_metric(CHANGES_METRIC).await;

    let stored = storage.lock().objects.keys().find_map(|name| offline::ChangeSpan::parse(name));
    let mut old = offline::ChangeSpan { from: 0, to: 0, ..stored.unwrap() };
    old.complete_until.0 -= 25 * 3_600_000;
    storage.lock().objects.insert(old.to_string(), Vec::new());

    wait_until("the old file is deleted, and the trial has passed", async || {
        !storage.lock().objects.contains_key(&old.to_string())
            && read_log(dir.path()).contains("merged change files as a trial")
    })
    .await;
}
