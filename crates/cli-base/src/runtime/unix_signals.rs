//! Signal handlers for commands that must clean up before they exit.

use std::task::Poll;

use anyhow::{Context, Result};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A set of signals with the same meaning.
#[derive(Debug)]
pub struct UnixSignals(Vec<(&'static str, Signal)>);

impl UnixSignals {
    /// Listens for all catchable termination signals, except those that report a fault in the
    /// process.
    pub fn ending() -> Result<Self> {
        Self::ending_but_hang_up()?.and("SIGHUP", SignalKind::hangup())
    }

    /// Listens for termination signals except SIGHUP, on which some commands reload their
    /// configuration.
    pub fn ending_but_hang_up() -> Result<Self> {
        Self::stopping()?
            .and("SIGQUIT", SignalKind::quit())?
            .and("SIGALRM", SignalKind::alarm())?
            .and("SIGUSR1", SignalKind::user_defined1())?
            .and("SIGUSR2", SignalKind::user_defined2())
    }

    /// Listens for SIGINT and SIGTERM, which request a shutdown.
    pub fn stopping() -> Result<Self> {
        Self(Vec::new())
            .and("SIGINT", SignalKind::interrupt())?
            .and("SIGTERM", SignalKind::terminate())
    }

    /// Listens for SIGHUP, which requests a configuration reload.
    pub fn reloading() -> Result<Self> {
        Self(Vec::new()).and("SIGHUP", SignalKind::hangup())
    }

    fn and(mut self, name: &'static str, kind: SignalKind) -> Result<Self> {
        let watched = signal(kind).with_context(|| format!("can't watch for {name}"))?;
        self.0.push((name, watched));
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
