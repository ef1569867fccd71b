//! Tests `jeton lock`.

use std::process::Stdio;

use jeton_harness::cluster::Cluster;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::{TEST_TIMEOUT, cluster, exit_code, jeton, json, stderr_text};

async fn start_with_tenant() -> (Cluster, String) {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme", &endpoints).await;
    (cluster, endpoints)
}

#[tokio::test]
async fn lock_is_acquired_renewed_and_released() {
    let (_cluster, endpoints) = start_with_tenant().await;
    let (free, exit) = json("lock status l --tenant acme", &endpoints).await;
    assert_eq!((free["state"].as_str(), exit), (Some("FREE"), 0));

    let acquire = "lock acquire l --tenant acme --ttl 1h";
    let (granted, exit) = json(&format!("{acquire} --holder me"), &endpoints).await;
    assert_eq!((granted["result"].as_str(), exit), (Some("GRANTED"), 0));
    let fence = granted["fence"].as_str().expect("fences are strings").to_owned();
    let (held, exit) = json(&format!("{acquire} --holder you --wait 100ms"), &endpoints).await;
    assert_eq!((held["reason"].as_str(), exit), (Some("HELD"), 1), "{held}");

    let lease_args = format!("l --tenant acme --holder me --fence {fence}");
    let (renewed, exit) = json(&format!("lock renew {lease_args}"), &endpoints).await;
    assert_eq!((renewed["result"].as_str(), exit), (Some("RENEWED"), 0));
    let (status, _) = json("lock status l --tenant acme", &endpoints).await;
    assert_eq!((status["holder"].as_str(), status["fence"].as_str()), (Some("me"), Some(&*fence)));

    let (released, exit) = json(&format!("lock release {lease_args}"), &endpoints).await;
    assert_eq!((released["result"].as_str(), exit), (Some("RELEASED"), 0));
    for verb in ["renew", "release"] {
        let (lost, exit) = json(&format!("lock {verb} {lease_args}"), &endpoints).await;
        assert_eq!((lost["reason"].as_str(), exit), (Some("LOST"), 1), "{verb}");
    }

    // The minimum TTL is 100 ms.
    let usage_error = jeton("lock acquire l --tenant acme --ttl 99ms", &endpoints).await;
    assert_eq!(exit_code(&usage_error), 2, "{}", stderr_text(&usage_error));
}

/// Runs a shell `script` under `jeton lock run` with the lock `l`. Waits for the script's first
/// line of output, and returns the process and that line.
async fn spawn_holder(endpoints: &str, flags: &[&str], script: &str) -> (Child, String) {
    let mut child = Command::new(env!("CARGO_BIN_EXE_jeton"))
        .args(["lock", "run", "l", "--tenant", "acme"])
        .args(flags)
        .args(["--", "sh", "-c", script])
        .env("JETON_ENDPOINTS", endpoints)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("jeton starts");

    let mut lines = BufReader::new(child.stdout.take().expect("standard output")).lines();
    let line =
        tokio::time::timeout(TEST_TIMEOUT, lines.next_line()).await.expect("the script starts");
    (child, line.expect("text").expect("a line"))
}

async fn wait_for_exit(mut child: Child) -> i32 {
    let exit_status =
        tokio::time::timeout(TEST_TIMEOUT, child.wait()).await.expect("jeton exits in time");
    exit_status.expect("an exit status").code().expect("an exit code")
}

#[tokio::test]
async fn lock_run_holds_lock_and_returns_exit_code() {
    let (_cluster, endpoints) = start_with_tenant().await;
    let out = jeton("lock run l --tenant acme -- printenv JETON_FENCE", &endpoints).await;
    assert_eq!(exit_code(&out), 0, "{}", stderr_text(&out));
    let first_fence: u64 = String::from_utf8_lossy(&out.stdout).trim().parse().expect("a fence");

    // This holder keeps the lock until its command is stopped.
    let (mut holder, fence) =
        spawn_holder(&endpoints, &["--holder", "me"], "echo $JETON_FENCE; sleep 60").await;
    let fence: u64 = fence.parse().expect("a fence");
    assert!(fence > first_fence, "each holder must get a larger fence");
    let busy_lock_output = jeton("lock run l --tenant acme -- echo never", &endpoints).await;
    assert_eq!(
        (exit_code(&busy_lock_output), busy_lock_output.stdout.len()),
        (1, 0),
        "{}",
        stderr_text(&busy_lock_output)
    );

    let release = format!("lock release l --tenant acme --holder me --fence {fence}");
    let (released, _) = json(&release, &endpoints).await;
    assert_eq!(released["result"], "RELEASED");
    // The next renewal detects that the lease was released, and the holder stops the command.
    let exit_status =
        tokio::time::timeout(TEST_TIMEOUT, holder.wait()).await.expect("jeton exits in time");
    assert_eq!(exit_status.expect("an exit status").code(), Some(143), "SIGTERM");

    // The shell expands `${IFS}` to whitespace. A literal space would not work, because the test
    // helper `jeton` splits its arguments at spaces.
    let out = jeton("lock run l --tenant acme -- sh -c exit${IFS}7", &endpoints).await;
    assert_eq!(exit_code(&out), 7, "{}", stderr_text(&out));
    let (status, _) = json("lock status l --tenant acme", &endpoints).await;
    assert_eq!(status["state"], "FREE", "the lock must be released: {status}");
}

#[tokio::test]
async fn lock_run_kills_its_command_when_the_lease_is_lost() {
    let (mut cluster, endpoints) = start_with_tenant().await;
    let script = "trap '' TERM; echo runs; while :; do sleep 1; done";
    let flags = ["--ttl", "1s", "--kill-after", "300ms"];
    let (holder, line) = spawn_holder(&endpoints, &flags, script).await;
    assert_eq!(line, "runs");

    // Kill the only node, so that the lease can't be renewed. `jeton lock run` must notice by its
    // own clock that the lease is about to expire.
    cluster.kill(0).await.expect("the node is killed");
    assert_eq!(wait_for_exit(holder).await, 137, "SIGKILL");
}
