//! Tests the interface that `jeton dev` offers to test programs: its JSON output, and the commands
//! of `--control`.

use std::process::Stdio;

use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;

use super::stopping::count_nodes_in;
use super::user_input::command;
use super::{TEST_TIMEOUT, exit_code, jeton, stderr_text};

struct DevProcess {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    dir: TempDir,
}

impl DevProcess {
    fn start(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let variables = [("TMPDIR", dir.path().to_str().expect("UTF-8"))];
        let mut dev = command(&["dev", "--listen=127.0.0.1:0"], &variables);
        dev.args(flags).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = dev.spawn().expect("jeton starts");
        let output = BufReader::new(child.stdout.take().expect("standard output")).lines();
        Self { child, output, dir }
    }

    async fn send(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().expect("standard input");
        input.write_all(format!("{line}\n").as_bytes()).await.expect("jeton reads commands");
    }

    async fn receive(&mut self) -> Value {
        let line =
            timeout(TEST_TIMEOUT, self.output.next_line()).await.expect("a response in time");
        serde_json::from_str(&line.expect("UTF-8").expect("a line")).expect("JSON")
    }

    /// Closes standard input and waits for the process to exit. Asserts that no nodes or temporary
    /// files remain, and returns the exit code and standard error.
    async fn finish(self) -> (i32, String) {
        let output = timeout(TEST_TIMEOUT, self.child.wait_with_output()).await;
        let output = output.expect("jeton exits in time").expect("an exit status");
        assert_eq!(count_nodes_in(self.dir.path()), 0);
        assert_eq!(std::fs::read_dir(self.dir.path()).expect("the directory").count(), 0);
        (exit_code(&output), stderr_text(&output))
    }
}

async fn assert_serves_default_tenant(node: &Value) {
    let output = jeton("tenant get default", node["address"].as_str().expect("an address")).await;
    assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));
}

#[tokio::test]
async fn json_output_has_the_address_and_process_id_of_a_ready_node() {
    let mut dev = DevProcess::start(&["-o", "json"]);
    let description = dev.receive().await;
    assert_eq!(description["nodes"][0]["pid"], dev.child.id().unwrap());
    assert_serves_default_tenant(&description["nodes"][0]).await;
}

#[tokio::test]
async fn killed_leader_restarts_at_the_same_address() {
    let mut dev = DevProcess::start(&["--control", "--nodes=3"]);
    let nodes = dev.receive().await["nodes"].as_array().unwrap().clone();
    dev.send("leader").await;
    let leader = dev.receive().await["leader"].clone();
    let index = nodes.iter().position(|node| node["address"] == leader).unwrap();

    dev.send(&format!("kill {}", leader.as_str().unwrap())).await;
    assert!(dev.receive().await["nodes"][index]["pid"].is_null());
    assert_eq!(count_nodes_in(dev.dir.path()), 2);

    dev.send("restart").await;
    let restarted_node = dev.receive().await["nodes"][index].clone();
    assert_eq!(restarted_node["address"], leader);
    assert_ne!(restarted_node["pid"].as_u64().unwrap(), nodes[index]["pid"].as_u64().unwrap());
    assert_serves_default_tenant(&restarted_node).await;
    assert_eq!(dev.finish().await, (0, String::new()));
}

#[tokio::test]
async fn invalid_control_command_makes_jeton_dev_stop_its_nodes_and_fail() {
    for (line, expected) in [("pause", "unknown command"), ("kill 1", "no node has the address")] {
        let mut dev = DevProcess::start(&["--control"]);
        dev.send(line).await;
        let (exit_code, message) = dev.finish().await;
        assert_ne!(exit_code, 0);
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test]
async fn with_access_control_the_printed_certificate_gives_access_to_the_tenant() {
    for flags in [["--control", "--tls"], ["--output=json", "--example-data"]] {
        let mut dev = DevProcess::start(&["--set=access_control=true", flags[0], flags[1]]);
        let description = dev.receive().await;
        let address = description["nodes"][0]["address"].as_str().unwrap();
        let file = |field: &str| description[field].as_str().unwrap();

        let login = format!("token create --subject ann --client web --tls-ca {}", file("tls_ca"));
        let refusal = stderr_text(&jeton(&login, address).await);
        assert!(refusal.contains("access control"), "{refusal}");

        let certificate = format!("--tls-cert {} --tls-key {}", file("tls_cert"), file("tls_key"));
        let output = jeton(&format!("{login} {certificate}"), address).await;
        assert_eq!(exit_code(&output), 0, "{}", stderr_text(&output));
    }
}
