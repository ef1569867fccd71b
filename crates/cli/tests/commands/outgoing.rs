//! Tests a real node's outgoing requests. The node's environment has only the variables that a test
//! sets, and every remote service, including credential providers, is a mock on loopback.

#![allow(clippy::unwrap_used, reason = "a test that can't go on should say where")]
#![allow(clippy::disallowed_methods, reason = "a test writes and reads an operator's files")]

mod buckets;
mod continuous_backups;
mod protections;
mod second_cluster;
mod storage;
mod traces;

use std::path::Path;
use std::time::Duration;

use jeton_nodes::node::NodePlace;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use super::{TEST_TIMEOUT, json};

/// A single node, which is killed when it is dropped.
struct Node {
    process: Child,
    address: String,
    peer: String,
}

impl Node {
    /// Starts a node in `dir` that logs to the file `log`. `variables` has the form `A=1 B=2`.
    async fn start(dir: &Path, flags: &str, variables: &str) -> Self {
        let place = NodePlace::new("data").unwrap();
        let process = Command::new(env!("CARGO_BIN_EXE_jeton"))
            .args(place.args(&[]))
            .args(flags.split_whitespace())
            .current_dir(dir)
            .env_clear()
            .envs(variables.split_whitespace().map(|variable| variable.split_once('=').unwrap()))
            .stdout(std::process::Stdio::null())
            .stderr(std::fs::File::create(dir.join("log")).unwrap())
            .kill_on_drop(true)
            .spawn();
        let mut process = process.unwrap();

        wait_until("the node serves", async || {
            assert!(process.try_wait().unwrap().is_none(), "{}", read_log(dir));
            ["this node serves", "an older cluster"]
                .iter()
                .any(|message| read_log(dir).contains(message))
        })
        .await;
        Self { process, address: place.endpoint(), peer: place.peer.to_string() }
    }

    async fn kill(mut self) {
        self.process.kill().await.unwrap();
    }

    /// Waits until `jeton cluster check` reports exactly these problems, and returns its report.
    async fn wait_for_problems(&self, kinds: &[&str]) -> Value {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let (report, _) = json("cluster check", &self.address).await;
            let reported_kinds =
                report["problems"].as_array().unwrap().iter().map(|problem| &problem["kind"]);
            // Ignore the problem `host_stalls`, which a node reports whenever the test machine is
            // overloaded.
            let mut reported_kinds: Vec<_> =
                reported_kinds.filter(|kind| *kind != "host_stalls").collect();
            reported_kinds.sort_by_key(|kind| kind.as_str());
            if reported_kinds == kinds {
                return report;
            }

            assert!(Instant::now() < deadline, "expected the problems {kinds:?}: {report}");
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Sends `text` to the client port, and reads the response until the connection closes.
    async fn send(&self, text: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        let mut response = String::new();
        stream.write_all(text.as_bytes()).await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    async fn wait_for_metric(&self, line: &str) {
        let request = "GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
        wait_until(line, async || self.send(request).await.contains(&format!("\n{line}"))).await;
    }
}

fn read_log(dir: &Path) -> String {
    std::fs::read_to_string(dir.join("log")).unwrap()
}

async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting for: {description}");
        sleep(Duration::from_millis(50)).await;
    }
}
