//! Tests that commands which start their own nodes leave no processes or files when stopped.

#![allow(clippy::disallowed_methods)] // this test looks at processes and directories itself

use std::path::Path;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::TEST_TIMEOUT;

/// Counts the nodes that store their data in `dir`, by searching process command lines.
pub fn count_nodes_in(dir: &Path) -> usize {
    let dir = dir.to_str().expect("UTF-8");
    let processes = std::fs::read_dir("/proc").expect("processes can be listed");
    let lines = processes.filter_map(|process| {
        // A process that has ended meanwhile has no command line.
        std::fs::read(process.ok()?.path().join("cmdline")).ok()
    });
    lines.filter(|line| String::from_utf8_lossy(line).contains(dir)).count()
}

/// Starts a command, sends it `signal` once it prints `trigger`, and checks that it cleans up.
async fn assert_clean_stop(args: &str, trigger: &str, signal: Signal) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut child = Command::new(env!("CARGO_BIN_EXE_jeton"))
        .args(args.split_whitespace())
        .env("TMPDIR", dir.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("jeton starts");

    let mut lines = BufReader::new(child.stderr.take().expect("standard error")).lines();
    let wait_for_trigger = async {
        let mut output = String::new();
        while let Some(line) = lines.next_line().await.expect("text") {
            output += &format!("{line}\n");
            if line.contains(trigger) {
                return;
            }
        }
        panic!("{args} ended without {trigger:?}:\n{output}");
    };
    tokio::time::timeout(TEST_TIMEOUT, wait_for_trigger).await.expect("the trigger is printed");
    // The command starts three nodes. Require only two, because the third may not yet show its
    // command line in `/proc`.
    assert!(count_nodes_in(dir.path()) >= 2, "{args}: no nodes");

    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("still running");
    kill_process(pid, signal).expect("the process can be signalled");
    let wait_for_exit = async {
        let mut final_output = String::new();
        while let Some(line) = lines.next_line().await.expect("text") {
            final_output += &format!("{line}\n");
        }
        (child.wait().await.expect("the exit status is available"), final_output)
    };
    let (status, final_output) =
        tokio::time::timeout(TEST_TIMEOUT, wait_for_exit).await.expect("jeton exits in time");

    assert_eq!(status.code(), Some(3), "{args}, {signal:?}: {final_output}");
    assert!(final_output.contains("stopped by SIG"), "{final_output}");
    assert_eq!(count_nodes_in(dir.path()), 0, "{args}, {signal:?}: nodes are still running");
    let leftovers: Vec<_> = std::fs::read_dir(dir.path()).expect("a directory").collect();
    assert!(leftovers.is_empty(), "{args}, {signal:?}: {leftovers:?}");
}

#[tokio::test]
async fn benchmark_stopped_under_load_leaves_no_processes_or_files() {
    let args = "bench rotate --families 300 --in-flight 16 --seconds 3600";
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        assert_clean_stop(args, "300 families in", signal).await;
    }
}

#[tokio::test]
async fn benchmark_stopped_during_startup_leaves_no_processes_or_files() {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        assert_clean_stop("bench create --families 100000000", "nodes start", signal).await;
    }
}

#[tokio::test]
async fn demo_stopped_by_a_signal_leaves_no_processes_or_files() {
    let args = "demo --seconds 3600 --users 60 --families 400 --callers 16";
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        assert_clean_stop(args, "the cluster is formed", signal).await;
    }
}

#[tokio::test]
async fn chaos_run_stopped_by_a_signal_leaves_no_processes_or_files() {
    let args = "chaos --seconds 3600 --faults kill,partition,power --callers 8";
    assert_clean_stop(args, "callers begin", Signal::TERM).await;
}
