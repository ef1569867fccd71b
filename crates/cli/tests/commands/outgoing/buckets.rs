//! Tests automatic backups. Whatever fails, either a valid backup exists or `jeton cluster check`
//! reports a critical problem.

use std::path::Path;

use jeton_client::{Client, Config, KeyDigest, NewRecord};
use jeton_server::offline;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::storage::{MockS3, S3Fault, corrupt};
use super::{Node, read_log, wait_until};
use crate::{TEST_TIMEOUT, exit_code, jeton, json, stderr_text};

pub(super) const AWS_CREDENTIALS: &str = "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret";
const BACKUP_TRIAL_METRIC: &str = "jeton_backup_trial_time_seconds ";

/// Starts a node that takes a backup every second, and waits for the first one.
async fn start_with_backups(dir: &Path, url: &str, keep: usize, variables: &str) -> Node {
    let node = Node::start(dir, &backup_flags(url, keep), variables).await;
    node.wait_for_metric(BACKUP_TRIAL_METRIC).await;
    node
}

fn backup_flags(url: &str, keep: usize) -> String {
    format!(
        "--backup-to s3://bucket/nodes --backup-s3-endpoint {url} --backup-every-s 1 \
         --backup-keep {keep}"
    )
}

/// Waits for `count` further requests that contain `text`.
async fn wait_for_requests(storage: &Mutex<MockS3>, count: usize, text: &str) {
    let initial_request_count = storage.lock().count_requests(text);
    wait_until(text, async || storage.lock().count_requests(text) >= initial_request_count + count)
        .await;
}

/// Returns the number of stored backups that pass verification.
fn count_valid_backups(storage: &Mutex<MockS3>, dir: &Path) -> usize {
    let is_valid = |object: &&Vec<u8>| {
        std::fs::write(dir.join("copy"), object).unwrap();
        offline::verify(&dir.join("copy"), None).is_ok()
    };
    storage.lock().objects.values().filter(is_valid).count()
}

/// In each round, the mock S3 server simulates one fault. The environment variable `JETON_ROUNDS`
/// sets the number of rounds, and `JETON_SEED` seeds the order of the faults.
#[tokio::test(flavor = "multi_thread")]
async fn last_valid_backup_survives_faults_and_crashes() {
    use S3Fault::*;
    let env_number =
        |name, default| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let (storage, url) = MockS3::start().await;
    let dir = tempfile::tempdir().unwrap();
    let mut node = start_with_backups(dir.path(), &url, 1, AWS_CREDENTIALS).await;

    let mut faults = Vec::new();
    for round in 0..env_number("JETON_ROUNDS", 8_u32) {
        if faults.is_empty() {
            faults =
                vec![CorruptsUploads, TruncatesUploads, LosesUploads, CorruptsDownloads, Delays];
            faults.extend([IsBusy, Refuses("PUT"), Refuses("DELETE")]);
        }

        let random = Sha256::digest(format!("{} {round}", env_number("JETON_SEED", 1)));
        let fault = faults.swap_remove(usize::from(random[0]) % faults.len());
        storage.lock().fault = Some(fault);
        wait_for_requests(&storage, 2, "PUT ").await;

        // Crash the node in about a quarter of the rounds.
        if random[1] < 64 {
            node.kill().await;
            node = Node::start(dir.path(), &backup_flags(&url, 1), AWS_CREDENTIALS).await;
        }
        assert!(
            count_valid_backups(&storage, dir.path()) > 0,
            "round {round}, {fault:?}: {}",
            read_log(dir.path())
        );
    }

    storage.lock().fault = None;
    node.wait_for_problems(&[]).await;
    wait_until("surplus backups are deleted", async || storage.lock().objects.len() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_backup_is_a_warning_and_having_no_valid_backup_is_critical() {
    let (storage, url) = MockS3::start().await;
    let dir = tempfile::tempdir().unwrap();
    let node = start_with_backups(dir.path(), &url, 3, AWS_CREDENTIALS).await;

    storage.lock().fault = Some(S3Fault::HasNoBucket);
    node.wait_for_problems(&["backup_failed", "backup_missing"]).await;
    storage.lock().fault = None;
    node.wait_for_problems(&[]).await;

    storage.lock().fault = Some(S3Fault::StoresStaleObject);
    let report = node.wait_for_problems(&["backup_failed"]).await.to_string();
    assert!(report.contains("the content of another backup"), "{report}");

    // Block new uploads and corrupt all stored backups, so that no valid backup remains.
    storage.lock().fault = Some(S3Fault::Refuses("PUT"));
    wait_for_requests(&storage, 1, "PUT ").await;
    storage.lock().objects.values_mut().for_each(|object| *object = corrupt(object.clone()));
    let report = node.wait_for_problems(&["backup_failed", "backup_missing"]).await;
    assert_eq!(report["result"], "CRITICAL");
    for expected in ["can't upload s3://bucket/nodes/jeton-", &url, "403 Forbidden: AccessDenied"] {
        assert!(report.to_string().contains(expected), "{report}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_overwritten_with_old_content_triggers_a_new_backup() {
    let (storage, url) = MockS3::start().await;
    let dir = tempfile::tempdir().unwrap();
    let node = start_with_backups(dir.path(), &url, 0, AWS_CREDENTIALS).await;
    // Wait for three backups, so that the newest is clearly newer than the oldest. The timestamps
    // in their names count whole seconds, so the first two backups may appear equally recent.
    wait_until("there are three backups", async || storage.lock().objects.len() > 2).await;
    node.kill().await;

    // Overwrite the newest backup with the content of the oldest.
    let oldest_backup = storage.lock().objects.values().next().unwrap().clone();
    *storage.lock().objects.values_mut().next_back().unwrap() = oldest_backup;

    let hourly_backup_flags = backup_flags(&url, 0).replace("every-s 1", "every-s 3600");
    let uploads = storage.lock().count_requests("PUT ");
    Node::start(dir.path(), &hourly_backup_flags, AWS_CREDENTIALS)
        .await
        .wait_for_metric(BACKUP_TRIAL_METRIC)
        .await;
    assert!(
        read_log(dir.path()).contains("the content of another backup"),
        "{}",
        read_log(dir.path())
    );
    assert_eq!(storage.lock().count_requests("PUT "), uploads + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn redirect_is_reported_with_its_target_and_region() {
    let (storage, url) = MockS3::start().await;
    let dir = tempfile::tempdir().unwrap();
    storage.lock().fault = Some(S3Fault::Redirects);
    let _node = Node::start(dir.path(), &backup_flags(&url, 1), AWS_CREDENTIALS).await;

    let names_region = async || read_log(dir.path()).contains("The bucket is in eu-west-3");
    wait_until("the log names the region", names_region).await;
    let log = read_log(dir.path());
    let target = url.replace("http:", "redirects to https:");
    assert!(log.contains(&target) && !log.contains("hush"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_to_delete_old_backups_is_reported() {
    let (storage, url) = MockS3::start().await;
    let dir = tempfile::tempdir().unwrap();
    storage.lock().fault = Some(S3Fault::Refuses("DELETE"));
    let node = start_with_backups(dir.path(), &url, 2, AWS_CREDENTIALS).await;
    node.wait_for_problems(&["backup_not_deleted"]).await;
    node.kill().await;

    // After a restart, the node must still report that it can't delete old backups, even though no
    // new backup is due.
    let hourly_backup_flags = backup_flags(&url, 2).replace("every-s 1", "every-s 3600");
    let node = Node::start(dir.path(), &hourly_backup_flags, AWS_CREDENTIALS).await;
    node.wait_for_problems(&["backup_not_deleted"]).await;
    node.kill().await;

    // `--backup-keep 0` disables the deletion of old backups.
    let deletions = storage.lock().count_requests("DELETE ");
    start_with_backups(dir.path(), &url, 0, AWS_CREDENTIALS).await.wait_for_problems(&[]).await;
    assert_eq!(storage.lock().count_requests("DELETE "), deletions);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_backups_are_deleted_even_while_new_uploads_fail() {
    let (storage, url) = MockS3::start().await;
    let dir = tempfile::tempdir().unwrap();
    let node = start_with_backups(dir.path(), &url, 9, AWS_CREDENTIALS).await;
    wait_for_requests(&storage, 2, "PUT ").await;
    storage.lock().fault = Some(S3Fault::Refuses("PUT"));
    node.wait_for_problems(&["backup_failed"]).await;
    node.kill().await;

    let _node = Node::start(dir.path(), &backup_flags(&url, 1), AWS_CREDENTIALS).await;
    wait_until("old backups are deleted", async || storage.lock().objects.len() == 1).await;
    assert_eq!(count_valid_backups(&storage, dir.path()), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_picks_up_renewed_aws_credentials_from_sts_or_a_credentials_file() {
    let role_variables =
        "AWS_WEB_IDENTITY_TOKEN_FILE=secret AWS_ROLE_ARN=role AWS_ENDPOINT_URL_STS=URL/sts";
    let file = "AWS_SHARED_CREDENTIALS_FILE=secret AWS_PROFILE=jeton";
    let profiles = "\u{feff}[default]\r\naws_access_key_id=other\r\n[jeton]\r\n\
                    aws_access_key_id = ID\r\naws_secret_access_key = s\r\n";
    for (variables, content) in [(role_variables, "ID"), (file, profiles)] {
        let (storage, url) = MockS3::start().await;
        let dir = tempfile::tempdir().unwrap();
        let renew_credentials =
            |id| std::fs::write(dir.path().join("secret"), content.replace("ID", id));

        renew_credentials("first").unwrap();
        let variables = variables.replace("=URL", &format!("={url}")) + " AWS_REGION=eu-west-3";
        let _node = start_with_backups(dir.path(), &url, 1, &variables).await;
        assert!(storage.lock().count_requests("Credential=first/") > 0);

        renew_credentials("second").unwrap();
        wait_for_requests(&storage, 1, "Credential=second/").await;
        assert!(storage.lock().count_requests("/eu-west-3/s3/") > 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn private_sts_gets_its_token_over_http_only_if_the_operator_allows_that() {
    for (permission, is_allowed) in [("", false), ("AWS_ALLOW_HTTP=true", true)] {
        let (storage, url) = MockS3::start().await;
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("token"), "private").unwrap();
        // Loopback never needs HTTPS, so STS has a reserved name, and the mock is its proxy.
        let variables = format!(
            "AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=role HTTP_PROXY={url} \
             AWS_ENDPOINT_URL_STS=http://sts.invalid/sts {permission}"
        );
        let node = Node::start(dir.path(), &backup_flags(&url, 1), &variables).await;

        if is_allowed {
            node.wait_for_metric(BACKUP_TRIAL_METRIC).await;
        } else {
            let report = node.wait_for_problems(&["backup_failed", "backup_missing"]).await;
            assert!(report.to_string().contains("would get credentials in clear"), "{report}");
        }
        assert_eq!(storage.lock().count_requests("/sts") > 0, is_allowed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_backup_is_uploaded_in_parts_through_the_proxy() {
    let (storage, url) = MockS3::start().await;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), "", "").await;
    assert_eq!(exit_code(&jeton("tenant create acme", &node.address).await), 0);
    let client = Client::connect(Config::new([&*node.address])).await.unwrap();

    // Store 9 MB of incompressible data, which needs more than one upload part.
    for key in 0..45 {
        let mut value = vec![0; 200_000];
        getrandom::fill(&mut value).unwrap();
        let record = NewRecord::new("blob", KeyDigest([key; 16])).value(value);
        client.tenant("acme").unwrap().put_record(record, TEST_TIMEOUT).await.unwrap();
    }
    node.kill().await;

    // Nothing listens at this S3 endpoint. So an upload succeeds only if the node sends it to the
    // configured proxy, which is the mock S3 server.
    let s3_endpoint = format!("http://{}", jeton_nodes::ports::free_address().unwrap());
    start_with_backups(dir.path(), &s3_endpoint, 1, &format!("{AWS_CREDENTIALS} HTTP_PROXY={url}"))
        .await
        .kill()
        .await;

    assert!(storage.lock().count_requests(&format!("PUT {s3_endpoint}/bucket/")) > 0);
    assert!(storage.lock().count_requests("partNumber=2") > 0);
    assert!(count_valid_backups(&storage, dir.path()) > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_encryption_key_triggers_a_backup_and_a_missing_old_key_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().display();
    let folder = dir.path().join("backups");
    for key in ["old", "new"] {
        std::fs::write(dir.path().join(key), key.repeat(15)).unwrap();
    }
    let start = async |keys: &str| {
        let flags = format!("--backup-to {root}/backups --encryption-keys {keys}");
        let node = Node::start(dir.path(), &flags, "").await;
        node.wait_for_metric(BACKUP_TRIAL_METRIC).await;
        node
    };

    // Start with the old key, then with both keys, and finally with only the new key.
    start("file:old").await.kill().await;
    let node = start("file:new,file:old").await;
    node.wait_for_problems(&[]).await;
    node.kill().await;
    let report =
        start("file:new").await.wait_for_problems(&["backup_key_missing"]).await.to_string();

    let mut files: Vec<_> = folder.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert_eq!(files.len(), 2, "expected one backup per key, and none from the last start");

    let verify_command = |file: usize, key| {
        format!("backup verify {} --encryption-keys file:{root}/{key}", files[file].display())
    };
    assert_eq!(exit_code(&jeton(&verify_command(1, "new"), "").await), 0);
    let id = json(&verify_command(0, "old"), "").await.0["key_id"].as_str().unwrap().to_owned();
    let error_text = stderr_text(&jeton(&verify_command(0, "new"), "").await);
    assert!(error_text.contains(&id) && report.contains(&id), "{id}: {error_text} {report}");
}
