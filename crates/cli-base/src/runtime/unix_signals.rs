//! Signal handlers for commands that must clean up before they exit.

use std::task::Poll;

use anyhow::{Context, Result};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Listeners for a set of Unix signals that a command handles alike, each with the signal's name.
#[derive(Debug)]
pub struct UnixSignals(Vec<(&'static str, Signal)>);

impl UnixSignals {
    /// Listens for the catchable signals that would terminate the process, except for crash signals
    /// such as SIGSEGV.
    pub fn termination() -> Result<Self> {
        Self::termination_except_sighup()?.with_signal("SIGHUP", SignalKind::hangup())
    }

    /// Listens for termination signals except SIGHUP, on which some commands reload their
    /// configuration.
    pub fn termination_except_sighup() -> Result<Self> {
        Self::shutdown()?
            .with_signal("SIGQUIT", SignalKind::quit())?
            .with_signal("SIGALRM", SignalKind::alarm())?
            .with_signal("SIGUSR1", SignalKind::user_defined1())?
            .with_signal("SIGUSR2", SignalKind::user_defined2())
    }

    /// Listens for SIGINT and SIGTERM, which request a shutdown.
    pub fn shutdown() -> Result<Self> {
        Self(Vec::new())
            .with_signal("SIGINT", SignalKind::interrupt())?
            .with_signal("SIGTERM", SignalKind::terminate())
    }

    /// Listens for SIGHUP, which requests a configuration reload.
    pub fn reload() -> Result<Self> {
        Self(Vec::new()).with_signal("SIGHUP", SignalKind::hangup())
    }

    fn with_signal(mut self, name: &'static str, kind: SignalKind) -> Result<Self> {
        let listener = signal(kind).with_context(|| format!("can't watch for {name}"))?;
        self.0.push((name, listener));
        Ok(self)
    }

    /// Waits for the next signal, and returns its name.
    pub async fn next(&mut self) -> &'static str {
        std::future::poll_fn(|cx| {
            for (name, signal) in &mut self.0 {
                if signal.poll_recv(cx).is_ready() {
                    return Poll::Ready(*name);
                }
            }
            Poll::Pending
        })
        .await
    }
}
