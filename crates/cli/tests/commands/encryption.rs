//! Tests enabling, rotating and disabling disk encryption in a running cluster.

#![allow(clippy::unwrap_used, reason = "a test that can't go on has failed")]

use std::path::{Path, PathBuf};

use jeton_nodes::cluster::{Cluster, ClusterSpec};
use serde_json::{Value, json as value};
use tokio::time::Instant;

use super::{TEST_TIMEOUT, exit_code, jeton, json, stderr_text};

/// Strings that must not appear in any file of an encrypted node.
const CANARIES: [&str; 3] = ["alice-4711", "payload-hunter2", "session-of-bob"];

struct EncryptedCluster {
    cluster: Cluster,
    endpoints: String,
    /// The directory that holds the shared configuration file and the keys.
    home: tempfile::TempDir,
}

impl EncryptedCluster {
    async fn start(nodes: usize, keys: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        for name in ["first", "second"] {
            write_file(&home.path().join(name), &format!("{}\n", name.repeat(9)));
        }

        let mut spec = ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), nodes);
        let config = home.path().join("jeton.toml");
        spec.flags = vec!["--log-filter".into(), "warn".into(), "--config".into(), config.into()];
        if !keys.is_empty() {
            spec.audited = true;
            spec.flags.push("--audit-log-encrypted=true".into());
        }
        configure(home.path(), keys);

        let mut cluster = Cluster::start(spec).expect("nodes start");
        cluster.wait_ready(TEST_TIMEOUT).await.expect("nodes get ready");
        let endpoints = cluster.endpoints().join(",");
        Self { cluster, endpoints, home }
    }

    /// Performs a rolling restart with `keys`, of which the first is the current key.
    async fn change_keys(&mut self, keys: &[&str]) {
        configure(self.home.path(), keys);
        for node in 0..self.cluster.len() {
            self.cluster.kill(node).await.unwrap();
            if self.cluster.len() > 1 {
                write_canaries(&self.endpoints).await;
            }
            self.cluster.restart(node).unwrap();
            self.cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
        }
    }

    /// Waits until every member's encryption status equals `encrypted`, and no member has files
    /// left to rewrite for the key change. Returns the members' statuses.
    async fn wait_for_key_change(&self, encrypted: bool) -> Value {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let (status, _) = json("cluster status", &self.endpoints).await;
            let members = status["members"].as_array().unwrap();
            let is_done = |member: &Value| {
                member["encrypted"] == encrypted && member["files_to_replace"] == 0
            };
            if members.iter().all(is_done) {
                return status["members"].clone();
            }
            assert!(Instant::now() < deadline, "{status}");
        }
    }

    /// Returns the data files of all nodes that contain one of the `CANARIES` in plain text.
    fn find_leaks(&self) -> Vec<PathBuf> {
        (0..self.cluster.len()).flat_map(|node| find_leaks(&self.cluster.data_dir(node))).collect()
    }
}

fn write_file(path: &Path, text: &str) {
    let mut options = std::fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).open(path).unwrap();
    std::io::Write::write_all(&mut file, text.as_bytes()).unwrap();
}

fn configure(home: &Path, keys: &[&str]) {
    let entry = |key: &&str| match *key {
        "off" => value!("off"),
        key => value!(format!("file:{}", home.join(key).display())),
    };
    let keys: Vec<Value> = keys.iter().map(entry).collect();
    write_file(&home.join("jeton.toml"), &format!("encryption_keys = {}\n", Value::from(keys)));
}

fn find_leaks(dir: &Path) -> Vec<PathBuf> {
    let mut leaks = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            leaks.extend(find_leaks(&path));
            continue;
        }

        let mut content = Vec::new();
        // The running node may have deleted the file since the directory was listed.
        let Ok(mut file) = std::fs::OpenOptions::new().read(true).open(&path) else { continue };
        std::io::Read::read_to_end(&mut file, &mut content).unwrap();
        let contains = |text: &&str| memchr::memmem::find(&content, text.as_bytes()).is_some();
        if CANARIES.iter().any(contains) {
            leaks.push(path);
        }
    }
    leaks
}

async fn write_canaries(endpoints: &str) {
    let [subject, payload, session] = CANARIES;
    for args in [
        format!("token create --tenant acme --subject {subject} --client web"),
        format!("record put code c --tenant acme --value {payload} --lifetime 1h"),
        format!("session create --tenant acme {session}-{} --subject bob", next_id()),
    ] {
        let output = jeton(&args, endpoints).await;
        assert_eq!(exit_code(&output), 0, "{args}: {}", stderr_text(&output));
    }
}

/// Returns a different number on each call.
fn next_id() -> u64 {
    static CALLS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    CALLS.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
}

#[tokio::test]
async fn encryption_is_enabled_rotated_and_disabled_without_downtime() {
    let mut nodes = EncryptedCluster::start(3, &[]).await;
    json("tenant create acme", &nodes.endpoints).await;
    write_canaries(&nodes.endpoints).await;
    assert!(nodes.find_leaks().len() >= 3, "unencrypted files must contain the canaries");

    // Enable encryption, and then rotate the key.
    for keys in [&["first"][..], &["second", "first"]] {
        nodes.change_keys(keys).await;
        nodes.wait_for_key_change(true).await;
        assert!(nodes.find_leaks().is_empty(), "{keys:?}: {:?}", nodes.find_leaks());
        write_canaries(&nodes.endpoints).await;
        assert!(nodes.find_leaks().is_empty(), "{keys:?}: {:?}", nodes.find_leaks());
    }

    // Disable encryption. The last key is still needed to read the old files.
    nodes.change_keys(&["off", "second"]).await;
    nodes.wait_for_key_change(false).await;

    // Once all files are decrypted, the nodes start without any key.
    nodes.change_keys(&[]).await;
    write_canaries(&nodes.endpoints).await;
    assert!(nodes.find_leaks().len() >= 3);
    let (record, _) = json("record --tenant acme get code c", &nodes.endpoints).await;
    assert_eq!(record["value"], CANARIES[1], "{record}");
}

#[tokio::test]
async fn offline_commands_require_encryption_keys() {
    let mut nodes = EncryptedCluster::start(1, &["first"]).await;
    json("tenant create acme", &nodes.endpoints).await;
    write_canaries(&nodes.endpoints).await;

    let home = nodes.home.path().display().to_string();
    let keys = format!("--encryption-keys file:{home}/second,file:{home}/first");
    let backup = format!("{home}/backup");
    let backup_output = jeton(&format!("backup create --to {backup}"), &nodes.endpoints).await;
    assert_eq!(exit_code(&backup_output), 0, "{}", stderr_text(&backup_output));
    let passphrase_backup = format!("{home}/plain");
    let passphrase_flag = format!("--passphrase-file {home}/second");
    let created = jeton(
        &format!("backup create --to {passphrase_backup} {passphrase_flag}"),
        &nodes.endpoints,
    )
    .await;
    assert_eq!(exit_code(&created), 0, "backup with a passphrase: {}", stderr_text(&created));

    // The encrypted audit log can be searched through its node, but not by reading the file.
    let search_output = jeton("audit search --action CreateTenant -o json", &nodes.endpoints).await;
    assert!(
        String::from_utf8_lossy(&search_output.stdout).contains("acme"),
        "{}",
        stderr_text(&search_output)
    );
    assert_eq!(json("audit verify", &nodes.endpoints).await.0["result"], "INTACT");
    let audit_log = nodes.cluster.audit_log(0);
    let text = std::fs::OpenOptions::new().read(true).open(&audit_log).map(std::io::read_to_string);
    let text = text.unwrap().unwrap();
    assert!(text.lines().count() > 1 && !text.contains("acme"), "{text}");
    let file_search = jeton(&format!("audit search {}", audit_log.display()), "").await;
    assert_eq!(exit_code(&file_search), 2, "{}", stderr_text(&file_search));

    nodes.cluster.kill(0).await.unwrap();
    assert!(find_leaks(nodes.home.path()).is_empty(), "{:?}", find_leaks(nodes.home.path()));

    // Each offline command fails without the keys, and succeeds with them.
    let dir = nodes.cluster.data_dir(0).display().to_string();
    let target_flags = format!("--data-dir {home}/made --client-address 127.0.0.1:1");
    for args in [
        format!("inspect {dir}"),
        format!("recover {dir} {target_flags}"),
        format!("backup verify {backup}"),
        format!("backup restore {backup} {target_flags}"),
    ] {
        let without_keys = jeton(&args, "").await;
        assert_eq!(exit_code(&without_keys), 2, "{args}: {}", stderr_text(&without_keys));
        assert!(
            stderr_text(&without_keys).contains("encryption"),
            "{args}: {}",
            stderr_text(&without_keys)
        );
        let (report, exit) = json(&format!("{args} {keys}"), "").await;
        assert_eq!(exit, 0, "{args}: {report}");
        if args.contains(&target_flags) {
            assert!(find_leaks(nodes.home.path()).is_empty(), "{args}");
            let (summary, _) = json(&format!("inspect {home}/made {keys}"), "").await;
            assert_eq!((&summary["result"], &summary["format"]), (&"WHOLE".into(), &3.into()));
            std::fs::remove_dir_all(format!("{home}/made")).unwrap();
        }
    }

    // A node without its key exits with advice, and leaves its files unchanged.
    for (keys, expected) in
        [(&[][..], "no key was given"), (&["second"], "no key in encryption_keys")]
    {
        configure(nodes.home.path(), keys);
        let config = format!("{home}/jeton.toml");
        let server =
            format!("server --config {config} --data-dir {dir} --client-listen 127.0.0.1:0");
        let server_output = jeton(&format!("{server} --peer-listen 127.0.0.1:0"), "").await;
        assert_eq!(exit_code(&server_output), 78, "{}", stderr_text(&server_output));
        assert!(stderr_text(&server_output).contains(expected), "{}", stderr_text(&server_output));
    }

    configure(nodes.home.path(), &["first"]);
    nodes.cluster.restart(0).unwrap();
    nodes.cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
    let (record, _) = json("record --tenant acme get code c", &nodes.endpoints).await;
    assert_eq!(record["value"], CANARIES[1], "{record}");
}

async fn copy(from: &Path, to: &Path) {
    let copy_status = tokio::process::Command::new("cp").arg("-a").arg(from).arg(to).status().await;
    assert!(copy_status.unwrap().success());
}

async fn log_in(endpoints: &str, device: &str) {
    let args = format!("token create --tenant acme --subject ann --client web --device {device}");
    assert_eq!(json(&args, endpoints).await.1, 0);
}

/// Returns the number of events in the login history of the user `ann`.
async fn count_login_events(endpoints: &str) -> usize {
    let output = jeton("subject export ann --tenant acme", endpoints).await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));
    String::from_utf8_lossy(&output.stdout).matches("\"kind\":\"login_event\"").count()
}

impl EncryptedCluster {
    async fn stop(&mut self) {
        self.cluster.stop(0, TEST_TIMEOUT).await.unwrap();
    }

    async fn restart(&mut self, keys: &[&str]) {
        configure(self.home.path(), keys);
        self.cluster.restart(0).unwrap();
        self.cluster.wait_ready(TEST_TIMEOUT).await.unwrap();
    }
}

#[tokio::test]
async fn login_history_is_reencrypted_after_a_key_change() {
    let mut nodes = EncryptedCluster::start(1, &[]).await;
    let endpoints = nodes.endpoints.clone();
    let data_dir = nodes.cluster.data_dir(0);
    let earlier_copy = nodes.home.path().join("earlier");
    let current_copy = nodes.home.path().join("current");
    json("tenant create acme", &endpoints).await;
    log_in(&endpoints, "phone").await;

    let mut previous_keys = &[][..];
    for (keys, logins) in [(&["first"][..], 2), (&["second", "first"], 3), (&["off", "second"], 4)]
    {
        // Save a copy of the directory, change the key, and check that the login history survives.
        nodes.stop().await;
        copy(&data_dir, &earlier_copy).await;
        nodes.restart(keys).await;
        nodes.wait_for_key_change(keys[0] != "off").await;
        log_in(&endpoints, "laptop").await;
        assert_eq!(count_login_events(&endpoints).await, logins, "{keys:?}");
        nodes.stop().await;

        // Put the current login history files into the copy of the data directory from before the
        // key change. The encryption keys of that copy must not decrypt any event.
        copy(&data_dir, &current_copy).await;
        std::fs::remove_dir_all(&data_dir).unwrap();
        copy(&earlier_copy, &data_dir).await;
        std::fs::remove_dir_all(data_dir.join("logins")).unwrap();
        copy(&current_copy.join("logins"), &data_dir.join("logins")).await;
        copy(&earlier_copy.join("logins/KEY"), &data_dir.join("logins/KEY")).await;
        nodes.restart(previous_keys).await;
        assert_eq!(count_login_events(&endpoints).await, 0, "{keys:?}");
        nodes.stop().await;

        // Put the up-to-date data directory back. The next iteration starts from it, with only the
        // newest encryption key configured.
        std::fs::remove_dir_all(&data_dir).unwrap();
        copy(&current_copy, &data_dir).await;
        [&earlier_copy, &current_copy].iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
        previous_keys = &keys[..1];
        nodes.restart(previous_keys).await;
    }

    json("subject erase ann --tenant acme", &endpoints).await;
    assert_eq!(count_login_events(&endpoints).await, 0, "events under all keys are erased");
}

#[tokio::test]
async fn server_and_offline_commands_reject_plaintext_files_in_an_encrypted_directory() {
    let mut nodes = EncryptedCluster::start(1, &[]).await;
    let endpoints = nodes.endpoints.clone();
    let data_dir = nodes.cluster.data_dir(0);
    let home = nodes.home.path().display().to_string();
    let plaintext_copy = nodes.home.path().join("twin");
    json("tenant create acme", &endpoints).await;
    log_in(&endpoints, "phone").await;
    assert_eq!(
        exit_code(&jeton(&format!("backup create --to {home}/backup"), &endpoints).await),
        0
    );

    nodes.stop().await;
    copy(&data_dir, &plaintext_copy).await;
    nodes.restart(&["first"]).await;
    nodes.wait_for_key_change(true).await;
    nodes.stop().await;

    // Replace parts of the encrypted directory with their earlier plaintext versions.
    let replace = async |part: &str| {
        std::fs::remove_dir_all(data_dir.join(part)).unwrap();
        copy(&plaintext_copy.join(part), &data_dir.join(part)).await;
    };
    replace("logins").await;
    nodes.restart(&["first"]).await;
    assert_eq!(
        count_login_events(&endpoints).await,
        0,
        "a login history with an unencrypted key file must be ignored"
    );

    nodes.stop().await;
    replace("log").await;
    replace("state").await;

    let key = format!("--encryption-keys file:{home}/first");
    let target_flags = format!("--data-dir {home}/made --client-address 127.0.0.1:1");
    let listen_flags = "--client-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0";
    let assert_refused = async |args: String, expected: &str| {
        let output = jeton(&format!("{args} {key}"), "").await;
        assert!(
            exit_code(&output) != 0 && stderr_text(&output).contains(expected),
            "{args}: {output:?}"
        );
    };

    let data_dir = data_dir.display();
    let plaintext_copy = plaintext_copy.display();
    for args in [format!("inspect {data_dir}"), format!("recover {data_dir} {target_flags}")] {
        assert_refused(args, "although all files").await;
    }
    assert_refused(format!("server --data-dir {data_dir} {listen_flags}"), "although all files")
        .await;

    // Entirely unencrypted data is refused if encryption is required. Otherwise the offline
    // commands accept it with a warning.
    let expected_error = "encryption_required is set";
    assert_refused(
        format!("server --data-dir {plaintext_copy} {listen_flags} --encryption-required=true"),
        expected_error,
    )
    .await;
    for args in [
        format!("inspect {plaintext_copy}"),
        format!("recover {plaintext_copy} {target_flags}"),
        format!("backup restore {home}/backup {target_flags}"),
    ] {
        assert_refused(format!("{args} --encryption-required"), expected_error).await;
        let output = jeton(&format!("{args} {key}"), "").await;
        let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), stderr_text(&output));
        assert!(exit_code(&output) == 0 && text.contains("is not encrypted"), "{args}: {text}");
        // Remove the output directory. Ignore errors, because only `recover` and `backup restore`
        // create it.
        let _ = std::fs::remove_dir_all(format!("{home}/made"));
    }
}
