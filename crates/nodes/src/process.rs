//! Starts, signals and measures one real process.
//!
//! Signals are sent only to child processes that this module started, by process id. Dropping a
//! [`Process`] kills its child. If the harness itself is killed, no destructor runs. A node then
//! exits because its standard input is closed: see [`ENDS_WITH_STDIN`].

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, ChildStdin, Command};

/// The environment variable that makes a node of this release exit when its standard input is
/// closed. The harness sets it for every process that it starts.
pub const ENDS_WITH_STDIN: &str = "JETON_ENDS_WITH_STDIN";

/// How long `drop` waits for a killed process to exit, and how often it polls. A process in the
/// middle of an fsync exits only after the disk has finished.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The command of a process, which may be started several times.
#[derive(Debug, Clone)]
pub struct ProcessSpec {
    /// The program.
    pub binary: PathBuf,
    /// Its arguments.
    pub args: Vec<OsString>,
    /// Standard output and error are appended to this file.
    pub log: PathBuf,
    /// Path of the network namespace to run in; `None` uses the namespace of this process.
    pub network: Option<PathBuf>,
}

/// A process and its log file.
#[derive(Debug)]
pub struct Process {
    spec: ProcessSpec,
    child: Option<Child>,
    /// Keeps the child's standard input open. It is stored separately, because `Child::wait` would
    /// close it.
    _stdin: Option<ChildStdin>,
    /// The total CPU time of the earlier child processes that have exited. Each child's CPU time is
    /// read just before it exits.
    earlier_cpu_time: Duration,
    /// The id of the most recently started child process. It changes with each restart.
    latest_pid: Arc<AtomicU32>,
}

impl Process {
    /// Starts the process.
    pub fn start(spec: ProcessSpec) -> Result<Self> {
        let child = None;
        let earlier_cpu_time = Duration::ZERO;
        let mut process =
            Self { spec, child, _stdin: None, earlier_cpu_time, latest_pid: Arc::default() };
        process.restart()?;
        Ok(process)
    }

    /// Starts the process again with the same arguments. It must not be running.
    pub fn restart(&mut self) -> Result<()> {
        if self.is_running() {
            bail!("{} still runs as {:?}", self.spec.binary.display(), self.pid());
        }

        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.spec.log)
            .with_context(|| format!("can't open log {}", self.spec.log.display()))?;
        let stderr_log =
            log.try_clone().context("can't share the log between output and errors")?;

        let mut command = match &self.spec.network {
            None => Command::new(&self.spec.binary),
            // `nsenter` execs the program, so the process id stays the same.
            Some(namespace) => {
                let mut nsenter = Command::new("nsenter");
                nsenter
                    .arg(format!("--net={}", namespace.display()))
                    .arg("--")
                    .arg(&self.spec.binary);
                nsenter
            }
        };

        // Don't inherit any `JETON_` variables, so that only the flags configure the node.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("JETON_") {
                command.env_remove(name);
            }
        }

        let mut child = command
            .args(&self.spec.args)
            .env(ENDS_WITH_STDIN, "1")
            .stdin(Stdio::piped())
            .stdout(log)
            .stderr(stderr_log)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("can't start {}", self.spec.binary.display()))?;

        self._stdin = child.stdin.take();
        self.latest_pid.store(child.id().unwrap_or_default(), Ordering::Relaxed);
        self.child = Some(child);
        Ok(())
    }

    /// Sets another program for the next start.
    pub fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.spec.binary);
    }

    /// Sets the value of `flag` for the next start. `None` removes the flag.
    pub fn set_flag(&mut self, flag: &str, value: Option<&str>) {
        let prefix = format!("{flag}=");
        self.spec.args.retain(|arg| !arg.to_string_lossy().starts_with(&prefix));
        self.spec.args.extend(value.map(|value| format!("{prefix}{value}").into()));
    }

    /// Returns the process id, or `None` if the process is stopped.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Returns a shared handle to the child's process id. Each restart stores the new id in that
    /// handle.
    pub(crate) fn latest_pid(&self) -> Arc<AtomicU32> {
        Arc::clone(&self.latest_pid)
    }

    /// Returns the path of the running executable.
    pub fn program(&self) -> Result<PathBuf> {
        let pid = self.pid().context("the process is not running")?;
        std::fs::read_link(format!("/proc/{pid}/exe")).context("no such process")
    }

    /// Returns whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Sends SIGKILL: no handler runs and nothing is flushed. Returns when the process has ended.
    pub async fn kill(&mut self) -> Result<ExitStatus> {
        self.child()?.start_kill().context("can't send SIGKILL")?;
        self.wait().await
    }

    /// Sends SIGSTOP: the process stops working, but keeps its connections and its memory.
    pub fn freeze(&self) -> Result<()> {
        self.send_signal(Signal::STOP).context("can't send SIGSTOP")
    }

    /// Returns whether any thread has not stopped yet after [`Process::freeze`]. A thread stops
    /// late if it is waiting for a CPU or a disk.
    pub fn is_freezing(&self) -> bool {
        let Some(pid) = self.pid() else { return false };
        let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return false };

        // Running, sleeping, and waiting for the disk. A stopped thread is in state T.
        let active_states = ["State:\tR", "State:\tS", "State:\tD"];
        for thread in threads.flatten() {
            let Ok(status) = std::fs::read_to_string(thread.path().join("status")) else {
                continue;
            };
            if active_states.into_iter().any(|state| status.contains(state)) {
                return true;
            }
        }
        false
    }

    /// Sends SIGCONT: a stopped process continues as if no time had passed.
    pub fn thaw(&self) -> Result<()> {
        self.send_signal(Signal::CONT).context("can't send SIGCONT")
    }

    /// Sends SIGHUP: a node reloads its configuration and certificates.
    pub fn send_sighup(&self) -> Result<()> {
        self.send_signal(Signal::HUP).context("can't send SIGHUP")
    }

    fn send_signal(&self, signal: Signal) -> Result<()> {
        let id = self.pid().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let pid = id.context("the process is not running")?;
        kill_process(pid, signal).context("no such process")
    }

    /// Sends SIGTERM and waits for the process to shut down. After the timeout it kills the
    /// process and returns an error.
    pub async fn stop(&mut self, timeout: Duration) -> Result<ExitStatus> {
        // A child that has already exited has no process id, and needs no signal.
        if self.child()?.id().is_some() {
            self.send_signal(Signal::TERM).context("can't send SIGTERM")?;
        }
        self.wait_or_kill(timeout, &format!("did not stop within {timeout:?} of SIGTERM; killed"))
            .await
    }

    /// Waits until the process ends by itself. After the timeout it kills the process and
    /// returns an error.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> Result<ExitStatus> {
        self.wait_or_kill(timeout, &format!("did not end by itself within {timeout:?}")).await
    }

    async fn wait_or_kill(
        &mut self,
        timeout: Duration,
        timeout_message: &str,
    ) -> Result<ExitStatus> {
        if let Ok(status) = tokio::time::timeout(timeout, self.wait()).await {
            return status;
        }
        self.kill().await?;
        bail!("{timeout_message}; log: {}", self.spec.log.display())
    }

    fn child(&mut self) -> Result<&mut Child> {
        self.child.as_mut().context("the process is not running")
    }

    /// Waits for the process to exit. The child stays in `self` meanwhile, so that `drop` still
    /// kills it if this future is cancelled.
    async fn wait(&mut self) -> Result<ExitStatus> {
        // Read the CPU time first: reaping the child removes its entry in `/proc`.
        let cpu = self.cpu_time();
        let status = self.child()?.wait().await.context("can't wait for the process")?;
        self.child = None;
        self.earlier_cpu_time = cpu;
        Ok(status)
    }

    /// Returns the user and system CPU time of the process, including the time used before
    /// restarts.
    pub fn cpu_time(&self) -> Duration {
        let current_run = self.pid().and_then(|pid| read_cpu_time(pid).ok()).unwrap_or_default();
        self.earlier_cpu_time + current_run
    }

    /// Returns the last `lines_max` lines of the process's log, for error messages.
    pub fn log_tail(&self, lines_max: usize) -> String {
        let text = std::fs::read_to_string(&self.spec.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(lines_max)..].join("\n")
    }

    /// Returns the path of the process's log file.
    pub fn log(&self) -> &Path {
        &self.spec.log
    }
}

/// Returns whether a directory is on an in-memory file system, where fsync gives no durability.
pub fn is_in_memory(dir: &Path) -> Result<bool> {
    const TMPFS_MAGIC: i64 = 0x0102_1994;
    const RAMFS_MAGIC: i64 = 0x8584_58f6;
    let file_system_type =
        rustix::fs::statfs(dir).context("can't read the file system type")?.f_type;
    // The integer type of `f_type` depends on the platform.
    #[allow(clippy::useless_conversion)]
    Ok([TMPFS_MAGIC, RAMFS_MAGIC].contains(&i64::from(file_system_type)))
}

impl Drop for Process {
    /// Kills the process and waits until it has ended, so that its files are not removed while it
    /// runs.
    fn drop(&mut self) {
        let Some(child) = &mut self.child else { return };
        // An error only means that the process has already exited.
        let _ = child.start_kill();

        let mut remaining = EXIT_TIMEOUT;
        while matches!(child.try_wait(), Ok(None)) && !remaining.is_zero() {
            std::thread::sleep(EXIT_POLL_INTERVAL);
            remaining = remaining.saturating_sub(EXIT_POLL_INTERVAL);
        }
    }
}

/// CPU time of a process, from `/proc/<pid>/stat`.
fn read_cpu_time(pid: u32) -> Result<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).context("no such process")?;
    let ticks = cpu_ticks(&text).context("unexpected format of /proc/<pid>/stat")?;
    Ok(Duration::from_millis(ticks * 1_000 / rustix::param::clock_ticks_per_second()))
}

/// Reads fields 14 and 15 (`utime`, `stime`) of proc_pid_stat(5). The second field is the program's
/// name in parentheses and may contain anything. So counting starts after the last parenthesis.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(')')?;
    // `rest` begins at field 3, so skipping 11 fields leads to field 14.
    let mut fields = rest.split_ascii_whitespace().skip(11);
    let user_ticks: u64 = fields.next()?.parse().ok()?;
    let system_ticks: u64 = fields.next()?.parse().ok()?;
    Some(user_ticks + system_ticks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script_process_spec(dir: &Path, script: &str) -> ProcessSpec {
        ProcessSpec {
            binary: "/bin/sh".into(),
            args: vec!["-c".into(), script.into()],
            log: dir.join("log"),
            network: None,
        }
    }

    #[test]
    fn cpu_ticks_are_parsed_when_the_program_name_contains_parentheses() {
        let stat = "7 (a) b (c) R 1 7 7 0 -1 4194560 1 0 0 0 120 34 5 6 20 0 1 0 9 0 0";
        assert_eq!(cpu_ticks(stat), Some(154));
        assert_eq!(cpu_ticks("nonsense"), None);
    }

    #[tokio::test]
    async fn a_killed_process_can_be_started_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut process =
            Process::start(script_process_spec(dir.path(), "echo started; exec sleep 600"))
                .unwrap();
        assert!(process.is_running());
        let first_pid = process.pid();
        assert!(process.restart().is_err(), "a running process is not started twice");

        let status = process.kill().await.unwrap();
        assert!(!status.success());
        assert!(!process.is_running());

        process.restart().unwrap();
        assert!(process.is_running());
        assert_ne!(process.pid(), first_pid);
        process.kill().await.unwrap();
    }

    /// Starts a bash script, and waits until it prints "up".
    async fn start_script(dir: &Path, script: &str) -> Process {
        let spec = ProcessSpec { binary: "/bin/bash".into(), ..script_process_spec(dir, script) };
        let process = Process::start(spec).unwrap();
        let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
        while !process.log_tail(1).contains("up") {
            assert!(tokio::time::Instant::now() < deadline, "the script did not start in time");
            tokio::task::yield_now().await;
        }
        process
    }

    #[tokio::test]
    async fn process_is_killed_on_drop_after_a_cancelled_stop() {
        let dir = tempfile::tempdir().unwrap();
        let mut process =
            start_script(dir.path(), "trap '' TERM; echo up; while :; do :; done").await;
        let pid = process.pid().unwrap();

        // Poll `stop` once so that it sends SIGTERM, and then cancel it by dropping its future.
        {
            let stop_future = std::pin::pin!(process.stop(Duration::from_secs(600)));
            assert!(futures::poll!(stop_future).is_pending(), "the process ignores SIGTERM");
        }
        assert!(Path::new(&format!("/proc/{pid}")).exists());

        drop(process);
        assert!(!Path::new(&format!("/proc/{pid}")).exists());
    }

    #[tokio::test]
    async fn stop_waits_for_the_sigterm_handler_to_finish() {
        let dir = tempfile::tempdir().unwrap();
        let script = "trap 'kill $!; echo bye; exit 0' TERM; sleep 60 & echo up; wait";
        let mut process = start_script(dir.path(), script).await;

        let status = process.stop(Duration::from_secs(10)).await.unwrap();
        assert!(status.success());
        assert_eq!(process.log_tail(2), "up\nbye");
    }
}
