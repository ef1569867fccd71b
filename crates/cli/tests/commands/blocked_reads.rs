//! Tests that a process blocked on a key service or a file logs the cause, and can be stopped.

use std::path::Path;
use std::process::Stdio;

use futures::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use super::TEST_TIMEOUT;

/// Starts `jeton` in `dir`, and asserts that it logs being blocked on `source`, such as a file or a
/// key command. Then stops the process.
async fn assert_waits_for(dir: &Path, args: &str, last_arg: &str, source: &str) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_jeton"))
        .args(args.split_whitespace().chain([last_arg]))
        .current_dir(dir)
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("jeton starts");

    let mut lines = BufReader::new(child.stderr.take().expect("standard error")).lines();
    let mut log = String::new();
    while !log.contains(&format!("still waiting for {source}")) {
        let line = timeout(TEST_TIMEOUT, lines.next_line()).await.expect("jeton logs in time");
        log += &line.expect("text").unwrap_or_else(|| panic!("{args} {last_arg} ended: {log}"));
    }
    assert!(!log.contains("sleep"), "the log reveals the key command: {log}");

    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("still running");
    kill_process(pid, Signal::TERM).expect("the process can be signalled");
    timeout(TEST_TIMEOUT, child.wait()).await.expect("jeton stops").expect("an exit status");

    // The subprocess that supplies the encryption key must have exited, too. Otherwise it would
    // keep standard error open, and reading to the end would time out.
    let drain_stderr = async { while let Ok(Some(_)) = lines.next_line().await {} };
    timeout(TEST_TIMEOUT / 2, drain_stderr).await.expect("nothing is left running");
}

#[tokio::test]
async fn process_blocked_on_reading_a_key_can_be_stopped() {
    let dir = tempfile::tempdir().expect("a directory");
    // Reading a named pipe that has no writer blocks forever.
    let status = Command::new("mkfifo").arg(dir.path().join("pipe")).status().await;
    assert!(status.expect("mkfifo runs").success());

    let server = "server --data-dir data --client-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0";
    let command = "the command of entry 1 in encryption_keys";
    let file = "the file pipe";
    let tls_server_command = format!("{server} --client-tls require --client-tls-key pipe");
    let cases = [
        (server, "--encryption-keys=command:exec sleep 100", command),
        (server, "--encryption-keys=file:pipe", file),
        (&tls_server_command, "--client-tls-certificate=pipe", file),
        ("backup verify any", "--passphrase-file=pipe", file),
        ("backup verify any", "--encryption-keys=file:pipe", file),
    ];

    join_all(
        cases.map(|(args, last_arg, source)| assert_waits_for(dir.path(), args, last_arg, source)),
    )
    .await;
}
