//! The guard process, which ends the job of `jeton lock run` before the lease ends.
//!
//! ```text
//! jeton lock run …      the holder: renews the lease, and sends each new deadline to the guard
//! └── guard             a second jeton process: exits when the whole job has ended
//!     └── command       with everything that it starts, this is the job
//! ```
//!
//! A holder that is killed or paused can't stop the job, so the guard watches the deadline itself.
//! It leaves the holder's process group, so that neither Ctrl-Z nor a signal to the group disables
//! it. If the guard is killed, the kernel kills the command, and the holder kills the rest of the
//! job.
//!
//! At a terminal, the job stays in the holder's group, where it can use that terminal. Otherwise it
//! follows the guard. Its `kill 0` then misses the holder, and it gets each of the holder's signals
//! once, whether that was sent to the process or to the group.

mod job;

use std::ffi::OsString;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, getppid, setsid};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::channel::{GuardEnd, GuardReport, uptime};
use super::terminal::Terminal;
use super::{RunArgs, process_tree};
use jeton_cli_base::output::OutputFormat;
use jeton_cli_base::output::errors::print_error;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::runtime::unix_signals::UnixSignals;
use job::{Job, JobOptions};

/// The longest time between two checks of the lease. A timer alone would not do, because it stands
/// still while the machine is suspended.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The internal first argument that makes `jeton` run as a guard process. No real subcommand has
/// this name.
const GUARD_MARKER: &str = "=guard";
/// The internal first argument that makes `jeton` set a parent-death signal and then exec the
/// user's command.
const EXEC_MARKER: &str = "=begin";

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

/// Returns the command that starts a guard for the job in `run`.
pub fn command(run: &RunArgs, format: OutputFormat) -> Result<Command> {
    // The rest of the ttl is for renewing the lease.
    let without_lease = run.kill_after.min(run.acquire.ttl / 3);
    let mut guard = current_exe_command()?;
    // `run_guard` and `exec_command` read these arguments by index.
    guard
        .arg(GUARD_MARKER)
        .arg(run.kill_after.as_millis().to_string())
        .arg(without_lease.as_millis().to_string())
        .arg(run.release_on_exit.to_string())
        .arg(if format == OutputFormat::Json { "json" } else { "table" })
        .args(&run.command);
    Ok(guard)
}

/// Returns the exit code as shells report it: the code, or 128 plus the signal's number.
pub fn shell_exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default())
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

    let error = Command::new(program).args(arguments).exec();
    let error = anyhow::Error::new(error);
    let format = if format == "json" { OutputFormat::Json } else { OutputFormat::Table };
    print_error(&error.context(format!("can't run {}", program.to_string_lossy())), format)
}

/// Runs this process as the guard. `args` holds the three `JobOptions`, the output format, and
/// then the command line.
fn run_guard(args: &[OsString]) -> ExitCode {
    let Some(kill_after_ms) = parse_arg(args, 0) else { return Exit::Usage.into() };
    let Some(without_lease_ms) = parse_arg(args, 1) else { return Exit::Usage.into() };
    let Some(release_on_exit) = parse_arg(args, 2) else { return Exit::Usage.into() };
    let options = JobOptions {
        kill_after: Duration::from_millis(kill_after_ms),
        without_lease: Duration::from_millis(without_lease_ms),
        release_on_exit,
    };

    // Use a single-threaded runtime, so that the main thread spawns the user's command. The kernel
    // sends the parent-death signal when the spawning thread exits, and a worker thread could exit
    // before the process does.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.map_err(anyhow::Error::from).and_then(|runtime| {
        runtime.block_on(supervise(options, args.get(3..).unwrap_or_default()))
    });

    match result {
        Ok(code) => u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from),
        Err(error) => print_error(&error, OutputFormat::Table),
    }
}

/// Runs the job until it has ended, and returns the command's exit code.
/// `exec_args` holds the output format, followed by the command line.
async fn supervise(options: JobOptions, exec_args: &[OsString]) -> Result<i32> {
    let mut signals = UnixSignals::termination_unless_ignored()?;
    let mut child_signals = signal(SignalKind::child())?;
    let (mut channel, job_stdin) = GuardEnd::from_stdin().context("can't reach the holder")?;
    channel.receive();
    if channel.is_closed || channel.deadline <= uptime() {
        channel.send_report(GuardReport::LeaseLost);
        return Ok(i32::from(Exit::Failed.code()));
    }

    process_tree::adopt_orphans();
    let leave_group = || setsid().context("can't leave the holder's process group");
    let has_terminal = Terminal::current() != Terminal::Absent;
    if !has_terminal {
        leave_group()?;
    }
    let command = current_exe_command()?
        .arg(EXEC_MARKER)
        .arg(std::process::id().to_string())
        .args(exec_args)
        .stdin(job_stdin)
        .spawn()
        .context("can't start the command")?;
    if has_terminal {
        leave_group()?;
    }

    let mut job = Job::new(Pid::from_child(&command), channel, options);
    loop {
        if let Some(status) = job.reap() {
            return Ok(shell_exit_code(status));
        }
        let next_check = job.enforce_deadlines().min(POLL_INTERVAL);
        tokio::select! {
            biased;
            signal = signals.next() => match signal {
                "SIGTERM" => job.terminate(),
                // The job gets this signal from the terminal or from the holder.
                "SIGINT" => job.end_with_command(),
                _ => {}
            },
            _ = child_signals.recv() => {}
            () = sleep(next_check) => {}
        }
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
