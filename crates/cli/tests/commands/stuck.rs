//! Tests that a process blocked on a key service or a file logs the cause, and can be stopped.

use std::path::Path;
use std::process::Stdio;

use futures::future::join_all;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use super::PATIENCE;

/// Runs `jeton` in `dir` until it logs that it is waiting for `source`, and then stops it.
async fn waits(dir: &Path, words: &str, last: &str, what: &str) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_jeton"))
        .args(words.split_whitespace().chain([last]))
        .current_dir(dir)
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("jeton starts");
    let mut lines = BufReader::new(child.stderr.take().expect("standard error")).lines();
    let mut all = String::new();
    while !all.contains(&format!("still waiting for {what}")) {
        let line = timeout(PATIENCE, lines.next_line()).await.expect("it says so in time");
        all += &line.expect("text").unwrap_or_else(|| panic!("{words} {last} ended: {all}"));
    }
    assert!(!all.contains("sleep"), "a command may contain a secret: {all}");
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it runs");
    kill_process(pid, Signal::TERM).expect("it can be signalled");
    timeout(PATIENCE, child.wait()).await.expect("it stops").expect("it was waited for");
    // A command that still ran would keep standard error open.
    let rest = async { while let Ok(Some(_)) = lines.next_line().await {} };
    timeout(PATIENCE / 2, rest).await.expect("nothing is left running");
}

#[tokio::test]
async fn a_key_that_never_comes_is_named_and_the_process_can_be_stopped() {
    let dir = tempfile::tempdir().expect("a directory");
    let made = Command::new("mkfifo").arg(dir.path().join("pipe")).status().await;
    assert!(made.expect("mkfifo runs").success());
    let server = "server --data-dir data --client-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0";
    let command = "the command of entry 1 in encryption_keys";
    let file = "the file pipe";
    let tls = format!("{server} --client-tls require --client-tls-key pipe");
    let cases = [
        (server, "--encryption-keys=command:exec sleep 100", command),
        (server, "--encryption-keys=file:pipe", file),
        (&tls, "--client-tls-certificate=pipe", file),
        ("backup verify any", "--passphrase-file=pipe", file),
        ("backup verify any", "--encryption-keys=file:pipe", file),
    ];
    join_all(cases.map(|(words, last, what)| waits(dir.path(), words, last, what))).await;
}
