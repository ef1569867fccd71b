//! Tests automatic backups: either a valid backup exists, or `jeton cluster check` is critical.

use std::path::Path;

use jeton_client::{Client, Config, KeyDigest, NewRecord};
use jeton_server::offline;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::storage::{Fault, Storage, damaged};
use super::{Node, log, until};
use crate::{PATIENCE, code, errors, jeton, json};

const KEY: &str = "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret";
const TRIED: &str = "jeton_backup_trial_time_seconds ";

/// Starts a node that takes a backup every second, and waits for the first one.
async fn backing_up(dir: &Path, url: &str, keep: usize, variables: &str) -> Node {
    let node = Node::start(dir, &flags(url, keep), variables).await;
    node.shows_metric(TRIED).await;
    node
}

fn flags(url: &str, keep: usize) -> String {
    format!(
        "--backup-to s3://bucket/nodes --backup-s3-endpoint {url} --backup-every-s 1 \
         --backup-keep {keep}"
    )
}

/// Waits for `count` further requests that contain `text`.
async fn more(storage: &Mutex<Storage>, count: usize, text: &str) {
    let before = storage.lock().count(text);
    until(text, async || storage.lock().count(text) >= before + count).await;
}

/// Returns the number of stored backups that pass verification.
fn whole(storage: &Mutex<Storage>, dir: &Path) -> usize {
    let opens = |object: &&Vec<u8>| {
        std::fs::write(dir.join("copy"), object).unwrap();
        offline::verify(&dir.join("copy"), None).is_ok()
    };
    storage.lock().objects.values().filter(opens).count()
}

/// `JETON_ROUNDS` sets the number of faults, and `JETON_SEED` their random order.
#[tokio::test(flavor = "multi_thread")]
async fn no_sequence_of_faults_and_crashes_deletes_the_last_backup_that_opens() {
    use Fault::*;
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let (storage, url) = Storage::start().await;
    let dir = tempfile::tempdir().unwrap();
    let mut node = backing_up(dir.path(), &url, 1, KEY).await;
    let mut faults = Vec::new();
    for round in 0..number("JETON_ROUNDS", 8_u32) {
        if faults.is_empty() {
            faults = vec![DamagesUploads, CutsUploads, LosesUploads, DamagesDownloads, Delays];
            faults.extend([IsBusy, Refuses("PUT"), Refuses("DELETE")]);
        }
        let dice = Sha256::digest(format!("{} {round}", number("JETON_SEED", 1)));
        let fault = faults.swap_remove(usize::from(dice[0]) % faults.len());
        storage.lock().fault = Some(fault);
        more(&storage, 2, "PUT ").await;
        if dice[1] < 64 {
            node.kill().await;
            node = Node::start(dir.path(), &flags(&url, 1), KEY).await;
        }
        assert!(whole(&storage, dir.path()) > 0, "round {round}, {fault:?}: {}", log(dir.path()));
    }
    storage.lock().fault = None;
    node.reports(&[]).await;
    until("the others are deleted", async || storage.lock().objects.len() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_backup_is_a_warning_and_the_loss_of_all_is_critical() {
    let (storage, url) = Storage::start().await;
    let dir = tempfile::tempdir().unwrap();
    let node = backing_up(dir.path(), &url, 3, KEY).await;
    storage.lock().fault = Some(Fault::HasNoBucket);
    node.reports(&["backup_failed", "backup_missing"]).await;
    storage.lock().fault = None;
    node.reports(&[]).await;

    storage.lock().fault = Some(Fault::MixesUp);
    let report = node.reports(&["backup_failed"]).await.to_string();
    assert!(report.contains("the content of another backup"), "{report}");

    storage.lock().fault = Some(Fault::Refuses("PUT"));
    more(&storage, 1, "PUT ").await;
    storage.lock().objects.values_mut().for_each(|it| *it = damaged(it.clone()));
    let report = node.reports(&["backup_failed", "backup_missing"]).await;
    assert_eq!(report["result"], "CRITICAL");
    for words in ["can't upload s3://bucket/nodes/jeton-", &url, "403 Forbidden: AccessDenied"] {
        assert!(report.to_string().contains(words), "{report}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_backup_under_the_newest_name_is_replaced() {
    let (storage, url) = Storage::start().await;
    let dir = tempfile::tempdir().unwrap();
    let node = backing_up(dir.path(), &url, 0, KEY).await;
    // Names have a resolution of one second, so the first two backups may appear equally recent.
    until("there are three backups", async || storage.lock().objects.len() > 2).await;
    node.kill().await;
    let oldest = storage.lock().objects.values().next().unwrap().clone();
    *storage.lock().objects.values_mut().next_back().unwrap() = oldest;

    let hourly = flags(&url, 0).replace("every-s 1", "every-s 3600");
    let uploads = storage.lock().count("PUT ");
    Node::start(dir.path(), &hourly, KEY).await.shows_metric(TRIED).await;
    assert!(log(dir.path()).contains("the content of another backup"), "{}", log(dir.path()));
    assert_eq!(storage.lock().count("PUT "), uploads + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_deletions_are_a_problem_until_deleting_is_left_to_the_bucket() {
    let (storage, url) = Storage::start().await;
    let dir = tempfile::tempdir().unwrap();
    storage.lock().fault = Some(Fault::Refuses("DELETE"));
    let node = backing_up(dir.path(), &url, 2, KEY).await;
    node.reports(&["backup_not_deleted"]).await;
    node.kill().await;
    // No backup is due after this start.
    let hourly = flags(&url, 2).replace("every-s 1", "every-s 3600");
    let node = Node::start(dir.path(), &hourly, KEY).await;
    node.reports(&["backup_not_deleted"]).await;
    node.kill().await;

    let deletions = storage.lock().count("DELETE ");
    backing_up(dir.path(), &url, 0, KEY).await.reports(&[]).await;
    assert_eq!(storage.lock().count("DELETE "), deletions);
}

#[tokio::test(flavor = "multi_thread")]
async fn keeping_fewer_backups_makes_room_also_while_no_new_one_fits() {
    let (storage, url) = Storage::start().await;
    let dir = tempfile::tempdir().unwrap();
    let node = backing_up(dir.path(), &url, 9, KEY).await;
    more(&storage, 2, "PUT ").await;
    storage.lock().fault = Some(Fault::Refuses("PUT"));
    node.reports(&["backup_failed"]).await;
    node.kill().await;
    let _node = Node::start(dir.path(), &flags(&url, 1), KEY).await;
    until("old ones are deleted", async || storage.lock().objects.len() == 1).await;
    assert_eq!(whole(&storage, dir.path()), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_credentials_of_a_role_and_of_a_file_are_renewed() {
    let role = "AWS_WEB_IDENTITY_TOKEN_FILE=secret AWS_ROLE_ARN=role AWS_ENDPOINT_URL_STS=URL/sts";
    let file = "AWS_SHARED_CREDENTIALS_FILE=secret AWS_PROFILE=jeton";
    let profiles = "\u{feff}[default]\r\naws_access_key_id=other\r\n[jeton]\r\n\
                    aws_access_key_id = ID\r\naws_secret_access_key = s\r\n";
    for (variables, content) in [(role, "ID"), (file, profiles)] {
        let (storage, url) = Storage::start().await;
        let dir = tempfile::tempdir().unwrap();
        let renew = |id| std::fs::write(dir.path().join("secret"), content.replace("ID", id));
        renew("first").unwrap();
        let variables = variables.replace("=URL", &format!("={url}")) + " AWS_REGION=eu-west-3";
        let _node = backing_up(dir.path(), &url, 1, &variables).await;
        assert!(storage.lock().count("Credential=first/") > 0);
        renew("second").unwrap();
        more(&storage, 1, "Credential=second/").await;
        assert!(storage.lock().count("/eu-west-3/s3/") > 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_backup_is_uploaded_in_parts_through_the_proxy() {
    let (storage, url) = Storage::start().await;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), "", "").await;
    assert_eq!(code(&jeton("tenant create acme", &node.address).await), 0);
    let client = Client::connect(Config::new([&*node.address])).await.unwrap();
    for key in 0..45 {
        let mut value = vec![0; 200_000];
        getrandom::fill(&mut value).unwrap();
        let record = NewRecord::new("blob", KeyDigest([key; 16])).value(value);
        client.tenant("acme").unwrap().put_record(record, PATIENCE).await.unwrap();
    }
    node.kill().await;
    // Nothing listens at the S3 endpoint, so uploads succeed only through the mock as a proxy.
    let behind = format!("http://{}", jeton_harness::ports::free_address().unwrap());
    backing_up(dir.path(), &behind, 1, &format!("{KEY} HTTP_PROXY={url}")).await.kill().await;
    assert!(storage.lock().count(&format!("PUT {behind}/bucket/")) > 0);
    assert!(storage.lock().count("partNumber=2") > 0);
    assert!(whole(&storage, dir.path()) > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_key_causes_a_backup_and_backups_without_their_key_are_a_problem() {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().display();
    let folder = dir.path().join("backups");
    for key in ["old", "new"] {
        std::fs::write(dir.path().join(key), key.repeat(15)).unwrap();
    }
    let start = async |keys: &str| {
        let flags = format!("--backup-to {at}/backups --encryption-keys {keys}");
        let node = Node::start(dir.path(), &flags, "").await;
        node.shows_metric(TRIED).await;
        node
    };
    start("file:old").await.kill().await;
    let node = start("file:new,file:old").await;
    node.reports(&[]).await;
    node.kill().await;
    let report = start("file:new").await.reports(&["backup_key_missing"]).await.to_string();

    let mut files: Vec<_> = folder.read_dir().unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    assert_eq!(files.len(), 2, "one for each key, and none for the last start");
    let verify = |file: usize, key| {
        format!("backup verify {} --encryption-keys file:{at}/{key}", files[file].display())
    };
    assert_eq!(code(&jeton(&verify(1, "new"), "").await), 0);
    let id = json(&verify(0, "old"), "").await.0["key_id"].as_str().unwrap().to_owned();
    let refused = errors(&jeton(&verify(0, "new"), "").await);
    assert!(refused.contains(&id) && report.contains(&id), "{id}: {refused} {report}");
}
