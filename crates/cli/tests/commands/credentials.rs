//! Tests what running callers do when their API key or certificate ends.

#![allow(clippy::disallowed_methods, reason = "the tests replace real files")]

use std::time::Duration;

use jeton_client::{Begin, Client, Config, Notice};
use jeton_nodes::cluster::{Cluster, ClusterSpec};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

use super::locks::{spawn_holder, spawn_job, wait_for_exit};
use super::{TEST_TIMEOUT, jeton, json, stderr_text};

/// A node with TLS and access control. The identities `old`, `new` and `admin` each have a
/// directory with an API key and a certificate.
struct ProtectedNode {
    _cluster: Cluster,
    endpoint: String,
    dir: TempDir,
}

impl ProtectedNode {
    async fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let root = dir.path().display();
        let settings_file = dir.path().join("jeton.toml");
        std::fs::write(&settings_file, "access_control = false").expect("a writable file");
        let mut spec = ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), 1);
        spec.flags = vec!["--config".into(), settings_file.clone().into()];
        let mut cluster = Cluster::start(spec).expect("the node starts");
        cluster.wait_ready(TEST_TIMEOUT).await.expect("the node gets ready");
        let endpoint = cluster.endpoints().join(",").replace("http://", "");

        let run = async |args: &str| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_jeton"));
            command.args(args.split(' ')).env("JETON_ENDPOINTS", &endpoint).current_dir(&dir);
            let output = command.output().await.expect("jeton starts");
            assert!(output.status.success(), "{args}: {}", stderr_text(&output));
        };
        for args in ["tenant create acme", "pki authority", "pki node 127.0.0.1 --to node"] {
            run(args).await;
        }
        for name in ["old", "new", "admin"] {
            run(&format!("pki client {name} --to {name}")).await;
            run(&format!("access grant {name} operator --certificate {name}")).await;
            run(&format!("access grant {name} auth-server")).await;
            run(&format!("access key add {name} --to {name}/api.key")).await;
        }

        cluster.stop(0, TEST_TIMEOUT).await.expect("the node stops");
        let settings = format!(
            "access_control = true
             client_tls = 'prefer'
             client_tls_certificate = '{root}/node/cert.pem'
             client_tls_key = '{root}/node/key.pem'
             client_tls_authorities = '{root}/node/ca.pem'"
        );
        std::fs::write(&settings_file, settings).expect("a writable file");
        cluster.restart(0).expect("the node starts");

        let node = Self { _cluster: cluster, endpoint, dir };
        let probe = format!("lock show l --tenant acme {}", node.key_flag("admin"));
        let ready = async { while !jeton(&probe, &node.endpoint).await.status.success() {} };
        timeout(TEST_TIMEOUT, ready).await.expect("the node gets ready");
        node
    }

    fn file(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn key_flag(&self, identity: &str) -> String {
        format!("--api-key-file={}/api.key", self.file(identity))
    }

    async fn administer(&self, args: &str) -> Value {
        let (output, exit) =
            json(&format!("{args} {}", self.key_flag("admin")), &self.endpoint).await;
        assert_eq!(exit, 0, "{args}: {output}");
        output
    }

    /// Overwrites the files of `old` with those of `new`, and removes the identity `old`.
    async fn replace_credentials(&self) {
        for name in ["api.key", "cert.pem", "key.pem"] {
            std::fs::rename(self.file(&format!("new/{name}")), self.file(&format!("old/{name}")))
                .expect("the file is replaced");
        }
        self.administer("access remove old").await;
    }
}

async fn assert_lock_is_handed_over_after_replacement(node: &ProtectedNode, flags: &[&str]) {
    let flags = [flags, &["--ttl=1h", "--wait=forever", "--lost-exit-code=75"]].concat();
    let (holder, _) = spawn_holder(&node.endpoint, &flags, "echo runs; cat").await;
    let standby = spawn_job(&node.endpoint, &flags, "exit 7");
    let queued =
        async { while node.administer("lock show l --tenant acme").await["waiters"] != 1 {} };
    timeout(TEST_TIMEOUT, queued).await.expect("the standby waits");

    node.replace_credentials().await;
    // Waiting closes the holder's standard input, which ends its job.
    assert_eq!(wait_for_exit(holder).await, 0);
    assert_eq!(wait_for_exit(standby).await, 7);
}

#[tokio::test]
async fn lock_run_uses_a_replaced_api_key() {
    let node = ProtectedNode::start().await;
    assert_lock_is_handed_over_after_replacement(&node, &[&node.key_flag("old")]).await;
}

#[tokio::test]
async fn lock_run_uses_a_replaced_certificate() {
    let node = ProtectedNode::start().await;
    let [ca, certificate, key] =
        ["ca", "cert", "key"].map(|name| format!("--tls-{name}={}/{name}.pem", node.file("old")));
    assert_lock_is_handed_over_after_replacement(&node, &[&ca, &certificate, &key]).await;
}

#[tokio::test]
async fn lock_run_says_why_its_renewals_were_rejected() {
    let node = ProtectedNode::start().await;
    let flags = [&node.key_flag("old"), "--ttl=6s"];
    let (holder, _) = spawn_holder(&node.endpoint, &flags, "echo runs; exec sleep 60").await;
    node.administer("access remove old").await;

    let output = timeout(TEST_TIMEOUT, holder.wait_with_output()).await.unwrap().unwrap();
    let messages = stderr_text(&output);
    let names_cause = |line: &str| line.contains("not renewed") && line.contains("API key");
    assert!(messages.lines().any(names_cause), "{messages}");
}

#[tokio::test]
async fn watch_uses_a_replaced_api_key() {
    let node = ProtectedNode::start().await;
    let config = Config::new([&*node.endpoint])
        .connect_timeout(TEST_TIMEOUT)
        .api_key_file(node.file("old/api.key"));
    let tenant = Client::connect(config).await.unwrap().tenant("acme").unwrap();
    let mut watcher = tenant.watch(Begin::Now, Duration::from_millis(50), TEST_TIMEOUT);
    watcher.try_next().await.unwrap();

    node.replace_credentials().await;
    let watch = async {
        while watcher.why_left().is_none() {
            watcher.try_next().await.unwrap();
        }
        node.administer("revoke --tenant acme --jti t1 --client web").await;
        while !matches!(watcher.try_next().await.unwrap(), Notice::Changed(_)) {}
    };
    timeout(TEST_TIMEOUT, watch).await.unwrap();
}
