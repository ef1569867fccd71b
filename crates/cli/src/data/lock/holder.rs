//! What `jeton lock run` does once it has the lock. It never releases the lock while a process of
//! the job runs. The [guard](super::guard) runs the job, and ends it before the lease ends.

use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result};
use jeton_client::{Lease, Tenant};
use jeton_wire::failure::without_request_id_advice;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::channel::{GuardReport, HolderEnd, uptime};
use super::terminal::Terminal;
use super::{RunArgs, guard, process_tree};
use jeton_cli_base::input::environment::{FENCE_VAR, LOCK_VAR};
use jeton_cli_base::output::{OutputFormat, print_stderr};
use jeton_cli_base::runtime::unix_signals::UnixSignals;

/// The guard learns of a renewal within `ttl / POLL_INTERVAL_DIVISOR`.
const POLL_INTERVAL_DIVISOR: u32 = 30;
/// Timeout for releasing a lost lease. It is short, because the cluster is probably down.
const LOST_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the holder waits for standard error to take a message.
const PRINT_TIMEOUT: Duration = Duration::from_millis(500);
const STOPPED_MESSAGE: &str =
    "error: the lease was lost, or can't be renewed: the command is stopped";
const LATE_LOSS_MESSAGE: &str = "error: the lease was lost before the command ended";

/// Runs the job under `lease`, releases the lock, and returns the exit code for `jeton`.
pub async fn run_job(
    run: &RunArgs,
    tenant: &Tenant,
    lease: Lease,
    timeout: Duration,
    format: OutputFormat,
) -> Result<i32> {
    let acquired_at = Instant::now();
    let mut holder = Holder::start(run, lease, format)?;
    let job_code = holder.wait_for_job(run.acquire.ttl).await?;

    let remaining_hold = run.hold_at_least.saturating_sub(acquired_at.elapsed());
    if remaining_hold.is_zero() || holder.is_interrupted {
        if !holder.release(tenant, timeout).await {
            holder.record_loss(LATE_LOSS_MESSAGE);
        }
    } else {
        holder.confirm_lease(tenant, timeout).await;
        let was_held = holder.hold_until(acquired_at + run.hold_at_least).await
            && holder.release(tenant, timeout).await;
        if !was_held {
            print_message("warning: the lease ended before --hold-at-least: the job may run again");
            if !holder.is_lost {
                holder.print_renewal_error();
            }
        }
    }
    if holder.is_interrupted && !remaining_hold.is_zero() {
        print_message("warning: a signal has cut --hold-at-least short: the job may run again");
    }

    // Keep `Drop` from releasing the lock.
    drop(holder.lease.into_name());
    Ok(run.lost_exit_code.filter(|_| holder.is_lost).map_or(job_code, i32::from))
}

struct Holder {
    lease: Lease,
    guard: Child,
    channel: HolderEnd,
    signals: UnixSignals,
    /// Whether the job may have outlasted the lease, or was stopped to prevent that.
    is_lost: bool,
    /// Whether a signal has asked this process to end.
    is_interrupted: bool,
}

impl Holder {
    /// Starts the job under a guard.
    fn start(run: &RunArgs, lease: Lease, format: OutputFormat) -> Result<Self> {
        let signals = UnixSignals::termination_unless_ignored()?;
        // If the parent ignores SIGCHLD, so does this process, and the kernel would discard the
        // guard's exit status. Tokio's handler replaces that setting for good.
        drop(signal(SignalKind::child())?);
        process_tree::adopt_orphans();
        let (mut channel, guard_stdin) = HolderEnd::new().context("can't create a socket")?;
        channel.send_deadline(deadline_as_uptime(&lease));

        let guard = tokio::process::Command::from(guard::command(run, format)?)
            .env(FENCE_VAR, lease.fence().to_string())
            .env(LOCK_VAR, &run.acquire.lock)
            .stdin(guard_stdin)
            .spawn()
            .context("can't start a guard for the command")?;
        Ok(Self { lease, guard, channel, signals, is_lost: false, is_interrupted: false })
    }

    /// Passes renewals and signals to the guard until the job has ended. Returns the command's exit
    /// code.
    async fn wait_for_job(&mut self, ttl: Duration) -> Result<i32> {
        let poll_interval = guard::POLL_INTERVAL.min(ttl / POLL_INTERVAL_DIVISOR);
        let mut sent_deadline = None;
        let status = loop {
            // A paused guard would neither stop the job nor notice its end.
            self.signal_guard(Signal::CONT);
            self.check_for_loss();
            let deadline = Some(self.lease.until());
            if deadline > sent_deadline {
                sent_deadline = deadline;
                self.channel.send_deadline(deadline_as_uptime(&self.lease));
            }

            tokio::select! {
                biased;
                signal = self.signals.next() => self.interrupt(signal),
                status = self.guard.wait() => break status?,
                () = sleep(poll_interval) => {}
            }
        };

        // This process has adopted what is left of the job. Something is left if the guard was
        // killed, or if Ctrl-C ended the command under `--release-on-exit` before the guard knew.
        if status.signal().is_some() || self.is_interrupted {
            while process_tree::signal_descendants(Signal::KILL) > 0 {
                sleep(poll_interval).await;
            }
        }
        self.check_for_loss();
        Ok(guard::shell_exit_code(status))
    }

    /// Passes a signal that asks this process to end on to the job.
    fn interrupt(&mut self, signal: &str) {
        self.is_interrupted = true;
        if signal != "SIGINT" {
            return self.signal_guard(Signal::TERM);
        }

        self.signal_guard(Signal::INT);
        // Ctrl-C has reached the job, too. Many programs skip their cleanup at a second SIGINT.
        if Terminal::current() != Terminal::Foreground
            && let Some(guard_pid) = self.guard.id()
        {
            process_tree::signal_descendants_of(guard_pid, Signal::INT);
        }
    }

    /// Handles the guard's reports, and checks the lease.
    fn check_for_loss(&mut self) {
        while let Some(report) = self.channel.receive_report() {
            match report {
                GuardReport::LeaseLost => self.record_loss(STOPPED_MESSAGE),
                GuardReport::ProcessesRemain => print_message(
                    "warning: the command has ended, but processes that it started still run: the \
                     lock is held until they end. To leave a daemon running, use --release-on-exit",
                ),
            }
        }
        if !self.lease.is_held() {
            self.record_loss(STOPPED_MESSAGE);
        }
    }

    /// Has the guard stop the job, and prints `message` unless the loss is already known.
    fn record_loss(&mut self, message: &str) {
        if !self.is_lost {
            self.is_lost = true;
            self.channel.close();
            print_message(message);
            self.print_renewal_error();
        }
    }

    fn print_renewal_error(&self) {
        if let Some(error) = self.lease.renewal_error() {
            print_message(&format!("warning: the lease was not renewed: {error}"));
        }
    }

    fn signal_guard(&self, signal: Signal) {
        // Errors are ignored, because the guard may have just exited.
        if let Some(pid) = self.guard.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Asks the cluster whether the lease has lasted, which the last renewal doesn't show.
    async fn confirm_lease(&mut self, tenant: &Tenant, timeout: Duration) {
        if self.is_lost {
            return;
        }
        // Without a response, the lease's own deadline decides.
        let lost = tenant.renew_leases(std::slice::from_ref(self.lease.name()), timeout).await;
        if lost.is_ok_and(|lost| !lost.is_empty()) {
            self.record_loss(LATE_LOSS_MESSAGE);
        }
    }

    /// Keeps the lock until `end`, or until a signal arrives. Returns `false` if the lease ends
    /// first.
    async fn hold_until(&mut self, end: Instant) -> bool {
        let hold = tokio::time::timeout_at(end, self.signals.next());
        let Ok(signal) = self.lease.while_held(hold).await else { return false };
        self.is_interrupted = signal.is_ok();
        true
    }

    /// Releases the lock, and returns `false` if the cluster had already ended the lease. A lost
    /// lease is released, too, because the cluster still has it after an outage.
    async fn release(&self, tenant: &Tenant, timeout: Duration) -> bool {
        let timeout = if self.is_lost { timeout.min(LOST_RELEASE_TIMEOUT) } else { timeout };
        tenant.release_lease(self.lease.name().clone(), timeout).await.unwrap_or_else(|error| {
            print_message(&format!("warning: the lock was not released, and will expire: {error}"));
            true
        })
    }
}

fn deadline_as_uptime(lease: &Lease) -> Duration {
    // The uptime is read first, so that a pause between the readings makes the deadline earlier.
    uptime() + lease.until().saturating_duration_since(Instant::now())
}

/// Prints to standard error on another thread, so that a stalled reader can't delay the release.
fn print_message(line: &str) {
    let line = without_request_id_advice(line);
    let (sender, printed) = std::sync::mpsc::channel::<()>();
    let printer = std::thread::Builder::new().spawn(move || {
        print_stderr(&line);
        drop(sender);
    });
    if printer.is_ok() {
        let _ = printed.recv_timeout(PRINT_TIMEOUT);
    }
}
