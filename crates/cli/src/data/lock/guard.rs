//! Ensures that the command of `jeton lock run` is stopped when `jeton` exits, even by SIGKILL.
//!
//! ```text
//! jeton lock run …      holds the lock
//! └── guard             a second jeton process: stops the command if the holder exits
//!     └── command       and everything that it starts
//! ```
//!
//! If the process that holds the lock is killed, it can't stop the command, although its lease will
//! soon expire. So the kernel sends a parent-death signal (SIGTERM) to the guard, which stops the
//! command and all its descendants within a fraction of the lease's TTL. If the guard is killed
//! too, the kernel kills the command.
//!
//! The holder controls the guard with signals. On SIGTERM, the guard sends SIGTERM to the command.
//! On SIGUSR1, it also sends SIGKILL if the command hasn't exited after the shutdown timeout.

use std::ffi::OsString;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, getppid, kill_process};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until, timeout};

use super::process_tree;
use jeton_cli_base::output::OutputFormat;
use jeton_cli_base::output::errors::print_error;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::runtime::unix_signals::UnixSignals;

/// The internal first argument that makes `jeton` run as a guard process. No real subcommand has
/// this name.
const GUARD_MARKER: &str = "=guard";
/// The internal first argument that makes `jeton` set a parent-death signal and then exec the
/// user's command.
const EXEC_MARKER: &str = "=begin";
/// Timeout for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(5);
const SIGTERM_REPEAT_INTERVAL: Duration = Duration::from_millis(50);

/// Returns a `Command` for the running executable, even if its file was replaced.
fn current_exe_command() -> Result<Command> {
    let mut program = if cfg!(target_os = "linux") {
        Command::new("/proc/self/exe")
    } else {
        Command::new(std::env::current_exe().context("can't find this program")?)
    };
    program.arg0("jeton");
    Ok(program)
}

/// Returns how long the user's command may take to exit after SIGTERM if the lock's lease can't be
/// renewed. The command must be gone before the lease expires, and part of the TTL may already have
/// passed when SIGTERM is sent.
pub fn shutdown_timeout(kill_after: Duration, ttl: Duration) -> Duration {
    kill_after.min(ttl / 3)
}

/// A handle to the guard process that supervises the user's command.
pub struct GuardedCommand(Child);

impl GuardedCommand {
    /// Starts a command under a guard. Must be called on the main thread: the kernel sends the
    /// parent-death signal when the spawning thread exits, even if its process continues.
    pub fn start(
        command: &[OsString],
        variables: [(&str, String); 2],
        kill_after: Duration,
        ttl: Duration,
        format: OutputFormat,
    ) -> Result<Self> {
        set_subreaper();
        // The order of these arguments matters, because `run_guard` and `exec_command` read them by
        // index in the child processes.
        let guard = current_exe_command()?
            .arg(GUARD_MARKER)
            .arg(std::process::id().to_string())
            .arg(kill_after.as_millis().to_string())
            .arg(shutdown_timeout(kill_after, ttl).as_millis().to_string())
            .arg(if format == OutputFormat::Json { "json" } else { "table" })
            .args(command)
            .envs(variables)
            .kill_on_drop(true)
            .spawn();
        Ok(Self(guard.context("can't start a guard for the command")?))
    }

    /// Waits until the command has ended, and returns its status.
    pub async fn wait(&mut self) -> Result<ExitStatus> {
        let status = self.0.wait().await?;
        if status.signal().is_some() {
            // The guard process was killed, so the kernel has killed the user's command. Processes
            // that the command started have become children of this process, which must now kill
            // them.
            kill_descendants(std::process::id()).await;
        }
        Ok(status)
    }

    /// Has the guard process send SIGTERM to the user's command. No SIGKILL follows, so the command
    /// may keep running.
    pub fn terminate(&self) {
        self.send_signal(Signal::TERM);
    }

    /// Stops the command with SIGTERM, followed by SIGKILL after the shutdown timeout.
    pub fn stop(&self) {
        self.send_signal(Signal::USR1);
    }

    fn send_signal(&self, signal: Signal) {
        // Errors are ignored, because the guard may have just exited.
        if let Some(pid) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process(pid, signal);
        }
    }
}

/// Returns the exit code as shells report it: the code, or 128 plus the signal's number.
pub fn shell_exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default())
}

/// Kills the descendants of `root`, repeating until none is left or `KILL_TIMEOUT` passes.
async fn kill_descendants(root: u32) {
    let deadline = Instant::now() + KILL_TIMEOUT;
    while process_tree::signal_descendants(root, Signal::KILL) > 0 && Instant::now() < deadline {
        sleep_until(Instant::now() + KILL_POLL_INTERVAL).await;
    }
}

/// Makes this process a subreaper: orphaned descendants become its children instead of init's, so
/// it can still find and kill them.
fn set_subreaper() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

/// Asks the kernel to send `signal` to this process when its parent exits. Returns `false` if the
/// process `parent` has already exited, in which case the signal would never arrive.
fn set_parent_death_signal(parent: i32, signal: Signal) -> bool {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(signal));
    #[cfg(not(target_os = "linux"))]
    let _ = signal;
    getppid().map(Pid::as_raw_nonzero).is_some_and(|pid| pid.get() == parent)
}

/// Runs this process as a helper of `jeton lock run` if its first argument is `GUARD_MARKER`
/// (supervise the user's command) or `EXEC_MARKER` (exec that command). Returns `None` for an
/// ordinary invocation of `jeton`.
pub fn run_if_requested() -> Option<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    let role = args.next()?;
    let args: Vec<OsString> = args.collect();
    if role == GUARD_MARKER {
        return Some(run_guard(&args));
    }
    if role == EXEC_MARKER {
        return Some(exec_command(&args));
    }
    None
}

fn parse_arg<T: std::str::FromStr>(args: &[OsString], index: usize) -> Option<T> {
    args.get(index)?.to_str()?.parse().ok()
}

/// Replaces this process with the user's command, and returns only on failure. `args` holds the
/// guard's pid, the output format, and then the command line.
fn exec_command(args: &[OsString]) -> ExitCode {
    let Some(guard_pid) = parse_arg(args, 0) else { return Exit::Usage.into() };
    let Some(format) = args.get(1) else { return Exit::Usage.into() };
    let Some((program, arguments)) = args.get(2..).and_then(|command| command.split_first()) else {
        return Exit::Usage.into();
    };

    if !set_parent_death_signal(guard_pid, Signal::KILL) {
        return Exit::Failed.into();
    }

    let error = std::process::Command::new(program).args(arguments).exec();
    let error = anyhow::Error::new(error);
    let format = if format == "json" { OutputFormat::Json } else { OutputFormat::Table };
    print_error(&error.context(format!("can't run {}", program.to_string_lossy())), format)
}

/// Runs this process as the guard. `args` holds the lock holder's pid, the two `KillDelays` in
/// milliseconds, the output format, and then the command line.
fn run_guard(args: &[OsString]) -> ExitCode {
    let Some(holder_pid) = parse_arg(args, 0) else { return Exit::Usage.into() };
    let Some(kill_after_ms) = parse_arg(args, 1) else { return Exit::Usage.into() };
    let Some(without_lease_ms) = parse_arg(args, 2) else { return Exit::Usage.into() };
    let delays = KillDelays {
        kill_after: Duration::from_millis(kill_after_ms),
        without_lease: Duration::from_millis(without_lease_ms),
    };

    // Use a single-threaded runtime, so that the main thread spawns the user's command. The kernel
    // sends the parent-death signal when the spawning thread exits, and a worker thread could exit
    // before the process does.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(anyhow::Error::from).and_then(|runtime| {
        runtime.block_on(supervise(holder_pid, &delays, args.get(3..).unwrap_or_default()))
    });

    match result {
        Ok(code) => u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from),
        Err(error) => print_error(&error, OutputFormat::Table),
    }
}

struct KillDelays {
    /// The time between SIGTERM and SIGKILL while the `jeton lock run` process still holds the
    /// lock.
    kill_after: Duration,
    /// The time between SIGTERM and SIGKILL if the `jeton lock run` process has exited, or can't
    /// renew its lease.
    without_lease: Duration,
}

/// Runs the user's command, stops it when the lock holder requests that or exits, and returns its
/// exit code. `exec_args` holds the output format, followed by the command line.
async fn supervise(holder_pid: i32, delays: &KillDelays, exec_args: &[OsString]) -> Result<i32> {
    let mut signals = UnixSignals::termination()?;
    let mut child_signals = signal(SignalKind::child())?;
    set_subreaper();
    if !set_parent_death_signal(holder_pid, Signal::TERM) {
        return Ok(i32::from(Exit::Failed.code()));
    }

    let guard_pid = std::process::id();
    let mut child = current_exe_command()?
        .arg(EXEC_MARKER)
        .arg(guard_pid.to_string())
        .args(exec_args)
        .kill_on_drop(true)
        .spawn()
        .context("can't start the command")?;

    let mut has_sent_sigterm = false;
    let mut kill_deadline: Option<Instant> = None;
    let status = loop {
        let kill_timer = async {
            match kill_deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            status = child.wait() => break status?,
            signal = signals.next() => {
                let holder_exited =
                    getppid().map(|pid| pid.as_raw_nonzero().get()) != Some(holder_pid);
                let sigkill_delay = match signal {
                    "SIGTERM" if holder_exited => Some(delays.without_lease),
                    "SIGTERM" => None,
                    "SIGUSR1" => Some(delays.without_lease),
                    // Don't forward other signals. If a signal comes from the terminal, the user's
                    // command has received it too.
                    _ => continue,
                };
                has_sent_sigterm = true;
                process_tree::signal_descendants(guard_pid, Signal::TERM);
                if let Some(sigkill_delay) = sigkill_delay {
                    kill_deadline = Some(Instant::now() + sigkill_delay);
                }
            }
            () = kill_timer => {
                kill_deadline = None;
                kill_descendants(guard_pid).await;
            }
            _ = child_signals.recv() => process_tree::reap_orphans(child.id()),
        }
    };

    if has_sent_sigterm {
        // The user's command has exited, but processes that it started may still run. Stop them
        // before the lock is released.
        let remaining_time = match kill_deadline {
            Some(deadline) => deadline.saturating_duration_since(Instant::now()),
            None => delays.kill_after,
        };
        stop_descendants(guard_pid, remaining_time).await;
    }

    Ok(shell_exit_code(status))
}

/// Sends SIGTERM to all descendants until they have exited, and SIGKILL after `remaining_time`.
async fn stop_descendants(guard_pid: u32, remaining_time: Duration) {
    let all_exited = async {
        while process_tree::signal_descendants(guard_pid, Signal::TERM) > 0 {
            sleep_until(Instant::now() + SIGTERM_REPEAT_INTERVAL).await;
        }
    };
    if timeout(remaining_time, all_exited).await.is_err() {
        kill_descendants(guard_pid).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_follows_shell_convention() {
        assert_eq!(shell_exit_code(ExitStatus::from_raw(7 << 8)), 7);
        assert_eq!(shell_exit_code(ExitStatus::from_raw(0)), 0);
        assert_eq!(shell_exit_code(ExitStatus::from_raw(15)), 143);
    }
}
