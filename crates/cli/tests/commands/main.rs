//! End-to-end tests of the binary, with real processes: exit codes, tables and JSON.

mod access;
mod access_policy;
mod all_users;
mod audit;
mod backups;
mod bench;
mod blocked_reads;
mod cluster;
mod configuration;
mod credentials;
mod demo;
mod dev;
mod encryption;
mod imports;
mod init;
mod inspect;
mod locks;
mod logs;
mod oauth_clients;
mod offline;
mod old_data;
mod outgoing;
mod records;
mod revocations;
mod service_manager;
mod sessions;
mod setup;
mod signals;
mod stopping;
mod subjects;
mod tokens;
mod transactions;
mod user_input;
mod why;

use std::process::{Output, Stdio};
use std::time::Duration;

use jeton_nodes::cluster::{Cluster, ClusterSpec};
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::Instant;

/// Timeout for every wait in these tests. It is generous, to allow for a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a cluster of this build, and waits until it is ready.
async fn cluster(nodes: usize) -> Cluster {
    let mut spec = ClusterSpec::small(env!("CARGO_BIN_EXE_jeton"), nodes);
    spec.flags = vec!["--log-filter".into(), "warn".into()];
    let mut cluster = Cluster::start(spec).expect("nodes start");
    cluster.wait_ready(TEST_TIMEOUT).await.expect("nodes get ready");
    cluster
}

/// Runs `jeton` with whitespace-separated `args`, and writes `input` to its standard input.
async fn jeton_with_stdin(args: &str, endpoints: &str, input: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_jeton"));
    // Keep the developer's own JETON_* variables out of the test.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("JETON_") {
            command.env_remove(name);
        }
    }
    if !endpoints.is_empty() {
        command.env("JETON_ENDPOINTS", endpoints);
    }

    let mut child = command
        .args(args.split_whitespace())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("jeton starts");

    let mut stdin = child.stdin.take().expect("standard input");
    // A command that ignores its input may exit before the write completes.
    let _ = stdin.write_all(input.as_bytes()).await;
    drop(stdin);

    let output = tokio::time::timeout(TEST_TIMEOUT * 3, child.wait_with_output());
    output.await.expect("jeton exits in time").expect("the output is readable")
}

async fn jeton(args: &str, endpoints: &str) -> Output {
    jeton_with_stdin(args, endpoints, "").await
}

/// Runs `jeton` with `-o json`, and returns the parsed output and the exit code.
async fn json(args: &str, endpoints: &str) -> (Value, i32) {
    let output = jeton(&format!("{args} -o json"), endpoints).await;
    (parse_json_output(&output), exit_code(&output))
}

/// Repeats a command while it can't connect. A stall can break the only attempt that it makes.
async fn retry_until_connected(mut command: impl AsyncFnMut() -> Output) -> Output {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let output = command().await;
        let is_unconnected = stderr_text(&output).contains("no node can be reached");
        if output.status.success() || !is_unconnected || Instant::now() >= deadline {
            return output;
        }
    }
}

fn parse_json_output(output: &Output) -> Value {
    let text = String::from_utf8(output.stdout.clone()).expect("UTF-8");
    assert_eq!(text.lines().count(), 1, "expected one line: {text:?} {}", stderr_text(output));
    serde_json::from_str(&text).expect("JSON")
}

fn exit_code(output: &Output) -> i32 {
    output.status.code().expect("an exit code")
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
