//! Decides when the processes of a job get which signal. All times are [`uptime`]s. This code never
//! prints, because a full pipe would block it.
//!
//! | event | SIGTERM | SIGKILL |
//! |---|---|---|
//! | the lease is about to end | at once | at the lease's end |
//! | the holder exits or loses the lease | at once | after `without_lease`, or at the lease's end |
//! | the holder gets SIGTERM | at once | only if SIGTERM is blocked: after `kill_after` |
//! | the command has ended after one of these, or after SIGINT | at once | after `kill_after` |
//! | the command has ended by itself | no | no |

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use jeton_cli_base::runtime::unix_signals::is_blocked;
use rustix::process::{Pid, Signal, WaitOptions, wait};
use tokio::signal::unix::SignalKind;

use crate::data::lock::channel::{GuardEnd, GuardReport, uptime};
use crate::data::lock::process_tree::signal_descendants;

/// SIGKILL is repeated at this interval, because a process may fork just before it is killed.
const KILL_INTERVAL: Duration = Duration::from_millis(20);
/// The user gets a warning if processes outlive the command by this time.
const WARNING_DELAY: Duration = Duration::from_secs(5);

/// How a job ends.
pub struct JobOptions {
    /// The time between SIGTERM and SIGKILL while the lease is being renewed.
    pub kill_after: Duration,
    /// The time between SIGTERM and SIGKILL if the lease is no longer renewed.
    pub without_lease: Duration,
    /// Whether the other processes stop being part of the job if the command ends by itself.
    pub release_on_exit: bool,
}

/// The user's command, and all processes that it has started.
pub struct Job {
    command: Pid,
    command_status: Option<ExitStatus>,
    channel: GuardEnd,
    options: JobOptions,
    is_lease_lost: bool,
    /// Whether the other processes are still to be stopped once the command has ended.
    ends_with_command: bool,
    kill_at: Duration,
    warn_at: Option<Duration>,
}

impl Job {
    pub fn new(command: Pid, channel: GuardEnd, options: JobOptions) -> Self {
        Self {
            command,
            command_status: None,
            channel,
            options,
            is_lease_lost: false,
            ends_with_command: false,
            kill_at: Duration::MAX,
            warn_at: None,
        }
    }

    /// Reaps the processes that have exited. Returns the command's status once the job has ended.
    pub fn reap(&mut self) -> Option<ExitStatus> {
        // The guard adopts all orphans of the job. So `wait` fails, for lack of children, exactly
        // when the whole job has ended.
        while let Ok(exited_child) = wait(WaitOptions::NOHANG) {
            let Some((pid, status)) = exited_child else {
                let is_being_stopped = self.ends_with_command || self.kill_at < Duration::MAX;
                let leaves_others = self.options.release_on_exit && !is_being_stopped;
                return self.command_status.filter(|_| leaves_others);
            };
            if pid == self.command && self.command_status.is_none() {
                self.command_status = Some(ExitStatus::from_raw(status.as_raw()));
                self.warn_at = Some(uptime() + WARNING_DELAY);
            }
        }
        self.command_status
    }

    /// Sends SIGTERM to all processes. The command decides whether to exit, unless it has inherited
    /// the signal as blocked, and so may never see it.
    pub fn terminate(&mut self) {
        if self.command_status.is_none() {
            send_sigterm();
        }
        if is_blocked(SignalKind::terminate()) {
            self.kill_by(uptime() + self.options.kill_after);
        }
        self.end_with_command();
    }

    /// Has the other processes stopped as soon as the command has ended.
    pub fn end_with_command(&mut self) {
        self.ends_with_command = true;
    }

    /// Sends the signals and reports that are due. Returns the time until the next signal is due.
    pub fn enforce_deadlines(&mut self) -> Duration {
        let now = uptime();
        self.channel.receive();
        let stop_at = self.channel.deadline.saturating_sub(self.options.without_lease);
        let must_stop = !self.is_lease_lost && (self.channel.is_closed || stop_at <= now);
        if must_stop {
            self.is_lease_lost = true;
            self.channel.send_report(GuardReport::LeaseLost);
            self.kill_by(self.channel.deadline.min(now + self.options.without_lease));
            // After the lease's end, even a handler of SIGTERM must not run.
            if now < self.channel.deadline {
                self.terminate();
            }
        }

        if self.ends_with_command && self.command_status.is_some() {
            self.ends_with_command = false;
            self.warn_at = None;
            self.kill_by(now + self.options.kill_after);
            send_sigterm();
        }
        if self.warn_at.take_if(|warn_at| *warn_at <= now).is_some() {
            self.channel.send_report(GuardReport::ProcessesRemain);
        }

        if self.kill_at <= now {
            signal_descendants(Signal::KILL);
            return KILL_INTERVAL;
        }
        let due_at = if self.is_lease_lost { self.kill_at } else { self.kill_at.min(stop_at) };
        due_at.saturating_sub(uptime())
    }

    fn kill_by(&mut self, time: Duration) {
        self.kill_at = self.kill_at.min(time);
    }
}

fn send_sigterm() {
    signal_descendants(Signal::TERM);
    // A stopped process can handle the signal only once it continues.
    signal_descendants(Signal::CONT);
}
