//! Tests that commands which start their own nodes leave no processes or files when stopped.

#![allow(clippy::disallowed_methods)] // this test looks at processes and directories itself

use std::path::Path;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::PATIENCE;

/// Counts the nodes that store their data in `dir`, by searching process command lines.
pub fn nodes_in(dir: &Path) -> usize {
    let dir = dir.to_str().expect("UTF-8");
    let processes = std::fs::read_dir("/proc").expect("processes can be listed");
    let lines = processes.filter_map(|process| {
        // A process that has ended meanwhile has no command line.
        std::fs::read(process.ok()?.path().join("cmdline")).ok()
    });
    lines.filter(|line| String::from_utf8_lossy(line).contains(dir)).count()
}

/// Starts a command, sends it `signal` once it prints `trigger`, and checks that it cleans up.
async fn stop(words: &str, when: &str, signal: Signal) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut child = Command::new(env!("CARGO_BIN_EXE_jeton"))
        .args(words.split_whitespace())
        .env("TMPDIR", dir.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("jeton starts");
    let mut lines = BufReader::new(child.stderr.take().expect("standard error")).lines();
    let said = async {
        let mut all = String::new();
        while let Some(line) = lines.next_line().await.expect("text") {
            all += &format!("{line}\n");
            if line.contains(when) {
                return;
            }
        }
        panic!("{words} ended without {when:?}:\n{all}");
    };
    tokio::time::timeout(PATIENCE, said).await.expect("it says so in time");
    // The last node may not have a command line yet.
    assert!(nodes_in(dir.path()) >= 2, "{words}: no nodes");

    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it runs");
    kill_process(pid, signal).expect("it can be signalled");
    let rest = async {
        let mut rest = String::new();
        while let Some(line) = lines.next_line().await.expect("text") {
            rest += &format!("{line}\n");
        }
        (child.wait().await.expect("it was waited for"), rest)
    };
    let (status, rest) = tokio::time::timeout(PATIENCE, rest).await.expect("it ends in time");
    assert_eq!(status.code(), Some(3), "{words}, {signal:?}: {rest}");
    assert!(rest.contains("stopped by SIG"), "{rest}");
    assert_eq!(nodes_in(dir.path()), 0, "{words}, {signal:?}: nodes go on");
    let left: Vec<_> = std::fs::read_dir(dir.path()).expect("a directory").collect();
    assert!(left.is_empty(), "{words}, {signal:?}: {left:?}");
}

#[tokio::test]
async fn a_benchmark_under_load_leaves_nothing_behind() {
    let words = "bench rotate --families 300 --in-flight 16 --seconds 3600";
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        stop(words, "300 families in", signal).await;
    }
}

#[tokio::test]
async fn a_benchmark_whose_nodes_just_start_leaves_nothing_behind() {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        stop("bench create --families 100000000", "nodes start", signal).await;
    }
}

#[tokio::test]
async fn the_demo_leaves_nothing_behind() {
    let words = "demo --seconds 3600 --users 60 --families 400 --callers 16";
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        stop(words, "the cluster is formed", signal).await;
    }
}

#[tokio::test]
async fn a_cluster_under_attack_leaves_nothing_behind() {
    let words = "chaos --seconds 3600 --faults kill,partition,power --callers 8";
    stop(words, "callers begin", Signal::TERM).await;
}
