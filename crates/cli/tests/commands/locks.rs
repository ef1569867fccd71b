//! Tests `jeton lock`.

use std::process::Stdio;

use jeton_nodes::cluster::Cluster;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use super::signals::{is_running, send_signal, wait_for_line, wait_until};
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
    let long_wait = jeton("lock acquire l --tenant acme --wait 11m", &endpoints).await;
    assert_eq!(exit_code(&long_wait), 2);
    assert!(stderr_text(&long_wait).contains("at most 10m; `forever`"), "{long_wait:?}");
}

/// Prepares `jeton lock run` in a new session, so that it inherits neither the terminal nor the
/// signal settings of the tests. `signal_options` are options of `env`.
pub fn lock_run(endpoints: &str, signal_options: &[&str]) -> Command {
    let mut command = Command::new("setsid");
    command
        .args(["env", "--default-signal"])
        .args(signal_options)
        .args([env!("CARGO_BIN_EXE_jeton"), "lock", "run"])
        .env("JETON_ENDPOINTS", endpoints)
        .kill_on_drop(true);
    command
}

/// Runs a shell `script` under `jeton lock run` with the lock `l`.
pub fn spawn_job(endpoints: &str, flags: &[&str], script: &str) -> Child {
    spawn_job_with(lock_run(endpoints, &[]), flags, script)
}

fn spawn_job_with(mut lock_run: Command, flags: &[&str], script: &str) -> Child {
    lock_run
        .args(["l", "--tenant", "acme"])
        .args(flags)
        .args(["--", "sh", "-c", script])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("jeton starts")
}

/// Starts a job, and waits for its first line of output. Returns the process and that line.
pub async fn spawn_holder(endpoints: &str, flags: &[&str], script: &str) -> (Child, String) {
    with_first_line(spawn_job(endpoints, flags, script)).await
}

async fn with_first_line(mut child: Child) -> (Child, String) {
    let mut lines = BufReader::new(child.stdout.take().expect("standard output")).lines();
    let line =
        tokio::time::timeout(TEST_TIMEOUT, lines.next_line()).await.expect("the script starts");
    (child, line.expect("text").expect("a line"))
}

pub async fn wait_for_exit(mut child: Child) -> i32 {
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
    let flags = ["--ttl", "4s", "--kill-after", "300ms"];
    let (holder, line) = spawn_holder(&endpoints, &flags, script).await;
    assert_eq!(line, "runs");

    // Kill the only node, so that the lease can't be renewed. `jeton lock run` must notice by its
    // own clock that the lease is about to expire.
    cluster.kill(0).await.expect("the node is killed");
    assert_eq!(wait_for_exit(holder).await, 137, "SIGKILL");
}

/// Sends a signal to the process group of `jeton`.
fn signal_group(holder: &Child, signal: Signal) {
    let group = holder.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("still running");
    kill_process_group(group, signal).expect("the group can be signalled");
}

async fn wait_for_end(pid: &str) {
    let pid = pid.parse().expect("a pid");
    wait_until("the process ends", || !is_running(pid)).await;
}

async fn is_locked(endpoints: &str) -> bool {
    json("lock show l --tenant acme", endpoints).await.0["state"] == "HELD"
}

#[tokio::test]
async fn lock_run_holds_the_lock_until_the_last_process_has_ended() {
    let (_cluster, endpoints) = start_with_tenant().await;
    for launcher in ["", "setsid"] {
        // The worker runs until it has read a line from the job's standard input.
        let script = format!("exec 3<&0; {launcher} sh -c 'read line' <&3 & echo $$; exit 7");
        let (mut holder, shell) = spawn_holder(&endpoints, &[], &script).await;
        wait_for_end(&shell).await;
        assert!(is_locked(&endpoints).await, "{script}");

        holder.stdin.as_mut().unwrap().write_all(b"done\n").await.expect("the worker still runs");
        assert_eq!(wait_for_exit(holder).await, 7);
        assert!(!is_locked(&endpoints).await, "{script}");
    }
}

#[tokio::test]
async fn release_on_exit_frees_the_lock_and_leaves_a_daemon_running() {
    let (_cluster, endpoints) = start_with_tenant().await;
    for launcher in ["", "setsid"] {
        // The daemon runs until the job's standard input is closed.
        let script = format!("exec 3<&0; {launcher} sh -c 'read line' <&3 & echo $!; exit 7");
        let (mut holder, daemon) = spawn_holder(&endpoints, &["--release-on-exit"], &script).await;
        let stdin = holder.stdin.take();
        assert_eq!(wait_for_exit(holder).await, 7);
        assert!(!is_locked(&endpoints).await, "{script}");
        wait_until("the daemon runs", || is_running(daemon.parse().unwrap())).await;

        drop(stdin);
        wait_for_end(&daemon).await;
    }
}

#[tokio::test]
async fn release_on_exit_spares_no_process_of_a_job_that_is_stopped() {
    let (_cluster, endpoints) = start_with_tenant().await;
    let script = r#"setsid sh -c "trap '' TERM; echo \$\$; exec sleep 100" & wait"#;
    for signal in [Signal::INT, Signal::TERM, Signal::KILL] {
        let flags = ["--release-on-exit", "--kill-after", "50ms"];
        let (holder, worker) = spawn_holder(&endpoints, &flags, script).await;
        signal_group(&holder, signal);
        wait_for_end(&worker).await;
        holder.wait_with_output().await.unwrap();
    }
}

#[tokio::test]
async fn no_process_survives_ctrl_c_or_a_killed_jeton() {
    let (_cluster, endpoints) = start_with_tenant().await;
    // The worker prints its own pid and the guard's.
    let script = r#"setsid sh -c "trap '' TERM; echo \$\$ $PPID; exec sleep 100" & wait"#;
    for event in ["Ctrl-C", "killed guard", "killed group"] {
        let (holder, pids) = spawn_holder(&endpoints, &["--kill-after", "50ms"], script).await;
        let (worker, guard) = pids.split_once(' ').unwrap();
        let guard = Pid::from_raw(guard.parse().unwrap()).unwrap();
        match event {
            "Ctrl-C" => signal_group(&holder, Signal::INT),
            "killed guard" => kill_process(guard, Signal::KILL).unwrap(),
            _ => signal_group(&holder, Signal::KILL),
        }
        wait_for_end(worker).await;
        holder.wait_with_output().await.unwrap();
    }
}

#[tokio::test]
async fn job_of_a_paused_jeton_ends_before_a_standby_takes_over() {
    let (_cluster, endpoints) = start_with_tenant().await;
    let script = "trap 'exit 0' TERM; setsid sh -c 'echo $$; exec sleep 100' & wait";
    let flags = ["--ttl", "4s", "--lost-exit-code", "75"];
    let (holder, worker) = spawn_holder(&endpoints, &flags, script).await;
    signal_group(&holder, Signal::STOP);

    let standby = spawn_job(&endpoints, &["--wait", "forever"], &format!("! kill -0 {worker}"));
    assert_eq!(wait_for_exit(standby).await, 0, "the worker must have ended");
    signal_group(&holder, Signal::CONT);
    assert_eq!(wait_for_exit(holder).await, 75);
}

#[tokio::test]
async fn paused_guard_does_not_keep_the_lock() {
    let (_cluster, endpoints) = start_with_tenant().await;
    assert_eq!(wait_for_exit(spawn_job(&endpoints, &[], "kill -STOP $PPID; exit 7")).await, 7);
    assert!(!is_locked(&endpoints).await);
}

#[tokio::test]
async fn lock_run_works_under_a_parent_that_ignores_sigchld() {
    let (_cluster, endpoints) = start_with_tenant().await;
    let script = r#"trap '' CHLD; exec "$0" lock run l --tenant acme -- sh -c 'exit 7'"#;
    let holder = Command::new("bash")
        .args(["-c", script, env!("CARGO_BIN_EXE_jeton")])
        .env("JETON_ENDPOINTS", &endpoints)
        .spawn()
        .expect("bash starts");
    assert_eq!(wait_for_exit(holder).await, 7);
    assert!(!is_locked(&endpoints).await);
}

#[tokio::test]
async fn stalled_reader_of_standard_error_does_not_stop_the_holder() {
    let (mut cluster, endpoints) = start_with_tenant().await;
    let flags = ["--ttl", "4s", "--lost-exit-code", "75"];
    let (mut holder, _) = spawn_holder(&endpoints, &flags, "echo started; exec yes >&2").await;
    cluster.kill(0).await.expect("the node is killed");
    let status = tokio::time::timeout(TEST_TIMEOUT, holder.wait()).await.expect("jeton exits");
    assert_eq!(status.unwrap().code(), Some(75));
}

#[tokio::test]
async fn loss_after_the_last_renewal_has_its_own_exit_code() {
    let (_cluster, endpoints) = start_with_tenant().await;
    let flags = ["--holder", "me", "--ttl", "1h", "--lost-exit-code", "75"];
    assert_eq!(wait_for_exit(spawn_job(&endpoints, &flags, "true")).await, 0);

    let program = env!("CARGO_BIN_EXE_jeton");
    let script =
        format!("'{program}' lock release l --tenant acme --holder me --fence $JETON_FENCE");
    for hold in ["0s", "2s"] {
        let flags = [&flags[..], &["--hold-at-least", hold]].concat();
        let output = spawn_job(&endpoints, &flags, &script).wait_with_output().await.unwrap();
        assert_eq!(exit_code(&output), 75, "{hold}");
        assert!(stderr_text(&output).contains("lost before the command ended"), "{output:?}");
    }
}

#[tokio::test]
async fn standby_starts_while_the_cluster_is_down() {
    let (mut cluster, endpoints) = start_with_tenant().await;
    cluster.kill(0).await.expect("the node is killed");
    let mut standby = spawn_job(&endpoints, &["--wait", "forever"], "exit 7");
    let mut lines = BufReader::new(standby.stderr.take().unwrap()).lines();
    wait_for_line(&mut lines, "waiting for the cluster").await;

    cluster.restart(0).expect("the node restarts");
    assert_eq!(wait_for_exit(standby).await, 7);
}

#[tokio::test]
async fn minimum_holding_time_keeps_a_short_job_from_running_twice() {
    let (_cluster, endpoints) = start_with_tenant().await;
    // A job that signals its own process group doesn't end the time.
    let script = "trap '' TERM; echo $PPID; kill 0";
    let (mut holder, guard) = spawn_holder(&endpoints, &["--hold-at-least", "1h"], script).await;
    wait_for_end(&guard).await;
    assert_eq!(wait_for_exit(spawn_job(&endpoints, &[], "true")).await, 1);

    // Both a signal and the end of the time release the lock.
    send_signal(&holder, Signal::TERM);
    let mut lines = BufReader::new(holder.stderr.take().unwrap()).lines();
    wait_for_line(&mut lines, "the job may run again").await;
    assert_eq!(wait_for_exit(holder).await, 0);
    let brief_holder = spawn_job(&endpoints, &["--hold-at-least", "300ms"], "exit 7");
    assert_eq!(wait_for_exit(brief_holder).await, 7);
    assert!(!is_locked(&endpoints).await);
}

#[tokio::test]
async fn blocked_signal_stops_a_standby_and_a_job() {
    let (_cluster, endpoints) = start_with_tenant().await;
    let script = "exec env --block-signal bash -c 'echo started; exec sleep 600'";
    let flags = ["--wait", "forever", "--kill-after", "50ms"];
    let spawn = || spawn_job_with(lock_run(&endpoints, &["--block-signal"]), &flags, script);
    let (holder, _) = with_first_line(spawn()).await;

    let standby = spawn();
    let is_queued = async || json("lock show l --tenant acme", &endpoints).await.0["waiters"] == 1;
    let queued = async { while !is_queued().await {} };
    tokio::time::timeout(TEST_TIMEOUT, queued).await.expect("the standby waits");
    send_signal(&standby, Signal::TERM);
    assert_eq!(wait_for_exit(standby).await, 3);

    send_signal(&holder, Signal::HUP);
    assert_eq!(wait_for_exit(holder).await, 137, "SIGKILL");
}

#[tokio::test]
async fn ignored_signals_stay_ignored() {
    let (_cluster, endpoints) = start_with_tenant().await;
    let nohup = lock_run(&endpoints, &["--ignore-signal=HUP,INT"]);
    let script = "kill -HUP $$; kill -INT $$; echo started; read line; exit 7";
    let (holder, _) = with_first_line(spawn_job_with(nohup, &[], script)).await;
    signal_group(&holder, Signal::HUP);
    signal_group(&holder, Signal::INT);
    assert!(is_locked(&endpoints).await);
    // Waiting closes the job's standard input.
    assert_eq!(wait_for_exit(holder).await, 7);
}

#[tokio::test]
async fn sigint_to_jeton_alone_reaches_the_job() {
    let (_cluster, endpoints) = start_with_tenant().await;
    let script = "trap 'exit 7' INT; echo started; while :; do sleep 0.1; done";
    let (holder, _) = spawn_holder(&endpoints, &[], script).await;
    send_signal(&holder, Signal::INT);
    assert_eq!(wait_for_exit(holder).await, 7);
    assert!(!is_locked(&endpoints).await);
}

#[tokio::test]
async fn job_uses_the_terminal_and_gets_its_ctrl_c() {
    let (_cluster, endpoints) = start_with_tenant().await;
    // `script` runs a command at a new terminal.
    let command =
        r#"exec env --default-signal "$PROGRAM" lock run l --tenant acme -- sh -c "$JOB""#;
    let terminal = Command::new("script")
        .args(["--quiet", "--return", "--command", command, "/dev/null"])
        .env("SHELL", "/bin/sh")
        .env("PROGRAM", env!("CARGO_BIN_EXE_jeton"))
        .env("JOB", "trap 'exit 7' INT; echo started >/dev/tty; while :; do sleep 0.1; done")
        .env("JETON_ENDPOINTS", &endpoints)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut terminal = terminal.expect("script starts");
    let mut keyboard = terminal.stdin.take().unwrap();
    let mut screen = BufReader::new(terminal.stdout.take().unwrap()).lines();
    let line = tokio::time::timeout(TEST_TIMEOUT, screen.next_line()).await.expect("a line");
    assert_eq!(line.unwrap().as_deref(), Some("started"));

    keyboard.write_all(b"\x03").await.expect("the terminal is open");
    assert_eq!(wait_for_exit(terminal).await, 7);
}
