//! Signals that a command handles itself, because it has something to do before it ends.

use std::task::Poll;

use anyhow::{Context, Result};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A set of signals with the same meaning.
#[derive(Debug)]
pub struct UnixSignals(Vec<(&'static str, Signal)>);

impl UnixSignals {
    /// All signals that end a process and can be caught, except those that report a fault of the
    /// process.
    pub fn ending() -> Result<Self> {
        let mut all = Self::ending_but_hang_up()?;
        all.add("SIGHUP", SignalKind::hangup())?;
        Ok(all)
    }

    /// The same without SIGHUP, which some commands use to reload their configuration.
    pub fn ending_but_hang_up() -> Result<Self> {
        let mut all = Self::stopping()?;
        all.add("SIGQUIT", SignalKind::quit())?;
        all.add("SIGALRM", SignalKind::alarm())?;
        all.add("SIGUSR1", SignalKind::user_defined1())?;
        all.add("SIGUSR2", SignalKind::user_defined2())?;
        Ok(all)
    }

    /// The signals that ask a service to stop.
    pub fn stopping() -> Result<Self> {
        let mut all = Self(Vec::new());
        all.add("SIGINT", SignalKind::interrupt())?;
        all.add("SIGTERM", SignalKind::terminate())?;
        Ok(all)
    }

    /// The signal that asks a service to reload its configuration.
    pub fn reloading() -> Result<Self> {
        let mut all = Self(Vec::new());
        all.add("SIGHUP", SignalKind::hangup())?;
        Ok(all)
    }

    fn add(&mut self, name: &'static str, kind: SignalKind) -> Result<()> {
        let watched = signal(kind).with_context(|| format!("can't watch for {name}"))?;
        self.0.push((name, watched));
        Ok(())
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
