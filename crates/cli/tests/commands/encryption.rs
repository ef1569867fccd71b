//! Tests enabling, rotating and disabling disk encryption in a running cluster.

#![allow(clippy::unwrap_used, reason = "a test that can't go on has failed")]

use std::path::{Path, PathBuf};

use jeton_harness::cluster::{Cluster, ClusterSpec};
use serde_json::{Value, json as value};
use tokio::time::Instant;

use super::{PATIENCE, code, errors, jeton, json};

/// Strings that must not appear in any file of an encrypted node.
const PLANTED: [&str; 3] = ["alice-4711", "payload-hunter2", "session-of-bob"];

struct Nodes {
    cluster: Cluster,
    at: String,
    /// The directory that holds the shared configuration file and the keys.
    home: tempfile::TempDir,
}

impl Nodes {
    async fn start(nodes: usize, keys: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        for name in ["first", "second"] {
            put(&home.path().join(name), &format!("{}\n", name.repeat(9)));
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
        cluster.wait_ready(PATIENCE).await.expect("nodes get ready");
        let at = cluster.endpoints().join(",");
        Self { cluster, at, home }
    }

    /// Performs a rolling restart with `keys`, of which the first is the current key.
    async fn change_keys(&mut self, keys: &[&str]) {
        configure(self.home.path(), keys);
        for node in 0..self.cluster.len() {
            self.cluster.kill(node).await.unwrap();
            if self.cluster.len() > 1 {
                plant(&self.at).await;
            }
            self.cluster.restart(node).unwrap();
            self.cluster.wait_ready(PATIENCE).await.unwrap();
        }
    }

    /// Waits until the status shows that the change is complete, and returns the members.
    async fn complete(&self, encrypted: bool) -> Value {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let (status, _) = json("cluster status", &self.at).await;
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

    /// Returns the files of all nodes that contain a canary.
    fn leaks(&self) -> Vec<PathBuf> {
        (0..self.cluster.len()).flat_map(|node| leaks(&self.cluster.data_dir(node))).collect()
    }
}

fn put(path: &Path, text: &str) {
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
    put(&home.join("jeton.toml"), &format!("encryption_keys = {}\n", Value::from(keys)));
}

fn leaks(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(leaks(&path));
            continue;
        }
        let mut content = Vec::new();
        // The node may have removed it meanwhile.
        let Ok(mut file) = std::fs::OpenOptions::new().read(true).open(&path) else { continue };
        std::io::Read::read_to_end(&mut file, &mut content).unwrap();
        let holds = |text: &&str| memchr::memmem::find(&content, text.as_bytes()).is_some();
        if PLANTED.iter().any(holds) {
            found.push(path);
        }
    }
    found
}

async fn plant(at: &str) {
    let [subject, payload, session] = PLANTED;
    for words in [
        format!("token create --tenant acme --subject {subject} --client web"),
        format!("record put code c --tenant acme --value {payload} --lifetime 1h"),
        format!("session create --tenant acme {session}-{} --subject bob", uuid()),
    ] {
        let output = jeton(&words, at).await;
        assert_eq!(code(&output), 0, "{words}: {}", errors(&output));
    }
}

/// Returns a different number on each call.
fn uuid() -> u64 {
    static CALLS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    CALLS.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
}

#[tokio::test]
async fn a_running_cluster_is_encrypted_gets_another_key_and_is_written_in_clear_again() {
    let mut nodes = Nodes::start(3, &[]).await;
    json("tenant create acme", &nodes.at).await;
    plant(&nodes.at).await;
    assert!(nodes.leaks().len() >= 3, "the search finds what is there");
    for keys in [&["first"][..], &["second", "first"]] {
        nodes.change_keys(keys).await;
        nodes.complete(true).await;
        assert!(nodes.leaks().is_empty(), "{keys:?}: {:?}", nodes.leaks());
        plant(&nodes.at).await;
        assert!(nodes.leaks().is_empty(), "{keys:?}: {:?}", nodes.leaks());
    }
    nodes.change_keys(&["off", "second"]).await;
    nodes.complete(false).await;
    // From now on, no key is needed.
    nodes.change_keys(&[]).await;
    plant(&nodes.at).await;
    assert!(nodes.leaks().len() >= 3);
    let (record, _) = json("record --tenant acme get code c", &nodes.at).await;
    assert_eq!(record["value"], PLANTED[1], "{record}");
}

#[tokio::test]
async fn commands_without_a_node_take_its_keys() {
    let mut nodes = Nodes::start(1, &["first"]).await;
    json("tenant create acme", &nodes.at).await;
    plant(&nodes.at).await;
    let home = nodes.home.path().display().to_string();
    let keys = format!("--encryption-keys file:{home}/second,file:{home}/first");
    let backup = format!("{home}/backup");
    let created = jeton(&format!("backup create --to {backup}"), &nodes.at).await;
    assert_eq!(code(&created), 0, "{}", errors(&created));
    let plain = format!("{home}/plain");
    let under = format!("--passphrase-file {home}/second");
    let created = jeton(&format!("backup create --to {plain} {under}"), &nodes.at).await;
    assert_eq!(code(&created), 0, "its own passphrase: {}", errors(&created));
    // Only its node can read the audit log.
    let searched = jeton("audit search --action CreateTenant -o json", &nodes.at).await;
    assert!(String::from_utf8_lossy(&searched.stdout).contains("acme"), "{}", errors(&searched));
    assert_eq!(json("audit verify", &nodes.at).await.0["result"], "INTACT");
    let audit_log = nodes.cluster.audit_log(0);
    let text = std::fs::OpenOptions::new().read(true).open(&audit_log).map(std::io::read_to_string);
    let text = text.unwrap().unwrap();
    assert!(text.lines().count() > 1 && !text.contains("acme"), "{text}");
    let file = jeton(&format!("audit search {}", audit_log.display()), "").await;
    assert_eq!(code(&file), 2, "{}", errors(&file));
    nodes.cluster.kill(0).await.unwrap();
    assert!(leaks(nodes.home.path()).is_empty(), "{:?}", leaks(nodes.home.path()));

    let dir = nodes.cluster.data_dir(0).display().to_string();
    let made = format!("--data-dir {home}/made --client-address 127.0.0.1:1");
    for words in [
        format!("inspect {dir}"),
        format!("recover {dir} {made}"),
        format!("backup verify {backup}"),
        format!("backup restore {backup} {made}"),
    ] {
        let without = jeton(&words, "").await;
        assert_eq!(code(&without), 2, "{words}: {}", errors(&without));
        assert!(errors(&without).contains("encryption"), "{words}: {}", errors(&without));
        let (answer, exit) = json(&format!("{words} {keys}"), "").await;
        assert_eq!(exit, 0, "{words}: {answer}");
        if words.contains(&made) {
            assert!(leaks(nodes.home.path()).is_empty(), "{words}");
            let (found, _) = json(&format!("inspect {home}/made {keys}"), "").await;
            assert_eq!((&found["result"], &found["format"]), (&"WHOLE".into(), &3.into()));
            std::fs::remove_dir_all(format!("{home}/made")).unwrap();
        }
    }

    // A node without its key exits with advice, and leaves its files unchanged.
    for (keys, words) in [(&[][..], "no key was given"), (&["second"], "no key in encryption_keys")]
    {
        configure(nodes.home.path(), keys);
        let config = format!("{home}/jeton.toml");
        let server =
            format!("server --config {config} --data-dir {dir} --client-listen 127.0.0.1:0");
        let refused = jeton(&format!("{server} --peer-listen 127.0.0.1:0"), "").await;
        assert_eq!(code(&refused), 78, "{}", errors(&refused));
        assert!(errors(&refused).contains(words), "{}", errors(&refused));
    }
    configure(nodes.home.path(), &["first"]);
    nodes.cluster.restart(0).unwrap();
    nodes.cluster.wait_ready(PATIENCE).await.unwrap();
    let (record, _) = json("record --tenant acme get code c", &nodes.at).await;
    assert_eq!(record["value"], PLANTED[1], "{record}");
}

async fn copy(from: &Path, to: &Path) {
    let copied = tokio::process::Command::new("cp").arg("-a").arg(from).arg(to).status().await;
    assert!(copied.unwrap().success());
}

async fn log_in(at: &str, device: &str) {
    let words = format!("token create --tenant acme --subject ann --client web --device {device}");
    assert_eq!(json(&words, at).await.1, 0);
}

/// Returns the number of events in the login history of the user `ann`.
async fn events(at: &str) -> usize {
    let shown = jeton("subject export ann --tenant acme", at).await;
    assert_eq!(code(&shown), 0, "{}", errors(&shown));
    String::from_utf8_lossy(&shown.stdout).matches("\"kind\":\"login_event\"").count()
}

impl Nodes {
    async fn stop(&mut self) {
        self.cluster.stop(0, PATIENCE).await.unwrap();
    }

    async fn restart(&mut self, keys: &[&str]) {
        configure(self.home.path(), keys);
        self.cluster.restart(0).unwrap();
        self.cluster.wait_ready(PATIENCE).await.unwrap();
    }
}

#[tokio::test]
async fn the_history_survives_each_change_of_keys_and_no_earlier_key_opens_it() {
    let mut nodes = Nodes::start(1, &[]).await;
    let at = nodes.at.clone();
    let data = nodes.cluster.data_dir(0);
    let earlier = nodes.home.path().join("earlier");
    let current = nodes.home.path().join("current");
    json("tenant create acme", &at).await;
    log_in(&at, "phone").await;
    let mut before = &[][..];
    for (keys, logins) in [(&["first"][..], 2), (&["second", "first"], 3), (&["off", "second"], 4)]
    {
        nodes.stop().await;
        copy(&data, &earlier).await;
        nodes.restart(keys).await;
        nodes.complete(keys[0] != "off").await;
        log_in(&at, "laptop").await;
        assert_eq!(events(&at).await, logins, "{keys:?}");
        nodes.stop().await;
        // Combine the earlier directory and its keys with the current history files.
        copy(&data, &current).await;
        std::fs::remove_dir_all(&data).unwrap();
        copy(&earlier, &data).await;
        std::fs::remove_dir_all(data.join("logins")).unwrap();
        copy(&current.join("logins"), &data.join("logins")).await;
        copy(&earlier.join("logins/KEY"), &data.join("logins/KEY")).await;
        nodes.restart(before).await;
        assert_eq!(events(&at).await, 0, "{keys:?}");
        nodes.stop().await;
        std::fs::remove_dir_all(&data).unwrap();
        copy(&current, &data).await;
        [&earlier, &current].iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
        before = &keys[..1];
        nodes.restart(before).await;
    }
    json("subject erase ann --tenant acme", &at).await;
    assert_eq!(events(&at).await, 0, "events under all keys are erased");
}

#[tokio::test]
async fn files_in_clear_are_refused_by_the_node_and_by_commands() {
    let mut nodes = Nodes::start(1, &[]).await;
    let at = nodes.at.clone();
    let data = nodes.cluster.data_dir(0);
    let home = nodes.home.path().display().to_string();
    let twin = nodes.home.path().join("twin");
    json("tenant create acme", &at).await;
    log_in(&at, "phone").await;
    assert_eq!(code(&jeton(&format!("backup create --to {home}/backup"), &at).await), 0);
    nodes.stop().await;
    copy(&data, &twin).await;
    nodes.restart(&["first"]).await;
    nodes.complete(true).await;
    nodes.stop().await;
    let replace = async |part: &str| {
        std::fs::remove_dir_all(data.join(part)).unwrap();
        copy(&twin.join(part), &data.join(part)).await;
    };
    replace("logins").await;
    nodes.restart(&["first"]).await;
    assert_eq!(events(&at).await, 0, "a history with a key in clear is not used");
    nodes.stop().await;
    replace("log").await;
    replace("state").await;

    let key = format!("--encryption-keys file:{home}/first");
    let made = format!("--data-dir {home}/made --client-address 127.0.0.1:1");
    let listen = "--client-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0";
    let refuses = async |words: String, why: &str| {
        let output = jeton(&format!("{words} {key}"), "").await;
        assert!(code(&output) != 0 && errors(&output).contains(why), "{words}: {output:?}");
    };
    let data = data.display();
    let twin = twin.display();
    for words in [format!("inspect {data}"), format!("recover {data} {made}")] {
        refuses(words, "although all files").await;
    }
    refuses(format!("server --data-dir {data} {listen}"), "although all files").await;
    let required = "encryption_required is set";
    refuses(format!("server --data-dir {twin} {listen} --encryption-required=true"), required)
        .await;
    for words in [
        format!("inspect {twin}"),
        format!("recover {twin} {made}"),
        format!("backup restore {home}/backup {made}"),
    ] {
        refuses(format!("{words} --encryption-required"), required).await;
        let output = jeton(&format!("{words} {key}"), "").await;
        let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), errors(&output));
        assert!(code(&output) == 0 && text.contains("is not encrypted"), "{words}: {text}");
        // Only `recover` and `backup restore` create the directory.
        let _ = std::fs::remove_dir_all(format!("{home}/made"));
    }
}
